//! The client's side: configuration and handshake.

use std::{
    env, fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use holdfast_runtime::input::pem;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
    SupportedProtocolVersion,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    },
    server::ParsedCertificate,
    sign::SingleCertAndKey,
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::anchors::Anchors;
use crate::error::{CertRejection, TlsError, Warning, tls_error};
use crate::host_name::verify_host;
use crate::issue::Issued;
use crate::key_material::{self, Side, may_sign};
use crate::pem_file::certificates;
use crate::provider::provider;
use crate::settings::{ClientTlsSettings, TlsVersion};
use crate::source_file::{FileKind, SourceFile};
use crate::webpki_limits::{WebpkiLimit, webpki_error};

/// A TLS connection to a server over `T`.
pub type ClientStream<T> = tokio_rustls::client::TlsStream<T>;

/// Where Linux distributions and BSDs keep the bundle of public CAs; the first that exists is used.
const SYSTEM_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The TLS configuration of a client. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    /// The name to verify in place of the dialled host.
    server_name: Option<ServerName<'static>>,
    requires_h2: bool,
    warnings: Arc<[Warning]>,
}

/// Why a TLS connection to a server failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The host is not valid as a name in a certificate.
    #[error("{0:?} is neither a DNS name nor an address")]
    Name(String),
    /// An `https` address, but no TLS settings.
    #[error("{0} needs TLS, which is not configured")]
    NoTls(String),
    /// The address cannot be used.
    #[error(transparent)]
    Target(#[from] crate::TargetError),
    /// The connection could not be made, or broke.
    #[error("cannot connect to {target}: {source}")]
    Io {
        /// The address.
        target: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The handshake failed.
    #[error("TLS with {host}: {reason}")]
    Tls {
        /// The server.
        host: String,
        /// The reason, as precisely as it is known.
        reason: String,
    },
    /// The certificate of a member is refused.
    #[error("certificate of {host} refused: {reason}")]
    Certificate {
        /// The member's host.
        host: String,
        /// Why.
        #[source]
        reason: CertRejection,
    },
    /// The server did not select HTTP/2, although it was the only protocol offered.
    #[error("{0} does not offer HTTP/2 (ALPN h2)")]
    NoHttp2(String),
}

impl ClientTls {
    /// Reads the files and builds the configuration.
    ///
    /// # Errors
    ///
    /// A file that cannot be used, or settings that contradict each other.
    pub fn load(settings: &ClientTlsSettings) -> Result<Self, TlsError> {
        let mut warnings = Vec::new();
        let now = SystemTime::now();
        let versions: &[_] = match settings.min_version {
            TlsVersion::Tls13 => &[&TLS13],
            TlsVersion::Tls12 => &[&TLS13, &TLS12],
        };
        let verifier = verifier(settings, now, &mut warnings)?;
        let key = match (&settings.cert_file, &settings.key_file) {
            (None, None) => None,
            (Some(cert), Some(key)) => {
                let cert = SourceFile::read(cert, FileKind::Certificates)?;
                let key = SourceFile::read(key, FileKind::PrivateKey)?;
                let material = key_material::load(&cert, &key, Side::Client, now, &mut warnings)?;
                Some(SingleCertAndKey::from(material.certified))
            }
            _ => {
                return Err(TlsError::Settings(
                    "a client certificate and its key must be given together".to_owned(),
                ));
            }
        };
        let config = client_config(provider(), versions, verifier, key, &settings.alpn)?;
        let server_name = settings
            .server_name
            .as_ref()
            .map(|name| {
                ServerName::try_from(name.clone()).map_err(|_| {
                    TlsError::Settings(format!(
                        "server name {name:?} is neither a DNS name nor an address"
                    ))
                })
            })
            .transpose()?;
        Ok(Self {
            config: Arc::new(config),
            server_name,
            requires_h2: settings.alpn == ["h2"],
            warnings: warnings.into(),
        })
    }

    /// A configuration for TLS 1.3 and HTTP/2 that needs no files. It presents `own`, and expects a
    /// certificate for `host` from a CA in `ca_pem`, whichever address is dialled.
    ///
    /// # Errors
    ///
    /// `ca_pem` or `host` is invalid.
    pub fn in_memory(ca_pem: &str, own: &Issued, host: &str) -> Result<Self, TlsError> {
        let (now, mut warnings) = (SystemTime::now(), Vec::new());
        let ca = SourceFile::in_memory("the CA's certificate", ca_pem);
        let cert = SourceFile::in_memory("the client certificate", &own.cert_pem);
        let key = SourceFile::in_memory("the client's key", &own.key_pem);
        let verifier = verifier_of_file(&ca, now, &mut warnings)?;
        let material = key_material::load(&cert, &key, Side::Client, now, &mut warnings)?;
        let key = Some(SingleCertAndKey::from(material.certified));
        let config = client_config(provider(), &[&TLS13], verifier, key, &["h2".to_owned()])?;
        let name = server_name(host).map_err(|error| TlsError::Settings(error.to_string()))?;
        Ok(Self {
            config: Arc::new(config),
            server_name: Some(name),
            requires_h2: true,
            warnings: warnings.into(),
        })
    }

    /// The configuration, for use with the TLS library itself.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    /// Warnings about the files, for the user.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }
}

impl fmt::Debug for ClientTls {
    /// Omits the configuration, which holds a private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls")
            .field("server_name", &self.server_name)
            .finish_non_exhaustive()
    }
}

