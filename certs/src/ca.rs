//! The certificate authority of the quick start, of `holdfastctl` and of the operator.

use std::{
    collections::BTreeSet,
    fmt,
    net::IpAddr,
    path::Path,
    time::{Duration, SystemTime},
};

use holdfast_runtime::input::pem;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_RSA_SHA256, PublicKeyData,
};
use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use webpki::{EndEntityCert, KeyUsage};

use crate::{
    ca_certificate::certificate_pem,
    error::{IssueError, TlsError},
    identity::LeafNames,
    issue::{Issued, LeafRequest, YEAR, generate, issue, new_key, pair_paths, set_validity},
    issue_time::{self, BACKDATE},
    key_material::{is_signed_by, parse, system_time, unix_time},
    named_user::plain_common_name,
    pem_file::{certificates, private_key},
    provider::{provider, sha256},
    serial::IssuerAndSerial,
    source_file::{FileKind, SourceFile},
};

/// A certificate authority with its private key, in memory.
///
/// 1. [`Ca::create`] or [`Ca::for_tenant`] creates it, with an ECDSA P-256 key. Its path length is
///    0, so it cannot sign another CA.
/// 2. The caller stores [`Ca::own_pair`], in files or in a Kubernetes Secret. [`Ca::read`] and
///    [`Ca::parse`] load it again. They also load a CA that another tool has created.
/// 3. [`Ca::issue`] issues a certificate for the role that a [`LeafRequest`] describes.
/// 4. A program that runs for years asks [`Ca::renewal_time`] and [`Ca::renewed`] what is due.
///
/// A `Ca` does not know which roles it is meant for. Callers create one for members and another for
/// clients, so that the members' listener accepts no client certificate, whatever names that has.
pub struct Ca {
    cert_pem: String,
    der: CertificateDer<'static>,
    serial_hex: String,
    not_after: SystemTime,
    key: KeyPair,
}

impl Ca {
    /// The usual validity of a CA: 10 years.
    pub const VALIDITY: Duration = YEAR.saturating_mul(10);

    /// Creates a CA whose common name is `title` and a part of the key's digest. So a certificate
    /// of another CA with this title leads to "unknown issuer", not to "bad signature".
    ///
    /// # Errors
    ///
    /// `validity` is zero or longer than 100 years.
    pub fn create(title: &str, validity: Duration) -> Result<Self, IssueError> {
        Self::create_with_key(title, validity, new_key()?)
    }

    /// [`Self::create`] with an existing key. The same title and key give the same subject.
    pub(crate) fn create_with_key(
        title: &str,
        validity: Duration,
        key: KeyPair,
    ) -> Result<Self, IssueError> {
        let digest = hex::encode(sha256(&key.subject_public_key_info()).as_ref());
        let mut subject = DistinguishedName::new();
        subject.push(DnType::CommonName, format!("{title} {}", &digest[..8]));
        Self::self_signed(subject, validity, key)
    }

    /// Creates a CA for the clients of a tenant, for 10 years. Its subject is `O=<tenant>,
    /// CN=<tenant> client CA`. The CAs of one tenant differ by their key identifier, which every
    /// certificate repeats.
    ///
    /// # Errors
    ///
    /// The name is too long for a certificate, or has control characters.
    pub fn for_tenant(tenant: &str) -> Result<Self, IssueError> {
        Self::for_tenant_with_key(tenant, new_key()?)
    }

    /// [`Self::for_tenant`] with an RSA key of 2,048 bits, for programs that read no other kind.
    /// Finding the key takes about 0.1 s.
    ///
    /// # Errors
    ///
    /// As for [`Self::for_tenant`].
    pub fn for_tenant_with_rsa(tenant: &str) -> Result<Self, IssueError> {
        let key = KeyPair::generate_for(&PKCS_RSA_SHA256).map_err(generate)?;
        Self::for_tenant_with_key(tenant, key)
    }

