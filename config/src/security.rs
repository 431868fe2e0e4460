//! TLS settings: files and names. The certs crate builds the TLS configurations.

use std::path::PathBuf;

use holdfast_runtime::terminal::nearest;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::Key;

/// A certificate and its private key, both in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate chain.
    pub cert_file: PathBuf,
    /// The private key.
    pub key_file: PathBuf,
}

/// TLS settings for clients or for other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransportSecurity {
    /// The server certificate. Absent with [`TransportSecurity::auto_tls`], in the quick start, or
    /// without TLS.
    pub certificate: Option<CertificateFiles>,
    /// Certificate for outgoing connections to other members, if it differs from `certificate`.
    /// Never set for clients.
    pub outgoing_certificate: Option<CertificateFiles>,
    /// `--client-cert-auth`: require client certificates, and take the user name from the common
    /// name.
    pub client_cert_auth: bool,
    /// CA that signs the certificates of connecting clients or members.
    pub trusted_ca_file: Option<PathBuf>,
    /// Certificate revocation list for them.
    pub crl_file: Option<PathBuf>,
    /// Permitted common names; empty permits all.
    pub allowed_cn: Vec<String>,
    /// Permitted host names, of which a certificate must have one; empty permits all.
    pub allowed_hostname: Vec<String>,
    /// Whether to skip the comparison of a certificate's host names with the remote address.
    pub skip_client_san_verification: bool,
    /// Whether to create a self-signed certificate at startup if there is none.
    pub auto_tls: bool,
    /// Minimum TLS version.
    pub min_version: TlsVersion,
    /// Maximum TLS version.
    pub max_version: TlsVersion,
    /// IANA names of the TLS 1.2 cipher suites to offer; empty for all secure ones.
    pub cipher_suites: Vec<&'static str>,
    /// Validity of self-signed certificates in years.
    pub self_signed_cert_validity_years: u32,
}

impl TransportSecurity {
    /// Whether connecting clients or members must present a certificate. As in etcd, setting a CA
    /// is sufficient to require it.
    #[must_use]
    pub fn requires_client_certificate(&self) -> bool {
        self.client_cert_auth || self.trusted_ca_file.is_some()
    }

    /// Whether a server certificate exists or will be created.
    #[must_use]
    pub fn can_serve_tls(&self) -> bool {
        self.certificate.is_some() || self.auto_tls
    }
}

/// A TLS protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The settings for clients or for members.
struct TlsSettingKeys {
    certificate: (Key, Key),
    outgoing: Option<(Key, Key)>,
    client_cert_auth: Key,
    trusted_ca_file: Key,
    crl_file: Key,
    allowed_cn: Key,
    allowed_hostname: Key,
    skip_san: Option<Key>,
    auto_tls: Key,
}

const CLIENT: TlsSettingKeys = TlsSettingKeys {
    certificate: (Key::CertFile, Key::CertKeyFile),
    outgoing: None,
    client_cert_auth: Key::ClientCertAuth,
    trusted_ca_file: Key::TrustedCaFile,
    crl_file: Key::ClientCrlFile,
    allowed_cn: Key::ClientCertAllowedCn,
    allowed_hostname: Key::ClientCertAllowedHostname,
    skip_san: None,
    auto_tls: Key::AutoTls,
};

const PEER: TlsSettingKeys = TlsSettingKeys {
    certificate: (Key::PeerCertFile, Key::PeerCertKeyFile),
    outgoing: Some((Key::PeerClientCertFile, Key::PeerClientKeyFile)),
    client_cert_auth: Key::PeerClientCertAuth,
    trusted_ca_file: Key::PeerTrustedCaFile,
    crl_file: Key::PeerCrlFile,
    allowed_cn: Key::PeerCertAllowedCn,
    allowed_hostname: Key::PeerCertAllowedHostname,
    skip_san: Some(Key::PeerSkipSan),
    auto_tls: Key::PeerAutoTls,
};

/// Builds the TLS settings for clients and for members.
///
/// In the quick start, the server creates the certificate files later, so they are not required
/// here.
pub(crate) fn build(
    settings: &mut Settings,
    quick_start: bool,
) -> Result<(TransportSecurity, TransportSecurity), ConfigError> {
    let (min_version, max_version) = versions(settings)?;
    let suites = cipher_suites(settings, min_version, max_version)?;
    let mut client = build_side(settings, &CLIENT, quick_start)?;
    let mut peer = build_side(settings, &PEER, quick_start)?;
    for tls in [&mut client, &mut peer] {
        tls.min_version = min_version;
        tls.max_version = max_version;
        tls.cipher_suites.clone_from(&suites);
    }
    Ok((client, peer))
}

