//! The content of a certificate for each role, and the files of an issued one.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use time::OffsetDateTime;

use crate::{
    durable_file::{self, Access},
    error::IssueError,
    identity::LeafNames,
    issue_time::BACKDATE,
};

/// One year.
pub(crate) const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// The hosts under which a machine reaches itself.
pub const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The content of a leaf certificate. There is a constructor for each role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafRequest {
    /// The subject's common name; may be empty. Without any other name the certificate identifies
    /// no user.
    pub common_name: String,
    /// DNS names and addresses for the alternative names.
    pub hosts: Vec<String>,
    /// URIs for the alternative names, such as SPIFFE ids.
    pub uris: Vec<String>,
    /// Extended key usage serverAuth.
    pub server_auth: bool,
    /// Extended key usage clientAuth.
    pub client_auth: bool,
    /// From now on; the certificate starts five minutes ago and never outlives its CA.
    pub validity: Duration,
}

impl LeafRequest {
    /// A client certificate for `common_name`, valid for a year.
    pub fn client(common_name: impl Into<String>) -> Self {
        Self {
            common_name: common_name.into(),
            hosts: Vec::new(),
            uris: Vec::new(),
            server_auth: false,
            client_auth: true,
            validity: YEAR,
        }
    }

    /// A server certificate for `hosts`, valid for a year.
    pub fn server<H: Into<String>>(hosts: impl IntoIterator<Item = H>) -> Self {
        Self {
            common_name: "holdfast".to_owned(),
            hosts: hosts.into_iter().map(Into::into).collect(),
            uris: Vec::new(),
            server_auth: true,
            client_auth: false,
            validity: YEAR,
        }
    }

    /// A certificate for both directions, valid for a year. A member presents the same one whether
    /// it accepts a connection or opens one, within its cluster or to another cluster.
    pub fn peer<H: Into<String>>(name: &str, hosts: impl IntoIterator<Item = H>) -> Self {
        Self {
            common_name: name.to_owned(),
            client_auth: true,
            ..Self::server(hosts)
        }
    }

    /// [`Self::peer`] with the SPIFFE id `spiffe://holdfast/member/<name>`.
    pub fn member<H: Into<String>>(name: &str, hosts: impl IntoIterator<Item = H>) -> Self {
        Self {
            uris: vec![format!("spiffe://holdfast/member/{name}")],
            ..Self::peer(name, hosts)
        }
    }

    /// The same certificate with another validity.
    #[must_use]
    pub fn valid_for(self, validity: Duration) -> Self {
        Self { validity, ..self }
    }

    pub(crate) fn params(&self, now: SystemTime) -> Result<CertificateParams, IssueError> {
        if self.server_auth && self.hosts.is_empty() {
            return Err(IssueError::Request(
                "a server certificate needs at least one host".to_owned(),
            ));
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        if !self.common_name.is_empty() {
            params
                .distinguished_name
                .push(DnType::CommonName, self.common_name.as_str());
        } else if self.hosts.is_empty() && self.uris.is_empty() {
            // A subject may be empty only beside alternative names (RFC 5280 §4.1.2.6). This one
            // names no user.
            params
                .distinguished_name
                .push(DnType::OrganizationName, "Holdfast");
        }
        for host in &self.hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(
                    host.as_str()
                        .try_into()
                        .map_err(|_| invalid_name_error("host", host))?,
                ),
            });
        }
        for uri in &self.uris {
            let name = uri
                .as_str()
                .try_into()
                .map_err(|_| invalid_name_error("URI", uri))?;
            params.subject_alt_names.push(SanType::URI(name));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = [
            (self.server_auth, ExtendedKeyUsagePurpose::ServerAuth),
            (self.client_auth, ExtendedKeyUsagePurpose::ClientAuth),
        ]
        .into_iter()
        .filter_map(|(wanted, usage)| wanted.then_some(usage))
        .collect();
        set_validity(&mut params, now, self.validity)?;
        Ok(params)
    }
}

/// A fresh certificate with its private key.
#[derive(Clone)]
pub struct Issued {
    /// The certificate in PEM.
    pub cert_pem: String,
    /// The private key in PEM (PKCS #8).
    pub key_pem: String,
    /// Serial number in lower-case hexadecimal without leading zeros.
    pub serial_hex: String,
    /// End of validity.
    pub not_after: SystemTime,
}

