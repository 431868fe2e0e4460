//! A CA with its key in a directory, used by the development CAs for clients and for members.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevokedCertParams,
    SerialNumber,
};
use rustls_pki_types::{CertificateDer, UnixTime};
use time::OffsetDateTime;
use webpki::{EndEntityCert, KeyUsage};

use crate::durable_file::{self, PRIVATE_MODE, PUBLIC_MODE};
use crate::error::{IssueError, TlsError, Warning};
use crate::identity::LeafNames;
use crate::issue::{
    Issued, LeafRequest, YEAR, generate, issue_leaf, new_key, parse_serial, set_validity,
};
use crate::key_material::{self, Side, certificates, parse, system_time, unix_time};
use crate::provider::{provider, sha256};
use crate::source_file::{FileKind, SourceFile};

const CA_VALIDITY: Duration = YEAR.saturating_mul(10);
/// Certificates are renewed when less than this is left.
const RENEW_BEFORE_EXPIRY: Duration = Duration::from_secs(30 * 24 * 3600);

/// The files of a CA, and the first part of its name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CaFiles {
    pub(crate) cert: &'static str,
    pub(crate) key: &'static str,
    pub(crate) title: &'static str,
}

/// An opened CA, with its directory.
pub(crate) struct DirectoryCa {
    pub(crate) dir: PathBuf,
    files: CaFiles,
    cert: CertificateDer<'static>,
    not_after: SystemTime,
    /// Absent if the user removed it after the certificates were issued, which is recommended.
    key: Option<KeyPair>,
}

impl DirectoryCa {
    /// Opens the CA in `dir`, or creates it (ECDSA P-256, 10 years). `leaf` looks for a certificate
    /// that an earlier CA issued. If it finds one while both the CA and its key are missing, this
    /// fails.
    pub(crate) fn open_or_create(
        dir: &Path,
        files: CaFiles,
        leaf: impl FnOnce() -> Option<PathBuf>,
        warnings: &mut Vec<Warning>,
    ) -> Result<Self, IssueError> {
        let now = SystemTime::now();
        durable_file::ensure_private_dir(dir, warnings)?;
        durable_file::remove_leftovers(dir, &[files.cert, files.key])?;
        let cert_file = dir.join(files.cert);
        let key_file = dir.join(files.key);
        let mut key = read_key(&key_file)?;
        if !cert_file.exists() {
            // With the old key, existing certificates match the new CA. Without it they would match
            // no CA.
            if key.is_none()
                && let Some(leaf) = leaf()
            {
                return Err(IssueError::Request(format!(
                    "{} exists but its CA ({}) does not; move it away to start anew",
                    leaf.display(),
                    cert_file.display()
                )));
            }
            // The key comes first, because a certificate without its key is useless.
            let ca_key = match key.take() {
                Some(found) => found,
                None => {
                    let created = new_key()?;
                    durable_file::write(
                        dir,
                        files.key,
                        created.serialize_pem().as_bytes(),
                        PRIVATE_MODE,
                    )?;
                    created
                }
            };
            let created = ca_params(unique_name(&ca_key, files.title), now)?
                .self_signed(&ca_key)
                .map_err(generate)?;
            durable_file::write(dir, files.cert, created.pem().as_bytes(), PUBLIC_MODE)?;
            key = Some(ca_key);
        }
        let (cert, not_after) = read_ca(&cert_file, &key_file, key.as_ref(), now)?;
        if key.is_some() {
            durable_file::restrict_permissions(&key_file, PRIVATE_MODE, warnings)?;
        }
        Ok(Self {
            dir: dir.to_owned(),
            files,
            cert,
            not_after,
            key,
        })
    }

    pub(crate) fn cert_file(&self) -> PathBuf {
        self.dir.join(self.files.cert)
    }

    pub(crate) fn key_file(&self) -> PathBuf {
        self.dir.join(self.files.key)
    }

    pub(crate) fn issue(&self, request: &LeafRequest) -> Result<Issued, IssueError> {
        issue_leaf(request, &self.issuer()?, self.not_after)
    }

    /// See [`crate::DevCa::revocation_list`].
    pub(crate) fn revocation_list(
        &self,
        serials_hex: &[&str],
        number: u64,
        validity: Duration,
    ) -> Result<String, IssueError> {
        let now = SystemTime::now();
        let mut bounds = CertificateParams::default();
        set_validity(&mut bounds, now, validity)?;
        let revoked_certs = serials_hex
            .iter()
            .map(|serial| {
                Ok(RevokedCertParams {
                    serial_number: SerialNumber::from_slice(&parse_serial(serial)?),
                    revocation_time: OffsetDateTime::from(now),
                    reason_code: None,
                    invalidity_date: None,
                })
            })
            .collect::<Result<_, IssueError>>()?;
        CertificateRevocationListParams {
            this_update: bounds.not_before,
            next_update: bounds.not_after,
            crl_number: SerialNumber::from(number),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        }
        .signed_by(&self.issuer()?)
        .and_then(|list| list.pem())
        .map_err(generate)
    }

