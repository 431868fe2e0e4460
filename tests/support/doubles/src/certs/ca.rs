//! A CA for certificates that the product's [`Ca`] does not issue: expired, for the wrong purpose,
//! with contradicting names, below an intermediate. Files are written only where a caller says so.
//!
//! The unit tests of `holdfast-certs` include this file, so it has no tests and uses no other file
//! of this crate.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use holdfast_certs::{Ca, IssueError, Issued};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, RevokedCertParams, SanType, SerialNumber,
};
use time::OffsetDateTime;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A CA in memory (ECDSA P-256).
pub struct TestCa {
    pub(super) key: KeyPair,
    pub(super) params: CertificateParams,
    pub(super) cert_pem: String,
    /// The chain to present behind a certificate of this CA; empty for a root CA.
    pub(super) chain_pem: String,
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

/// The content of a revocation list.
#[derive(Debug, Clone)]
pub struct TestCrl {
    /// Serial numbers as in [`Issued::serial_hex`].
    pub revoked: Vec<String>,
    /// Number of the list.
    pub number: u64,
    /// When it was made.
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

    /// The list in PEM, signed by a CA of the product.
    ///
    /// # Errors
    ///
    /// As for [`TestCa::revocation_list`].
    pub fn signed_by(&self, ca: &Ca) -> Result<String, IssueError> {
        let key = KeyPair::from_pem(&ca.key_pem()).map_err(generate)?;
        self.sign(&Issuer::from_ca_cert_pem(ca.cert_pem(), &key).map_err(generate)?)
    }

    /// The list in PEM as cfssl makes it: signed with the key of `ca`, but with another encoding of
    /// its name.
    ///
    /// # Errors
    ///
    /// A serial number is not hexadecimal, or the library fails.
    pub fn signed_like_cfssl(&self, ca: &Issued, common_name: &str) -> Result<String, IssueError> {
        let key = KeyPair::from_pem(&ca.key_pem).map_err(generate)?;
        let name = rcgen::DnValue::PrintableString(common_name.try_into().map_err(generate)?);
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        self.sign(&Issuer::from_params(&params, &key))
    }

    fn sign(&self, issuer: &Issuer<'_, &KeyPair>) -> Result<String, IssueError> {
        let revoked_certs = self
            .revoked
            .iter()
            .map(|serial| {
                Ok(RevokedCertParams {
                    serial_number: SerialNumber::from_slice(&parse_serial(serial)?),
                    revocation_time: date(self.this_update)?,
                    reason_code: None,
                    invalidity_date: None,
                })
            })
            .collect::<Result<_, IssueError>>()?;
        CertificateRevocationListParams {
            this_update: date(self.this_update)?,
            next_update: date(self.next_update)?,
            crl_number: SerialNumber::from(self.number),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        }
        .signed_by(issuer)
        .and_then(|list| list.pem())
        .map_err(generate)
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
        list.sign(&self.issuer())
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

pub(super) fn ca_params(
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

/// Does not parse the certificate, which may have invalid names.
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
    aws_lc_rs::rand::fill(&mut bytes)
        .map_err(|_| IssueError::Generate("no random numbers".to_owned()))?;
    // Positive and of one length.
    bytes[0] = 0x40 | (bytes[0] & 0x3f);
    Ok(SerialNumber::from_slice(&bytes))
}

pub(super) fn date(at: SystemTime) -> Result<OffsetDateTime, IssueError> {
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

/// The bytes of a serial number in hexadecimal without leading zeros.
fn parse_serial(text: &str) -> Result<Vec<u8>, IssueError> {
    let width = text.len().next_multiple_of(2);
    hex::decode(format!("{text:0>width$}"))
        .map_err(|_| IssueError::Request(format!("serial number {text:?} is not hexadecimal")))
}

fn new_key() -> Result<KeyPair, IssueError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(generate)
}

fn generate(error: rcgen::Error) -> IssueError {
    IssueError::Generate(error.to_string())
}

fn invalid_name_error(what: &str, name: &str) -> IssueError {
    IssueError::Request(format!("{what} {name:?} cannot be used in a certificate"))
}

/// Replaces the file atomically, because a server may reload it at any moment.
fn write(dir: &Path, name: &str, pem: &str) -> Result<PathBuf, IssueError> {
    let (path, temporary) = (dir.join(name), dir.join(format!(".{name}.tmp")));
    let written = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o644)
        .open(&temporary)
        .and_then(|mut file| file.write_all(pem.as_bytes()))
        .and_then(|()| fs::rename(&temporary, &path));
    match written {
        Ok(()) => Ok(path),
        Err(source) => Err(IssueError::Write { path, source }),
    }
}
