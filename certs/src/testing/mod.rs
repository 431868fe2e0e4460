//! A CA for tests, which also issues invalid certificates: expired, for the wrong purpose, with
//! contradicting names. Only with the feature `testing`. Files are written only where a caller says
//! so.

use crate::key_material::unix_time;
use crate::role::HolderRole;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;

use crate::anchors::Anchors;
use crate::durable_file::{self, PUBLIC_MODE};
use crate::error::{CertRejection, IssueError, TlsError};
use crate::identity::{CertificateIdentity, Issuers, LeafNames};
use crate::issue::{Issued, generate, invalid_name_error, new_key, parse_serial};
use crate::provider::provider;
use crate::settings::ServerTlsSettings;
use crate::source_file::SourceFile;
use crate::trust::TrustStore;

mod peers;
mod registration;

pub use peers::TestPeers;
pub use registration::verify_client_chain;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A CA in memory (ECDSA P-256).
pub struct TestCa {
    key: KeyPair,
    params: CertificateParams,
    cert_pem: String,
    /// The chain to present behind a certificate of this CA; empty for a root CA.
    chain_pem: String,
}

/// The content of a certificate. Nothing is checked or added: empty fields are absent.
#[derive(Debug, Clone)]
pub struct TestLeaf {
    /// The subject's common name.
    pub common_name: String,
    /// A second one, as a faulty CA might issue it.
    pub second_common_name: String,
    /// The subject's organization, which Kubernetes takes for a group. Not there if empty.
    pub organization: String,
    /// URI alternative names (ASCII).
    pub uris: Vec<String>,
    /// DNS names and addresses for the alternative names.
    pub hosts: Vec<String>,
    /// Extended key usage clientAuth. With neither this nor `server_auth` there is no such
    /// extension.
    pub client_auth: bool,
    /// Extended key usage serverAuth.
    pub server_auth: bool,
    /// Start of validity, to the second.
    pub not_before: SystemTime,
    /// End of validity, to the second.
    pub not_after: SystemTime,
    /// Mark it as a CA.
    pub is_ca: bool,
    /// Whether it has an authority key identifier.
    pub has_key_id: bool,
    /// Private key in PEM (PKCS #8) to use instead of a new one, such as [`Issued::key_pem`] of
    /// another certificate.
    pub key_pem: Option<String>,
}

impl TestLeaf {
    /// A valid client certificate with this common name (none if empty) and no alternative names.
    #[must_use]
    pub fn client(common_name: &str) -> Self {
        let now = SystemTime::now();
        Self {
            common_name: common_name.to_owned(),
            second_common_name: String::new(),
            organization: String::new(),
            uris: Vec::new(),
            hosts: Vec::new(),
            client_auth: true,
            server_auth: false,
            not_before: earlier(now, HOUR),
            not_after: later(now, DAY),
            is_ca: false,
            has_key_id: true,
            key_pem: None,
        }
    }

    /// A valid client certificate with this one URI and no common name.
    #[must_use]
    pub fn client_uri(uri: &str) -> Self {
        Self {
            uris: vec![uri.to_owned()],
            ..Self::client("")
        }
    }

    /// A valid server certificate for these DNS names and addresses.
    #[must_use]
    pub fn server(hosts: &[&str]) -> Self {
        Self {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            client_auth: false,
            server_auth: true,
            ..Self::client("server")
        }
    }

    /// A valid certificate of the member `name`, for both directions on this machine: the common
    /// name and the URI `spiffe://holdfast/member/<name>` name it.
    #[must_use]
    pub fn member(name: &str) -> Self {
        Self {
            uris: vec![format!("spiffe://holdfast/member/{name}")],
            hosts: ["localhost", "127.0.0.1", "::1"]
                .map(str::to_owned)
                .to_vec(),
            server_auth: true,
            ..Self::client(name)
        }
    }

    /// The same, but expired an hour ago.
    #[must_use]
    pub fn expired(self) -> Self {
        let now = SystemTime::now();
        Self {
            not_before: earlier(now, DAY),
            not_after: earlier(now, HOUR),
            ..self
        }
    }

    /// The same, but not valid for another hour.
    #[must_use]
    pub fn not_yet_valid(self) -> Self {
        let now = SystemTime::now();
        Self {
            not_before: later(now, HOUR),
            not_after: later(now, DAY),
            ..self
        }
    }
}