/// Performs the handshake with `host` (a DNS name or an address, without port) over an existing
/// connection.
///
/// With TLS 1.3 the server verifies the client's certificate after this returns. A refusal is then
/// an error of the first read.
///
/// # Errors
///
/// Why there is no connection.
pub async fn connect<T>(tls: &ClientTls, io: T, host: &str) -> Result<ClientStream<T>, ConnectError>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let name = match &tls.server_name {
        Some(name) => name.clone(),
        None => server_name(host)?,
    };
    let stream = tokio_rustls::TlsConnector::from(tls.config.clone())
        .connect(name, io)
        .await
        .map_err(|error| ConnectError::handshake(host, error))?;
    if tls.requires_h2 && stream.get_ref().1.alpn_protocol() != Some(b"h2".as_slice()) {
        return Err(ConnectError::NoHttp2(host.to_owned()));
    }
    Ok(stream)
}

/// Every client configuration is created here.
pub(crate) fn client_config(
    provider: Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
    verifier: Arc<dyn ServerCertVerifier>,
    key: Option<SingleCertAndKey>,
    alpn: &[String],
) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(|error| TlsError::Config(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match key {
        Some(key) => builder.with_client_cert_resolver(Arc::new(key)),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    // A resumed session presents no certificates, so neither side could verify the other again.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The name to verify for the host of a URL.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, ConnectError> {
    // Brackets belong to the URI, not to the IPv6 address inside.
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| ConnectError::Name(host.to_owned()))
}

impl ConnectError {
    pub(crate) fn handshake(host: &str, error: io::Error) -> Self {
        match tls_error(&error) {
            Some(reason) => Self::Tls {
                host: host.to_owned(),
                reason: explain(reason),
            },
            None => Self::Io {
                target: host.to_owned(),
                source: error,
            },
        }
    }
}

/// Describes a failed handshake, with the likely cause for common mistakes.
fn explain(error: &rustls::Error) -> String {
    use rustls::{AlertDescription as A, CertificateError as C, Error as E, InvalidMessage as M};
    match error {
        E::InvalidCertificate(C::UnknownIssuer) => {
            "the server's certificate was not issued by a trusted CA (wrong or missing CA file?)"
                .to_owned()
        }
        E::InvalidCertificate(reason @ C::Other(_)) => {
            CertRejection::from_rustls(reason).to_string()
        }
        E::InvalidMessage(M::InvalidContentType | M::UnknownProtocolVersion) => {
            "the server does not speak TLS on this port (https:// instead of http://?)".to_owned()
        }
        E::AlertReceived(A::ProtocolVersion) => {
            "the server does not speak a TLS version that is enabled here".to_owned()
        }
        other => other.to_string(),
    }
}

fn verifier(
    settings: &ClientTlsSettings,
    now: SystemTime,
    warnings: &mut Vec<Warning>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    if settings.insecure_skip_verify {
        warnings.push(Warning::VerificationOff);
        return Ok(any_server());
    }
    match &settings.ca_file {
        Some(path) => verifier_of_file(&SourceFile::read(path, FileKind::CaBundle)?, now, warnings),
        None => Ok(verifier_of(system_roots()?, Vec::new())),
    }
}

fn verifier_of_file(
    file: &SourceFile,
    now: SystemTime,
    warnings: &mut Vec<Warning>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    let mut anchors = Anchors::default();
    anchors.add(file, now, warnings)?;
    // A self-signed server certificate can be pinned by using it as the CA file. It is then
    // intended that it is not a CA.
    warnings.retain(|warning| !matches!(warning, Warning::NotACa { .. }));
    // webpki lets every anchor sign, so the key of a pinned server could certify any other host.
    let cas = std::iter::zip(anchors.anchors, anchors.details)
        .filter(|(_, details)| details.non_ca_der.is_none());
    Ok(verifier_of(
        cas.map(|(anchor, _)| anchor).collect(),
        certificates(file, "PEM CA certificate")?,
    ))
}

fn verifier_of(
    roots: RootCertStore,
    pinned: Vec<CertificateDer<'static>>,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier {
        roots,
        pinned,
        algorithms: provider().signature_verification_algorithms,
    })
}

/// Checks what path building ignores: whether the intermediate CAs may sign certificates.
///
/// As in Go, a certificate that is itself in the CA file needs no path. `openssl req -x509` marks
/// a self-signed certificate as a CA, which path building refuses for a server.
#[derive(Debug)]
struct ServerVerifier {
    /// The trusted CAs. There are none if the CA file only pins servers.
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
    /// The certificates of the CA file.
    pinned: Vec<CertificateDer<'static>>,
}