    fn for_tenant_with_key(tenant: &str, key: KeyPair) -> Result<Self, IssueError> {
        let mut subject = DistinguishedName::new();
        subject.push(DnType::OrganizationName, tenant);
        subject.push(DnType::CommonName, format!("{tenant} client CA"));
        Self::self_signed(subject, Self::VALIDITY, key)
    }

    fn self_signed(
        subject: DistinguishedName,
        validity: Duration,
        key: KeyPair,
    ) -> Result<Self, IssueError> {
        let params = ca_params(subject, SystemTime::now(), validity)?;
        let cert = params.self_signed(&key).map_err(generate)?;
        let own = Issued::new(&cert, &key)?;
        Ok(Self {
            cert_pem: own.cert_pem,
            der: cert.der().clone(),
            serial_hex: own.serial_hex,
            not_after: own.not_after,
            key,
        })
    }

    /// Reads `<name>.crt` and `<name>.key` in `dir`. The first certificate of the file signs.
    ///
    /// # Errors
    ///
    /// A file is missing or damaged, the key does not match, or the CA has expired.
    pub fn read(dir: &Path, name: &str) -> Result<Self, IssueError> {
        let (cert_file, key_file) = pair_paths(dir, name);
        let Some(key) = read_key(&key_file)? else {
            return Err(IssueError::NoCaKey { path: key_file });
        };
        let (der, _) = read_ca_certificate(&cert_file)?;
        Self::from_der(der, key)?.ok_or_else(|| key_mismatch(&cert_file, &key_file))
    }

    /// Parses a CA from PEM text. It may have expired, so that it can still be renewed.
    ///
    /// # Errors
    ///
    /// The text is damaged, or the key does not match.
    pub fn parse(cert_pem: &str, key_pem: &str) -> Result<Self, IssueError> {
        let key_file = SourceFile::in_memory("the CA's key", key_pem);
        let cert_file = SourceFile::in_memory("the CA's certificate", cert_pem);
        let key = parse_key(&key_file)?;
        let (der, _) = parse_ca_certificate(&cert_file)?;
        let ca = Self::from_der(der, key)?;
        Ok(Self {
            // The operator searches for this text in bundles, so it must not change.
            cert_pem: cert_pem.to_owned(),
            ..ca.ok_or_else(|| key_mismatch(&cert_file.path, &key_file.path))?
        })
    }

    /// The CA with this certificate; `None` if `key` is not the certificate's key.
    pub(crate) fn from_der(
        der: CertificateDer<'static>,
        key: KeyPair,
    ) -> Result<Option<Self>, IssueError> {
        let cert = parse(&der).map_err(IssueError::Request)?;
        if key.subject_public_key_info() != cert.public_key().raw {
            return Ok(None);
        }
        Ok(Some(Self {
            cert_pem: certificate_pem(&der),
            serial_hex: IssuerAndSerial::of(&cert).hex,
            not_after: system_time(cert.validity().not_after),
            der,
            key,
        }))
    }

    /// The CA's certificate in PEM.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// The CA's private key in PEM (PKCS #8).
    pub fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    /// The CA's private key in PEM (PKCS #1); `None` unless it is an RSA key.
    pub fn rsa_key_pem(&self) -> Option<String> {
        if !self.key.is_compatible(&PKCS_RSA_SHA256) {
            return None;
        }
        // PKCS #8 is a sequence of the version, the algorithm, and the key in PKCS #1 (RFC 5208).
        let (_, info) = x509_parser::der_parser::parse_der(self.key.serialized_der()).ok()?;
        let key = info.as_sequence().ok()?.get(2)?.as_slice().ok()?;
        Some(pem::encode("RSA PRIVATE KEY", key))
    }

    /// The CA's own certificate and key, which are stored like those that it issues.
    pub fn own_pair(&self) -> Issued {
        Issued {
            cert_pem: self.cert_pem.clone(),
            key_pem: self.key_pem(),
            serial_hex: self.serial_hex.clone(),
            not_after: self.not_after,
        }
    }