/// The names in a client certificate (DER), without verification: for the fuzz target of the
/// parser.
///
/// # Errors
///
/// The certificate cannot be parsed, or has invalid names.
pub fn unverified_identity(leaf: &[u8]) -> Result<CertificateIdentity, CertRejection> {
    let chain = [CertificateDer::from(leaf)];
    let names = LeafNames::parse(leaf)?;
    let issuers = Issuers::unknown(later(SystemTime::now(), DAY));
    Ok(names.into_identity(&chain, issuers))
}

/// Verifies client certificates without a listener: for the fuzz target of untrusted certificates.
#[derive(Debug)]
pub struct ClientChainVerifier(TrustStore);

impl ClientChainVerifier {
    /// Trusts the CAs of this PEM text. Every policy has its strictest value; there are no
    /// revocation lists.
    ///
    /// # Errors
    ///
    /// The text is not PEM, or has a certificate that cannot be a CA.
    pub fn of(ca_pem: &str) -> Result<Self, TlsError> {
        let file = SourceFile {
            path: PathBuf::from("ca.crt"),
            bytes: ca_pem.as_bytes().to_vec(),
            mode: 0o600,
        };
        let mut cas = Anchors::default();
        cas.add(&file, SystemTime::now(), &mut Vec::new())?;
        let settings = ServerTlsSettings::new("", "");
        TrustStore::new(&settings, None, cas, Arc::default(), None, &mut Vec::new()).map(Self)
    }

    /// The result of a handshake at this time with these certificates (DER), leaf first.
    ///
    /// # Errors
    ///
    /// The handshake would be refused.
    pub fn verify(
        &self,
        chain: &[Vec<u8>],
        now: SystemTime,
    ) -> Result<CertificateIdentity, CertRejection> {
        let chain: Vec<_> = chain
            .iter()
            .map(|der| CertificateDer::from(der.as_slice()))
            .collect();
        self.0.verify(&chain, HolderRole::Client, unix_time(now))
    }
}

/// The content of a revocation list.
#[derive(Debug, Clone)]
pub struct TestCrl {
    /// Serial numbers as in [`Issued::serial_hex`].
    pub revoked: Vec<String>,
    /// Number of the list.
    pub number: u64,
    /// When it was made. If a file has several lists of one CA, the newest counts.
    pub this_update: SystemTime,
    /// When it is due for replacement.
    pub next_update: SystemTime,
}

impl TestCrl {
    /// A list made just now and valid for a day.
    #[must_use]
    pub fn of(revoked: &[&Issued]) -> Self {
        let now = SystemTime::now();
        Self {
            revoked: revoked.iter().map(|leaf| leaf.serial_hex.clone()).collect(),
            number: 1,
            this_update: now,
            next_update: later(now, DAY),
        }
    }

    /// The same, due for replacement an hour ago.
    #[must_use]
    pub fn outdated(self) -> Self {
        self.outdated_by(HOUR)
    }

    /// The same, due for replacement this long ago.
    #[must_use]
    pub fn outdated_by(self, age: Duration) -> Self {
        let next_update = earlier(SystemTime::now(), age);
        Self {
            this_update: earlier(next_update, DAY),
            next_update,
            ..self
        }
    }
}

impl TestCa {
    /// A new CA with its own key, valid from a day ago for ten years.
    ///
    /// # Errors
    ///
    /// The library cannot make it.
    pub fn new(common_name: &str) -> Result<Self, IssueError> {
        let now = SystemTime::now();
        Self::valid_between(common_name, earlier(now, DAY), later(now, 3650 * DAY))
    }

    /// A new CA with this validity.
    ///
    /// # Errors
    ///
    /// The library cannot make it.
    pub fn valid_between(
        common_name: &str,
        not_before: SystemTime,
        not_after: SystemTime,
    ) -> Result<Self, IssueError> {
        let params = ca_params(common_name, date(not_before)?, date(not_after)?)?;
        let key = new_key()?;
        let cert_pem = params.self_signed(&key).map_err(generate)?.pem();
        Ok(Self {
            key,
            params,
            cert_pem,
            chain_pem: String::new(),
        })
    }

    /// A client's self-signed certificate that is not a CA, but whose holder signs others
    /// nevertheless.
    ///
    /// # Errors
    ///
    /// The library cannot make it.
    pub fn without_ca_constraint(common_name: &str) -> Result<Self, IssueError> {
        let mut made = Self::new(common_name)?;
        made.params.is_ca = IsCa::ExplicitNoCa;
        made.params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        made.params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        made.cert_pem = made.params.self_signed(&made.key).map_err(generate)?.pem();
        Ok(made)
    }