/// Checks the validity, the purpose and the name of a certificate that is trusted itself.
fn verify_pinned(
    der: &CertificateDer<'_>,
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<ServerCertVerified, rustls::Error> {
    let cert = key_material::parse(der).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < cert.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now > cert.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let usage = cert.extended_key_usage();
    if !usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.server_auth)) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_host(der, name)?;
    Ok(ServerCertVerified::assertion())
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pinned.iter().any(|cert| cert[..] == end_entity[..]) {
            return verify_pinned(end_entity, server_name, now);
        }
        let signing: Vec<_> = intermediates
            .iter()
            .filter(|cert| may_sign(cert) != Some(false))
            .cloned()
            .collect();
        let verified = ParsedCertificate::try_from(end_entity).and_then(|cert| {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&cert, &self.roots, &signing, now, algorithms)
        });
        if let Err(rustls::Error::InvalidCertificate(error)) = &verified
            && let Some(error) = webpki_error(error)
            && let Some(limit) =
                WebpkiLimit::of_path(error, end_entity, &signing, &self.roots.roots)
        {
            return Err(CertRejection::Unsupported(limit).into_rustls(now));
        }
        verified?;
        verify_host(end_entity, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// The system's CA bundle. Damaged certificates in it are skipped, because the user did not put
/// them there.
fn system_roots() -> Result<RootCertStore, TlsError> {
    let path = match env::var_os("SSL_CERT_FILE") {
        Some(path) => PathBuf::from(path),
        None => SYSTEM_BUNDLES
            .iter()
            .map(Path::new)
            .find(|path| path.exists())
            .map(Path::to_owned)
            .ok_or_else(|| {
                TlsError::Settings(
                    "no CA file is given, and this system has no CA bundle".to_owned(),
                )
            })?,
    };
    let file = SourceFile::read(&path, FileKind::CaBundle)?;
    let mut roots = RootCertStore::empty();
    let blocks = pem::blocks(&file.bytes).map_err(|error| TlsError::Pem {
        path: path.clone(),
        reason: error.to_string(),
    })?;
    roots.add_parsable_certificates(blocks.iter().map(|block| block.contents().into()));
    if roots.is_empty() {
        return Err(TlsError::Missing {
            path,
            wanted: "PEM CA certificate",
        });
    }
    Ok(roots)
}

/// See [`AnyServer`].
pub(crate) fn any_server() -> Arc<dyn ServerCertVerifier> {
    Arc::new(AnyServer(provider().signature_verification_algorithms))
}

/// Accepts any certificate, but still verifies that the server has the certificate's key.
#[derive(Debug)]
struct AnyServer(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_ca::{TestCa, TestLeaf};

    #[test]
    fn a_pinned_server_certificate_cannot_issue_other_certificates() {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = |host: &str| rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        let pinned = params("vault").self_signed(&key).unwrap();
        let issuer = rcgen::Issuer::new(params("vault"), &key);
        let forged = params("other").signed_by(&key, &issuer).unwrap();
        let file = SourceFile::in_memory("CAs", &pinned.pem());
        let verifier = verifier_of_file(&file, SystemTime::now(), &mut Vec::new()).unwrap();
        let verify = |cert: &rcgen::Certificate, host| {
            let name = server_name(host).unwrap();
            verifier.verify_server_cert(cert.der(), &[], &name, &[], UnixTime::now())
        };
        verify(&pinned, "vault").unwrap();
        assert_eq!(
            verify(&forged, "other").unwrap_err(),
            rustls::Error::from(CertificateError::UnknownIssuer)
        );
    }

    #[test]
    fn a_ca_certificate_serves_only_if_it_is_pinned_valid_and_for_that_server() {
        let ca = TestCa::new("issuer").unwrap();
        let leaf = || TestLeaf {
            is_ca: true,
            ..TestLeaf::server(&["vault"])
        };
        let verify = |leaf: TestLeaf, is_pinned: bool, host: &str| {
            let pem = ca.issue(&leaf).unwrap().cert_pem;
            let file = SourceFile::in_memory("CAs", if is_pinned { &pem } else { ca.cert_pem() });
            let verifier = verifier_of_file(&file, SystemTime::now(), &mut Vec::new()).unwrap();
            let der = certificates(&SourceFile::in_memory("", &pem), "")
                .unwrap()
                .remove(0);
            let name = server_name(host).unwrap();
            verifier.verify_server_cert(&der, &[], &name, &[], UnixTime::now())
        };
        verify(leaf(), true, "vault").unwrap();
        let of_client = TestLeaf {
            server_auth: false,
            client_auth: true,
            ..leaf()
        };
        for (refused, reason) in [
            (verify(leaf(), false, "vault"), "CaUsedAsEndEntity"),
            (verify(leaf(), true, "other"), "NotValidForName"),
            (verify(leaf().expired(), true, "vault"), "Expired"),
            (verify(leaf().not_yet_valid(), true, "vault"), "NotValidYet"),
            (verify(of_client, true, "vault"), "InvalidPurpose"),
        ] {
            assert!(format!("{refused:?}").contains(reason), "{refused:?}");
        }
    }
}