    fn issuer(&self) -> Result<Issuer<'static, &KeyPair>, IssueError> {
        let key = self.key.as_ref().ok_or_else(|| IssueError::NoCaKey {
            path: self.key_file(),
        })?;
        Issuer::from_ca_cert_der(&self.cert, key).map_err(generate)
    }

    /// The names in a certificate on disk, or `None` if it must be issued again: it is missing,
    /// damaged, or about to expire. A certificate of another CA is an error, so that it is not
    /// overwritten.
    pub(crate) fn usable_leaf_names(
        &self,
        (cert, key): (&str, &str),
        sides: &[Side],
        now: SystemTime,
    ) -> Result<Option<LeafNames>, IssueError> {
        let (cert_file, key_file) = (self.dir.join(cert), self.dir.join(key));
        if !cert_file.exists() || !key_file.exists() {
            return Ok(None);
        }
        let cert = SourceFile::read(&cert_file, FileKind::Certificates)?;
        let key = SourceFile::read(&key_file, FileKind::PrivateKey)?;
        // The side only affects warnings, which are discarded here.
        let side = sides.first().copied().unwrap_or(Side::Server);
        let material = match key_material::load(&cert, &key, side, now, &mut Vec::new()) {
            Ok(material) => material,
            Err(TlsError::Read { path, source }) => {
                return Err(TlsError::Read { path, source }.into());
            }
            Err(_) => return Ok(None),
        };
        for side in sides {
            match self.verify(&material.certified.cert, *side, unix_time(now)) {
                Ok(()) => {}
                Err(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }) => {
                    return Ok(None);
                }
                Err(_) => {
                    return Err(IssueError::Request(format!(
                        "{} was not issued by the CA in {}; move it away to get a new one",
                        cert_file.display(),
                        self.cert_file().display()
                    )));
                }
            }
        }
        // A certificate cannot outlive its CA, so near the CA's end it is not renewed every time.
        let min_remaining =
            RENEW_BEFORE_EXPIRY.min(self.not_after.duration_since(now).unwrap_or(Duration::ZERO));
        let remaining = material
            .not_after
            .duration_since(now)
            .unwrap_or(Duration::ZERO);
        if remaining + Duration::from_secs(1) < min_remaining {
            return Ok(None);
        }
        let leaf = material.certified.cert.first();
        Ok(leaf.and_then(|leaf| LeafNames::parse(leaf).ok()))
    }

    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        at: UnixTime,
    ) -> Result<(), webpki::Error> {
        let leaf = chain.first().ok_or(webpki::Error::BadDer)?;
        EndEntityCert::try_from(leaf)?
            .verify_for_usage(
                provider().signature_verification_algorithms.all,
                &[webpki::anchor_from_trusted_cert(&self.cert)?],
                &[],
                at,
                match side {
                    Side::Server => KeyUsage::server_auth(),
                    Side::Client => KeyUsage::client_auth(),
                },
                None,
                None,
            )
            .map(|_| ())
    }
}

/// A name with part of the key's digest. So a certificate of another development CA leads to
/// "unknown issuer", not to "bad signature".
pub(crate) fn unique_name(key: &KeyPair, title: &str) -> DistinguishedName {
    let digest = hex::encode(sha256(&key.subject_public_key_info()).as_ref());
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, format!("{title} {}", &digest[..8]));
    name
}

/// A CA for leaf certificates only, valid for 10 years.
pub(crate) fn ca_params(
    subject: DistinguishedName,
    now: SystemTime,
) -> Result<CertificateParams, IssueError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    set_validity(&mut params, now, CA_VALIDITY)?;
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

pub(crate) fn parse_key(file: &SourceFile) -> Result<KeyPair, TlsError> {
    KeyPair::try_from(&key_material::private_key(file)?).map_err(|error| TlsError::BadKey {
        path: file.path.clone(),
        reason: error.to_string(),
    })
}

/// Reads a CA's certificate, which must be valid now and match the key, and the end of its
/// validity.
pub(crate) fn read_ca(
    cert_file: &Path,
    key_file: &Path,
    key: Option<&KeyPair>,
    now: SystemTime,
) -> Result<(CertificateDer<'static>, SystemTime), IssueError> {
    let file = SourceFile::read(cert_file, FileKind::Certificates)?;
    parse_ca(&file, key_file, key, now)
}

pub(crate) fn parse_ca(
    file: &SourceFile,
    key_file: &Path,
    key: Option<&KeyPair>,
    now: SystemTime,
) -> Result<(CertificateDer<'static>, SystemTime), IssueError> {
    let cert_file = &file.path;
    let mut found = certificates(file, "PEM CA certificate")?;
    let der = found.swap_remove(0);
    let cert = parse(&der).map_err(|reason| TlsError::BadCertificate {
        path: cert_file.to_owned(),
        number: 1,
        reason,
    })?;
    if !cert.is_ca() {
        return Err(IssueError::Request(format!(
            "{} is not a CA certificate",
            cert_file.display()
        )));
    }
    let not_after = system_time(cert.validity().not_after);
    if not_after <= now {
        return Err(IssueError::CaExpired {
            path: cert_file.to_owned(),
            not_after,
        });
    }
    if key.is_some_and(|key| key.subject_public_key_info() != cert.public_key().raw) {
        return Err(TlsError::KeyMismatch {
            cert: cert_file.to_owned(),
            key: key_file.to_owned(),
        }
        .into());
    }
    Ok((der.clone(), not_after))
}