    /// A CA below this one, with the same validity. The certificates that it issues have its own
    /// behind them, so that they are complete chains.
    ///
    /// # Errors
    ///
    /// The library cannot make it.
    pub fn intermediate(&self, common_name: &str) -> Result<Self, IssueError> {
        let params = ca_params(common_name, self.params.not_before, self.params.not_after)?;
        let key = new_key()?;
        let cert = params.signed_by(&key, &self.issuer()).map_err(generate)?;
        Ok(Self {
            key,
            params,
            cert_pem: cert.pem(),
            chain_pem: format!("{}{}", cert.pem(), self.chain_pem),
        })
    }

    /// The CA's own certificate in PEM.
    #[must_use]
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The CA's own certificate and key, to be presented like a leaf.
    #[must_use]
    pub fn itself(&self) -> Issued {
        issued(self.cert_pem.clone(), &self.key, &self.params)
    }

    /// Writes the CA's certificate into `dir` as `<name>.crt`, atomically, and returns its path.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub fn write_cert(&self, dir: &Path, name: &str) -> Result<PathBuf, IssueError> {
        write(dir, &format!("{name}.crt"), &self.cert_pem)
    }

    /// Issues a certificate. [`Issued::write`] puts it on disk.
    ///
    /// # Errors
    ///
    /// A URI is not ASCII, a host is not a name or an address, or the key is invalid.
    pub fn issue(&self, leaf: &TestLeaf) -> Result<Issued, IssueError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.use_authority_key_identifier_extension = leaf.has_key_id;
        params.not_before = date(leaf.not_before)?;
        params.not_after = date(leaf.not_after)?;
        params.is_ca = match leaf.is_ca {
            true => IsCa::Ca(BasicConstraints::Unconstrained),
            false => IsCa::ExplicitNoCa,
        };
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = [
            (leaf.server_auth, ExtendedKeyUsagePurpose::ServerAuth),
            (leaf.client_auth, ExtendedKeyUsagePurpose::ClientAuth),
        ]
        .into_iter()
        .filter_map(|(wanted, usage)| wanted.then_some(usage))
        .collect();
        for uri in &leaf.uris {
            let name = uri.as_str().try_into();
            let name = name.map_err(|_| invalid_name_error("URI", uri))?;
            params.subject_alt_names.push(SanType::URI(name));
        }
        for host in &leaf.hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => {
                    let name = host.as_str().try_into();
                    SanType::DnsName(name.map_err(|_| invalid_name_error("host", host))?)
                }
            });
        }
        let key = match &leaf.key_pem {
            Some(pem) => KeyPair::from_pem(pem).map_err(generate)?,
            None => new_key()?,
        };
        params.serial_number = Some(new_serial()?);
        // The library keeps one value for each type, so the second common name is given by its OID.
        for (name, kind) in [
            (&leaf.common_name, DnType::CommonName),
            (
                &leaf.second_common_name,
                DnType::CustomDnType(vec![2, 5, 4, 3]),
            ),
            (&leaf.organization, DnType::OrganizationName),
        ] {
            if !name.is_empty() {
                params.distinguished_name.push(kind, name.as_str());
            }
        }
        let cert = params.signed_by(&key, &self.issuer()).map_err(generate)?;
        let pem = format!("{}{}", cert.pem(), self.chain_pem);
        Ok(issued(pem, &key, &params))
    }

    /// Makes a revocation list in PEM.
    ///
    /// # Errors
    ///
    /// A serial number is not hexadecimal, or the times are in the wrong order.
    pub fn revocation_list(&self, list: &TestCrl) -> Result<String, IssueError> {
        let revoked_certs = list
            .revoked
            .iter()
            .map(|serial| {
                Ok(RevokedCertParams {
                    serial_number: SerialNumber::from_slice(&parse_serial(serial)?),
                    revocation_time: date(list.this_update)?,
                    reason_code: None,
                    invalidity_date: None,
                })
            })
            .collect::<Result<_, IssueError>>()?;
        CertificateRevocationListParams {
            this_update: date(list.this_update)?,
            next_update: date(list.next_update)?,
            crl_number: SerialNumber::from(list.number),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        }
        .signed_by(&self.issuer())
        .and_then(|list| list.pem())
        .map_err(generate)
    }

    /// Writes a revocation list into `dir` as `<name>.crl`, atomically, and returns its path.
    ///
    /// # Errors
    ///
    /// As for [`Self::revocation_list`], or the file cannot be written.
    pub fn write_revocation_list(
        &self,
        dir: &Path,
        name: &str,
        list: &TestCrl,
    ) -> Result<PathBuf, IssueError> {
        write(dir, &format!("{name}.crl"), &self.revocation_list(list)?)
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }
}