    /// The organization in the CA's subject; `None` if it names none or several.
    pub fn organization(&self) -> Option<String> {
        let cert = parse(&self.der).ok()?;
        let mut names = cert.subject().iter_organization();
        match (names.next(), names.next()) {
            (Some(name), None) => name.as_str().ok().map(str::to_owned),
            _ => None,
        }
    }

    /// Issues a certificate with a new key. It ends with the CA at the latest. Nothing is written.
    ///
    /// # Errors
    ///
    /// The server would refuse a name: it is too long, has control characters, or is a SPIFFE id in
    /// the common name. Or the validity is zero or longer than 100 years.
    pub fn issue(&self, request: &LeafRequest) -> Result<Issued, IssueError> {
        plain_common_name(Some(&request.common_name))
            .map_err(|error| IssueError::Request(error.to_string()))?;
        let now = SystemTime::now();
        let mut params = request.params(now)?;
        // A client certificate states its time of issue, which revocations of a user compare.
        if !request.server_auth {
            params.custom_extensions.extend(issue_time::extension(now));
        }
        params.not_after = params.not_after.min(OffsetDateTime::from(self.not_after));
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_ca_cert_der(&self.der, &self.key).map_err(generate)?;
        issue(&params, Some(&issuer))
    }

    /// The CA with a new certificate for 10 years, if two thirds of its lifetime are over at `now`.
    /// Key and subject stay, so either certificate verifies all that the CA issues. A CA that this
    /// crate has not created is not renewed: the new certificate would lack its issuer or its
    /// constraints.
    ///
    /// # Errors
    ///
    /// The certificate library fails.
    pub fn renewed(&self, now: SystemTime) -> Result<Option<Self>, IssueError> {
        let old = parse(&self.der).map_err(IssueError::Generate)?;
        let lifetime = lifetime(system_time(old.validity().not_before), self.not_after);
        if now < self.not_after - lifetime / 3 {
            return Ok(None);
        }
        let mut subject = DistinguishedName::new();
        for name in old.subject().iter_organization() {
            subject.push(DnType::OrganizationName, name.as_str().unwrap_or_default());
        }
        for name in old.subject().iter_common_name() {
            subject.push(DnType::CommonName, name.as_str().unwrap_or_default());
        }
        let cert = ca_params(subject, now, Self::VALIDITY)?
            .self_signed(&self.key)
            .map_err(generate)?;
        let new = parse(cert.der()).map_err(IssueError::Generate)?;
        // Another issuer or other extensions show that this crate has not created the CA.
        if new.issuer().as_raw() != old.issuer().as_raw() || new.extensions() != old.extensions() {
            return Ok(None);
        }
        Self::parse(&cert.pem(), &self.key_pem()).map(Some)
    }

    /// When a certificate is due for renewal: after two thirds of its lifetime, as in
    /// cert-manager. `None` if it must be replaced at once: it is damaged, is not from this CA, has
    /// another key, or differs from `request` in names or usages.
    pub fn renewal_time(
        &self,
        request: &LeafRequest,
        cert_pem: &str,
        key_pem: &str,
    ) -> Option<SystemTime> {
        let chain = certificates(&SourceFile::in_memory("", cert_pem), "").ok()?;
        let key = parse_key(&SourceFile::in_memory("", key_pem)).ok()?;
        let der = chain.first()?;
        let (cert, names) = (parse(der).ok()?, LeafNames::parse(der).ok()?);
        let addresses: Vec<_> = names.ip_sans.iter().map(ToString::to_string).collect();
        let matches = is_signed_by(&cert, &self.key.subject_public_key_info())
            && key.subject_public_key_info() == cert.public_key().raw
            && names.common_name.unwrap_or_default() == request.common_name
            && canonical_hosts(&[names.dns_sans, addresses].concat())
                == canonical_hosts(&request.hosts)
            && names.uri_sans == request.uris
            && names.server_auth == Some(request.server_auth)
            && names.client_auth == Some(request.client_auth);
        let lifetime = lifetime(names.not_before, names.not_after);
        // A shorter lifetime in the request also applies to the existing certificate.
        matches.then(|| names.not_after - lifetime + lifetime.min(request.validity) * 2 / 3)
    }
}

