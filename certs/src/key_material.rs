//! A certificate chain with its private key, as a server or a client presents it.

use std::{path::Path, sync::Arc, time::SystemTime};

use rustls::{InconsistentKeys, sign::CertifiedKey};
use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{
    ASN1Time, FromDer, SubjectPublicKeyInfo, X509Certificate, X509Error, X509Version,
};

use crate::{
    error::{CertRejection, TlsError, Warning},
    pem_file::{CERTIFICATE, certificates, labelled, private_key},
    provider::provider,
    source_file::{FileKind, SourceFile},
    webpki_limits::WebpkiLimit,
};

/// Maximum certificates in the file of a presented chain.
const MAX_CHAIN: usize = 16;

/// The side of a connection that presents the certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Server,
    Client,
}

/// A usable key with its chain.
pub(crate) struct KeyMaterial {
    pub(crate) certified: Arc<CertifiedKey>,
    /// Start of the leaf's validity.
    pub(crate) not_before: SystemTime,
    /// End of the leaf's validity.
    pub(crate) not_after: SystemTime,
}

/// The public key (SubjectPublicKeyInfo, DER) of the first certificate in a PEM file; `None` if
/// there is none. Nothing else in the certificate is checked: the caller trusts this file.
#[must_use]
pub fn certified_key(file: &[u8]) -> Option<Vec<u8>> {
    let found = labelled(file, CERTIFICATE).ok()?;
    Some(parse(found.first()?).ok()?.public_key().raw.to_vec())
}

/// The certificates of a PEM file in DER, at least one. Anything else in the file is ignored, such
/// as a private key.
///
/// # Errors
///
/// The file cannot be read, or has no certificate.
pub fn certificates_in(path: &Path) -> Result<Vec<Vec<u8>>, TlsError> {
    let file = SourceFile::read(path, FileKind::CaBundle)?;
    let found = certificates(&file, "PEM CA certificate")?;
    Ok(found.iter().map(|cert| cert.to_vec()).collect())
}

/// Whether an intermediate CA may sign certificates. Path building checks only the basic
/// constraints, which openssl's default section gives to every certificate. `None` if there is no
/// key usage.
pub(crate) fn may_sign(der: &[u8]) -> Option<bool> {
    let Ok(cert) = parse(der) else {
        return Some(false);
    };
    match cert.key_usage() {
        Ok(usage) => usage.map(|usage| usage.value.key_cert_sign()),
        Err(_) => Some(false),
    }
}

/// Whether a key made the signature of a certificate, by whatever algorithm. This is a reason to
/// refuse a certificate, never to accept one.
pub(crate) fn is_signed_by(cert: &X509Certificate<'_>, spki: &[u8]) -> bool {
    let Ok((_, key)) = SubjectPublicKeyInfo::from_der(spki) else {
        return false;
    };
    match cert.verify_signature(Some(&key)) {
        // Path building knows more algorithms, such as those with P-521.
        Err(X509Error::SignatureUnsupportedAlgorithm) => {
            let (key, signed) = (&key.subject_public_key.data, cert.tbs_certificate.as_ref());
            let oid = cert.signature_algorithm.algorithm.as_bytes();
            let algorithms = provider().signature_verification_algorithms.all;
            algorithms.iter().any(|known| {
                // An identifier begins with the tag and length of its OID.
                known.signature_alg_id().as_ref().get(2..2 + oid.len()) == Some(oid)
                    && known
                        .verify_signature(key, signed, &cert.signature_value.data)
                        .is_ok()
            })
        }
        result => result.is_ok(),
    }
}

/// Combines a chain and a key.
///
/// Only what makes a handshake impossible is an error. If peers would merely refuse the certificate
/// (expired, wrong usage), this is a warning: a running server can be repaired by a reload, one
/// that does not start cannot.
pub(crate) fn load(
    cert: &SourceFile,
    key: &SourceFile,
    side: Side,
    now: SystemTime,
    warnings: &mut Vec<Warning>,
) -> Result<KeyMaterial, TlsError> {
    let chain = certificates(cert, "PEM certificate")?;
    if chain.len() > MAX_CHAIN {
        return Err(TlsError::BadCertificate {
            path: cert.path.clone(),
            number: MAX_CHAIN + 1,
            reason: format!("more than {MAX_CHAIN} certificates in a chain"),
        });
    }
    let (not_before, not_after) = inspect_chain(&cert.path, &chain, side, now, warnings)?;
    let private_key = private_key(key)?;
    if key.mode & 0o007 != 0 {
        warnings.push(Warning::KeyWorldReadable {
            path: key.path.clone(),
            mode: key.mode & 0o777,
        });
    }
    let certified =
        CertifiedKey::from_der(chain, private_key, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                TlsError::KeyMismatch {
                    cert: cert.path.clone(),
                    key: key.path.clone(),
                }
            }
            rustls::Error::InvalidCertificate(reason) => TlsError::BadCertificate {
                path: cert.path.clone(),
                number: 1,
                reason: WebpkiLimit::of_rustls(&reason)
                    .map_or_else(|| reason.to_string(), |limit| limit.to_string()),
            },
            other => TlsError::BadKey {
                path: key.path.clone(),
                reason: other.to_string(),
            },
        })?;
    Ok(KeyMaterial {
        certified: Arc::new(certified),
        not_before,
        not_after,
    })
}