impl fmt::Debug for TestCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCa")
            .field("subject", &self.params.distinguished_name)
            .finish_non_exhaustive()
    }
}

fn ca_params(
    common_name: &str,
    not_before: OffsetDateTime,
    not_after: OffsetDateTime,
) -> Result<CertificateParams, IssueError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    params.serial_number = Some(new_serial()?);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = not_before;
    params.not_after = not_after;
    Ok(params)
}

/// Unlike [`Issued::new`], this accepts certificates with misleading names.
fn issued(cert_pem: String, key: &KeyPair, params: &CertificateParams) -> Issued {
    let serial = params.serial_number.as_ref();
    let serial_hex = hex::encode(serial.map(SerialNumber::to_bytes).unwrap_or_default());
    Issued {
        cert_pem,
        key_pem: key.serialize_pem(),
        serial_hex: serial_hex.trim_start_matches('0').to_owned(),
        not_after: params.not_after.into(),
    }
}

/// Random, so that certificates with the same key differ.
fn new_serial() -> Result<SerialNumber, IssueError> {
    let mut bytes = [0; 16];
    provider()
        .secure_random
        .fill(&mut bytes)
        .map_err(|_| IssueError::Generate("no random numbers".to_owned()))?;
    // Positive and of one length.
    bytes[0] = 0x40 | (bytes[0] & 0x3f);
    Ok(SerialNumber::from_slice(&bytes))
}

fn date(at: SystemTime) -> Result<OffsetDateTime, IssueError> {
    let seconds = match at.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => i64::try_from(since.as_secs()).ok(),
        Err(before) => i64::try_from(before.duration().as_secs()).ok().map(|s| -s),
    };
    seconds
        .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok())
        .ok_or_else(|| IssueError::Request("a time that no certificate can carry".to_owned()))
}

fn earlier(at: SystemTime, by: Duration) -> SystemTime {
    at.checked_sub(by).unwrap_or(SystemTime::UNIX_EPOCH)
}

fn later(at: SystemTime, by: Duration) -> SystemTime {
    at.checked_add(by).unwrap_or(at)
}