impl fmt::Debug for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ca")
            .field("serial_hex", &self.serial_hex)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

/// A CA for leaf certificates only.
fn ca_params(
    subject: DistinguishedName,
    now: SystemTime,
    validity: Duration,
) -> Result<CertificateParams, IssueError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    set_validity(&mut params, now, validity)?;
    Ok(params)
}

/// Reads a CA's key; `None` if there is no such file.
pub(crate) fn read_key(path: &Path) -> Result<Option<KeyPair>, IssueError> {
    if !path.exists() {
        return Ok(None);
    }
    Ok(Some(parse_key(&SourceFile::read(
        path,
        FileKind::PrivateKey,
    )?)?))
}

fn parse_key(file: &SourceFile) -> Result<KeyPair, TlsError> {
    KeyPair::try_from(&private_key(file)?).map_err(|error| TlsError::BadKey {
        path: file.path.clone(),
        reason: error.to_string(),
    })
}

fn key_mismatch(cert: &Path, key: &Path) -> IssueError {
    IssueError::Material(TlsError::KeyMismatch {
        cert: cert.to_owned(),
        key: key.to_owned(),
    })
}

/// Reads a CA's certificate, which must not have expired, and the end of its validity.
pub(crate) fn read_ca_certificate(
    path: &Path,
) -> Result<(CertificateDer<'static>, SystemTime), IssueError> {
    let (der, not_after) = parse_ca_certificate(&SourceFile::read(path, FileKind::Certificates)?)?;
    if not_after <= SystemTime::now() {
        return Err(IssueError::CaExpired {
            path: path.to_owned(),
            not_after,
        });
    }
    Ok((der, not_after))
}

/// The first certificate of a file, which must be that of a CA, and the end of its validity.
fn parse_ca_certificate(
    file: &SourceFile,
) -> Result<(CertificateDer<'static>, SystemTime), IssueError> {
    let der = certificates(file, "PEM CA certificate")?.swap_remove(0);
    let cert = parse(&der).map_err(|reason| TlsError::BadCertificate {
        path: file.path.clone(),
        number: 1,
        reason,
    })?;
    if !cert.is_ca() {
        return Err(IssueError::Request(format!(
            "{} is not a CA certificate",
            file.path.display()
        )));
    }
    let not_after = system_time(cert.validity().not_after);
    Ok((der, not_after))
}

/// The time from issue to expiry.
fn lifetime(not_before: SystemTime, not_after: SystemTime) -> Duration {
    not_after
        .duration_since(not_before + BACKDATE)
        .unwrap_or_default()
}

fn canonical_hosts(hosts: &[String]) -> BTreeSet<String> {
    let of = |host: &String| match host.parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => host.to_ascii_lowercase(),
    };
    hosts.iter().map(of).collect()
}

/// Verifies that the CA with the certificate `ca` has issued `leaf` directly, for `usage`.
pub(crate) fn verify_issued_by(
    leaf: &CertificateDer<'_>,
    ca: &CertificateDer<'_>,
    usage: KeyUsage,
    now: SystemTime,
) -> Result<(), webpki::Error> {
    let anchors = [webpki::anchor_from_trusted_cert(ca)?];
    let algorithms = provider().signature_verification_algorithms.all;
    EndEntityCert::try_from(leaf)?
        .verify_for_usage(algorithms, &anchors, &[], unix_time(now), usage, None, None)
        .map(drop)
}