/// Builds the settings for clients or for members. [`build`] fills in the versions and cipher
/// suites, which both share.
fn build_side(
    settings: &Settings,
    keys: &TlsSettingKeys,
    quick_start: bool,
) -> Result<TransportSecurity, ConfigError> {
    let tls = TransportSecurity {
        certificate: certificate_files(settings, keys.certificate)?,
        outgoing_certificate: keys
            .outgoing
            .map(|keys| certificate_files(settings, keys))
            .transpose()?
            .flatten(),
        client_cert_auth: settings.boolean(keys.client_cert_auth)?,
        trusted_ca_file: settings.path(keys.trusted_ca_file),
        crl_file: settings.path(keys.crl_file),
        allowed_cn: settings.list(keys.allowed_cn),
        allowed_hostname: settings.list(keys.allowed_hostname),
        skip_client_san_verification: match keys.skip_san {
            Some(key) => settings.boolean(key)?,
            None => false,
        },
        auto_tls: settings.boolean(keys.auto_tls)?,
        min_version: TlsVersion::Tls13,
        max_version: TlsVersion::Tls13,
        cipher_suites: Vec::new(),
        self_signed_cert_validity_years: settings.number(Key::SelfSignedCertValidity)?,
    };
    if tls.trusted_ca_file.is_none() && !quick_start {
        let ca = keys.trusted_ca_file.row().name;
        let dependent = [
            (tls.client_cert_auth, keys.client_cert_auth),
            (tls.crl_file.is_some(), keys.crl_file),
            (!tls.allowed_cn.is_empty(), keys.allowed_cn),
            (!tls.allowed_hostname.is_empty(), keys.allowed_hostname),
        ];
        if let Some((_, key)) = dependent.into_iter().find(|(is_set, _)| *is_set) {
            return Err(ConfigError::Conflict(format!(
                "--{} ({}) needs --{ca}: without a CA no certificate can be verified",
                key.row().name,
                settings.origin(key),
            )));
        }
    }
    if !tls.allowed_cn.is_empty() && !tls.allowed_hostname.is_empty() {
        let [cn, hostname] = [keys.allowed_cn, keys.allowed_hostname].map(|key| key.row().name);
        return Err(ConfigError::Conflict(format!(
            "--{cn} and --{hostname} cannot be used together"
        )));
    }
    Ok(tls)
}

fn certificate_files(
    settings: &Settings,
    (cert, key): (Key, Key),
) -> Result<Option<CertificateFiles>, ConfigError> {
    match (settings.path(cert), settings.path(key)) {
        (Some(cert_file), Some(key_file)) => Ok(Some(CertificateFiles {
            cert_file,
            key_file,
        })),
        (None, None) => Ok(None),
        (given, _) => {
            let (present, absent) = if given.is_some() {
                (cert, key)
            } else {
                (key, cert)
            };
            Err(ConfigError::Conflict(format!(
                "--{} needs --{} too",
                present.row().name,
                absent.row().name
            )))
        }
    }
}

/// Minimum and maximum TLS version. The default is TLS 1.3 only. If only a maximum of TLS 1.2 is
/// given, it also lowers the minimum.
fn versions(settings: &mut Settings) -> Result<(TlsVersion, TlsVersion), ConfigError> {
    let version = |settings: &Settings, key| match settings.text(key) {
        "TLS1.2" => Some(TlsVersion::Tls12),
        "TLS1.3" => Some(TlsVersion::Tls13),
        _ => None,
    };
    let max = version(settings, Key::TlsMaxVersion).unwrap_or(TlsVersion::Tls13);
    let given_min = settings
        .is_given(Key::TlsMinVersion)
        .then(|| version(settings, Key::TlsMinVersion))
        .flatten();
    let min = given_min.unwrap_or(max);
    if given_min.is_none() && max == TlsVersion::Tls12 {
        settings.set_derived_default(
            Key::TlsMinVersion,
            "TLS1.2".to_owned(),
            settings.origin(Key::TlsMaxVersion),
        );
    }
    if min > max {
        return Err(ConfigError::Conflict(
            "--tls-min-version is above --tls-max-version".to_owned(),
        ));
    }
    Ok((min, max))
}

/// The offered TLS 1.2 cipher suites. All have forward secrecy and authenticated encryption.
const SECURE_SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Cipher suites that etcd accepts but that are not offered here: no forward secrecy, CBC, RC4 or
/// 3DES.
const INSECURE_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

/// The TLS 1.3 cipher suites. All are secure and always enabled.
const TLS13_SUITES: [&str; 3] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
];

/// The secure TLS 1.2 suites among those of `--cipher-suites`; empty for no restriction.
fn cipher_suites(
    settings: &mut Settings,
    min: TlsVersion,
    max: TlsVersion,
) -> Result<Vec<&'static str>, ConfigError> {
    let names = settings.list(Key::CipherSuites);
    let mut secure = Vec::new();
    for given in &names {
        // Go's older name of the ChaCha20 suites.
        let legacy = given
            .ends_with("_CHACHA20_POLY1305")
            .then(|| format!("{given}_SHA256"));
        let name = legacy.as_deref().unwrap_or(given);
        if let Some(suite) = SECURE_SUITES.iter().find(|suite| **suite == name) {
            secure.push(*suite);
        } else if INSECURE_SUITES.contains(&name) {
            settings.add_notice(format!(
                "--cipher-suites: {name} is insecure and will not be offered"
            ));
        } else if TLS13_SUITES.contains(&name) {
            settings.add_notice(format!(
                "--cipher-suites: {name} has no effect: the suites of TLS 1.3 are always enabled"
            ));
        } else {
            let known = SECURE_SUITES
                .into_iter()
                .chain(INSECURE_SUITES)
                .chain(TLS13_SUITES);
            let reason = format!(
                "unknown cipher suite {name:?}; the nearest known one is {}",
                nearest(name, known)
            );
            return Err(settings.invalid(Key::CipherSuites, reason));
        }
    }
    // A choice of suites has no effect with TLS 1.3 alone. That is an error if the operator has set
    // this minimum version, and only a notice if it is the default.
    if names.is_empty() || min == TlsVersion::Tls13 {
        if settings.is_given(Key::TlsMinVersion) && !names.is_empty() {
            return Err(ConfigError::Conflict(
                "--cipher-suites cannot be chosen when --tls-min-version is TLS1.3".to_owned(),
            ));
        }
        if !names.is_empty() {
            settings.add_notice("--cipher-suites has no effect: only TLS 1.3 is enabled unless --tls-min-version=TLS1.2 is given".to_owned());
        }
        return Ok(Vec::new());
    }
    if secure.is_empty() && max == TlsVersion::Tls12 {
        let reason = "none of these suites can be offered for TLS 1.2".to_owned();
        return Err(settings.invalid(Key::CipherSuites, reason));
    }
    Ok(secure)
}