/// Parses one certificate, with no data behind it.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    match X509Certificate::from_der(der) {
        Ok(([], cert)) => Ok(cert),
        Ok(_) => Err("bytes after the end of the certificate".to_owned()),
        Err(_) => Err("it is not a DER certificate".to_owned()),
    }
}

/// An X.509 time as the system's; times before 1970 become 1970.
pub(crate) fn system_time(at: ASN1Time) -> SystemTime {
    let seconds = u64::try_from(at.timestamp()).unwrap_or(0);
    // X.509 ends in the year 9999, which fits; saturation only guards against a parser that allows
    // more.
    SystemTime::UNIX_EPOCH
        .checked_add(std::time::Duration::from_secs(seconds))
        .unwrap_or(SystemTime::UNIX_EPOCH)
}

/// Warns when a certificate is not valid now.
pub(crate) fn check_validity(
    path: &Path,
    cert: &X509Certificate<'_>,
    now: SystemTime,
    warnings: &mut Vec<Warning>,
) {
    let not_before = system_time(cert.validity().not_before);
    let not_after = system_time(cert.validity().not_after);
    if now < not_before {
        warnings.push(Warning::NotYetValid {
            path: path.to_owned(),
            subject: printable(&cert.subject().to_string()),
            not_before,
        });
    } else if now > not_after {
        warnings.push(Warning::Expired {
            path: path.to_owned(),
            subject: printable(&cert.subject().to_string()),
            not_after,
        });
    }
}

/// Shortens a foreign name and replaces control characters, for log lines.
pub(crate) fn printable(name: &str) -> String {
    name.chars()
        .take(200)
        .map(|c| if c.is_control() { '?' } else { c })
        .collect()
}

/// Parses a chain, and warns about everything for which peers may refuse it. Returns the start and
/// the end of the leaf's validity.
fn inspect_chain(
    path: &Path,
    chain: &[CertificateDer<'static>],
    side: Side,
    now: SystemTime,
    warnings: &mut Vec<Warning>,
) -> Result<(SystemTime, SystemTime), TlsError> {
    let mut parsed = Vec::with_capacity(chain.len());
    for (index, der) in chain.iter().enumerate() {
        let cert = parse(der).map_err(|reason| TlsError::BadCertificate {
            path: path.to_owned(),
            number: index + 1,
            reason,
        })?;
        check_validity(path, &cert, now, warnings);
        parsed.push(cert);
    }
    let Some(leaf) = parsed.first() else {
        return Err(TlsError::Missing {
            path: path.to_owned(),
            wanted: "PEM certificate",
        });
    };
    if leaf.version() != X509Version::V3 {
        return Err(TlsError::BadCertificate {
            path: path.to_owned(),
            number: 1,
            reason: CertRejection::OldVersion.to_string(),
        });
    }
    if leaf.is_ca() {
        warnings.push(Warning::CaAsLeaf {
            path: path.to_owned(),
        });
    }
    if let Ok(Some(usage)) = leaf.extended_key_usage() {
        let (present, missing) = match side {
            Side::Server => (usage.value.server_auth, "serverAuth"),
            Side::Client => (usage.value.client_auth, "clientAuth"),
        };
        if !present && !usage.value.any {
            warnings.push(Warning::WrongPurpose {
                path: path.to_owned(),
                missing,
            });
        }
    }
    let misplaced = parsed
        .windows(2)
        .position(|pair| pair[0].issuer().as_raw() != pair[1].subject().as_raw());
    if let Some(index) = misplaced {
        warnings.push(Warning::ChainOrder {
            path: path.to_owned(),
            number: index + 2,
        });
    }
    let validity = leaf.validity();
    Ok((
        system_time(validity.not_before),
        system_time(validity.not_after),
    ))
}

/// The verification time of `now`; before 1970 counts as 1970, when nothing was valid.
pub(crate) fn unix_time(now: SystemTime) -> UnixTime {
    UnixTime::since_unix_epoch(
        now.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

/// Reverses [`unix_time`].
pub(crate) fn from_unix_time(at: UnixTime) -> SystemTime {
    SystemTime::UNIX_EPOCH
        .checked_add(std::time::Duration::from_secs(at.as_secs()))
        .unwrap_or(SystemTime::UNIX_EPOCH)
}