impl fmt::Debug for Issued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issued")
            .field("serial_hex", &self.serial_hex)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

impl Issued {
    /// The files `<name>.key` and `<name>.crt`, each with its content and who may read it. Write
    /// them in this order, because a certificate without its key is useless.
    pub fn files(&self, name: &str) -> [(String, &str, Access); 2] {
        self.files_named(pair_names(name))
    }

    fn files_named(&self, [cert, key]: [String; 2]) -> [(String, &str, Access); 2] {
        [
            (key, &self.key_pem, Access::Owner),
            (cert, &self.cert_pem, Access::Everyone),
        ]
    }

    /// Creates or replaces [`Self::files`] in `dir`, each atomically.
    ///
    /// # Errors
    ///
    /// A file cannot be written.
    pub fn write(&self, dir: &Path, name: &str) -> Result<(), IssueError> {
        self.write_as(dir, pair_names(name))
    }

    /// [`Self::write`] with these names for the certificate and the key.
    pub(crate) fn write_as(&self, dir: &Path, names: [String; 2]) -> Result<(), IssueError> {
        for (name, text, access) in self.files_named(names) {
            durable_file::write(dir, &name, text, access)?;
        }
        Ok(())
    }

    pub(crate) fn new(cert: &rcgen::Certificate, key: &KeyPair) -> Result<Self, IssueError> {
        let names = LeafNames::parse(cert.der())
            .map_err(|invalid| IssueError::Request(invalid.to_string()))?;
        Ok(Self {
            cert_pem: cert.pem(),
            key_pem: key.serialize_pem(),
            serial_hex: names.serial.hex,
            not_after: names.not_after,
        })
    }
}

/// The file names of the certificate and the key of the pair `name`.
pub(crate) fn pair_names(name: &str) -> [String; 2] {
    [format!("{name}.crt"), format!("{name}.key")]
}

/// The paths of the certificate and the key of the pair `name`.
pub(crate) fn pair_paths(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    let [cert, key] = pair_names(name);
    (dir.join(cert), dir.join(key))
}

/// A new key. P-256 because every TLS stack in use knows it (Ed25519 fails with older Java and with
/// FIPS builds of Go).
pub(crate) fn new_key() -> Result<KeyPair, IssueError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(generate)
}

/// Signs with `issuer`, or with the certificate's own key if there is none.
pub(crate) fn issue(
    params: &CertificateParams,
    issuer: Option<&Issuer<'_, &KeyPair>>,
) -> Result<Issued, IssueError> {
    let key = new_key()?;
    let cert = match issuer {
        Some(issuer) => params.signed_by(&key, issuer),
        None => params.self_signed(&key),
    }
    .map_err(generate)?;
    Issued::new(&cert, &key)
}

pub(crate) fn set_validity(
    params: &mut CertificateParams,
    now: SystemTime,
    validity: Duration,
) -> Result<(), IssueError> {
    /// A longer validity is probably a wrong unit. The limit also keeps the end representable in
    /// X.509.
    const VALIDITY_MAX: Duration = YEAR.saturating_mul(100);
    if validity.is_zero() || validity > VALIDITY_MAX {
        return Err(IssueError::Request(
            "the validity of a certificate must be between 1 second and 100 years".to_owned(),
        ));
    }
    let start = now.checked_sub(BACKDATE);
    let end = now.checked_add(validity);
    let (Some(start), Some(end)) = (start, end) else {
        return Err(IssueError::Request(
            "the system's clock is out of range".to_owned(),
        ));
    };
    params.not_before = OffsetDateTime::from(start);
    params.not_after = OffsetDateTime::from(end);
    Ok(())
}

/// Converts an error of the certificate library.
pub(crate) fn generate(error: rcgen::Error) -> IssueError {
    IssueError::Generate(error.to_string())
}

fn invalid_name_error(what: &str, name: &str) -> IssueError {
    IssueError::Request(format!(
        "{what} {:?} cannot be used in a certificate",
        name.chars().take(200).collect::<String>()
    ))
}