fn write(dir: &Path, name: &str, pem: &str) -> Result<PathBuf, IssueError> {
    durable_file::write(dir, name, pem.as_bytes(), PUBLIC_MODE)?;
    Ok(dir.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        CertRejection, CertificateIdentity, ClientTls, ClientTlsSettings, HandshakeError,
        ServerTls, ServerTlsSettings, accept, connect,
    };

    struct Fixture {
        dir: tempfile::TempDir,
        ca: TestCa,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let ca = TestCa::new("test CA").unwrap();
            ca.write_cert(dir.path(), "ca").unwrap();
            let server = ca.issue(&TestLeaf::server(&["localhost"])).unwrap();
            server.write(dir.path(), "server").unwrap();
            Self { dir, ca }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn settings(&self) -> ServerTlsSettings {
            ServerTlsSettings::new(self.path("server.crt"), self.path("server.key"))
                .with_client_ca(self.path("ca.crt"))
        }

        /// The server's result for this certificate.
        async fn handshake(
            &self,
            settings: ServerTlsSettings,
            client: &Issued,
        ) -> Result<CertificateIdentity, CertRejection> {
            client.write(self.dir.path(), "client").unwrap();
            let tls = ServerTls::load(settings).unwrap();
            let client = ClientTls::load(&ClientTlsSettings {
                ca_file: Some(self.path("ca.crt")),
                cert_file: Some(self.path("client.crt")),
                key_file: Some(self.path("client.key")),
                ..ClientTlsSettings::default()
            })
            .unwrap();
            let (near, far) = tokio::io::duplex(1 << 16);
            let dial = async { connect(&client, near, "localhost").await.map(drop) };
            match tokio::join!(accept(&tls, far), dial).0 {
                Ok((_, peer)) => Ok(peer.unwrap()),
                Err(HandshakeError::Certificate(invalid)) => Err(invalid),
                Err(other) => panic!("{other}"),
            }
        }

        async fn handshake_with(
            &self,
            leaf: &TestLeaf,
        ) -> Result<CertificateIdentity, CertRejection> {
            let leaf = self.ca.issue(leaf).unwrap();
            self.handshake(self.settings(), &leaf).await
        }
    }

    #[tokio::test]
    async fn test_certificates_are_accepted_or_refused_as_intended() {
        let fixture = Fixture::new();
        let alice = TestLeaf::client("alice");
        let peer = fixture.handshake_with(&alice).await.unwrap();
        assert_eq!(peer.common_name.as_deref(), Some("alice"));
        let uri = "spiffe://td/tenant/a/user/b";
        let peer = fixture
            .handshake_with(&TestLeaf::client_uri(uri))
            .await
            .unwrap();
        assert_eq!((peer.common_name, peer.uri_sans), (None, vec![uri.into()]));
        let below = fixture.ca.intermediate("below").unwrap();
        let leaf = below.issue(&alice).unwrap();
        fixture.handshake(fixture.settings(), &leaf).await.unwrap();
        let deep = below.intermediate("deep").unwrap().issue(&alice).unwrap();
        fixture.handshake(fixture.settings(), &deep).await.unwrap();

        // Each defective certificate is refused for its own reason.
        let ca = TestLeaf {
            is_ca: true,
            ..alice.clone()
        };
        let server_only = TestLeaf {
            client_auth: false,
            server_auth: true,
            ..alice.clone()
        };
        let no_usage = TestLeaf {
            client_auth: false,
            ..alice.clone()
        };
        let two_uris = TestLeaf {
            uris: vec![uri.to_owned(), "spiffe://td/x".to_owned()],
            ..alice.clone()
        };
        let two_names = TestLeaf {
            second_common_name: "root".to_owned(),
            ..alice.clone()
        };
        for (leaf, label) in [
            (alice.clone().expired(), "expired"),
            (alice.clone().not_yet_valid(), "not_yet_valid"),
            (ca, "ca_as_leaf"),
            (server_only, "wrong_purpose"),
            (no_usage, "wrong_purpose"),
            (two_uris, "several_uris"),
            (two_names, "malformed"),
        ] {
            let refused = fixture.handshake_with(&leaf).await.map(drop);
            assert_eq!(refused.map_err(|invalid| invalid.label()), Err(label));
        }
        // An untrusted CA is refused, even with the name of the trusted one.
        for (untrusted, expected) in [
            ("another CA", CertRejection::UnknownIssuer),
            ("test CA", CertRejection::BadSignature),
        ] {
            let untrusted = TestCa::new(untrusted).unwrap().issue(&alice).unwrap();
            let refused = fixture
                .handshake(fixture.settings(), &untrusted)
                .await
                .map(drop);
            assert_eq!(refused, Err(expected));
        }
        let refused = fixture
            .handshake(fixture.settings(), &fixture.ca.itself())
            .await;
        assert_eq!(refused.map(drop), Err(CertRejection::CaAsLeaf));
    }

    #[tokio::test]
    async fn test_revocation_lists_revoke_and_expire() {
        let fixture = Fixture::new();
        let first = fixture.ca.issue(&TestLeaf::client("alice")).unwrap();
        // The same holder with the same key: only the certificate is revoked.
        let second = TestLeaf {
            key_pem: Some(first.key_pem.clone()),
            ..TestLeaf::client("alice")
        };
        let second = fixture.ca.issue(&second).unwrap();
        assert_ne!(first.serial_hex, second.serial_hex);
        let mut settings = fixture.settings();
        let list = TestCrl::of(&[&first]);
        let file = fixture
            .ca
            .write_revocation_list(fixture.dir.path(), "list", &list);
        settings.crl_file = Some(file.unwrap());
        let refused = fixture.handshake(settings.clone(), &first).await.map(drop);
        assert_eq!(refused, Err(CertRejection::Revoked));
        let peer = fixture.handshake(settings.clone(), &second).await.unwrap();
        assert_eq!(peer.serial_hex, second.serial_hex);
        let list = list.outdated();
        let file = fixture
            .ca
            .write_revocation_list(fixture.dir.path(), "list", &list);
        assert_eq!(settings.crl_file, Some(file.unwrap()));
        assert!(matches!(
            fixture.handshake(settings, &second).await,
            Err(CertRejection::CrlExpired { .. })
        ));
    }
}
