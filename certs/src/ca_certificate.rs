//! Validates a client CA before a tenant registers it. This crate calls that tenant the CA's
//! *owner*; see [`crate::OwnedCas`].

use std::time::SystemTime;

use holdfast_runtime::input::pem;
use rustls_pki_types::{CertificateDer, TrustAnchor};
use x509_parser::{
    asn1_rs::Any,
    prelude::{FromDer, X509Certificate, X509Version},
    public_key::PublicKey,
    x509::SubjectPublicKeyInfo,
};

use crate::{
    anchors::is_ca,
    error::utc,
    identity::CertificateIdentity,
    key_material::{parse, printable, system_time},
    pem_file::{CERTIFICATE, labelled},
    provider::{key_hash, provider},
};

/// Maximum CAs of one owner: two that are in use, each with its successor.
pub(crate) const MAX_CAS: usize = 4;
/// Maximum size of a certificate. One with the largest supported RSA key has some 3 KiB.
const MAX_CA_BYTES: usize = 8 << 10;
/// Maximum size of the PEM text, which may have comments between the certificates.
pub(crate) const MAX_INPUT_BYTES: usize = 64 << 10;
/// The RSA keys that the TLS library supports.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// A validated CA certificate that a tenant may register.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CaCertificate {
    /// Its subject, for messages.
    pub subject: String,
    /// SHA-256 of its public key (SubjectPublicKeyInfo).
    pub key_sha256: [u8; 32],
    /// SHA-256 of its subject in DER.
    pub subject_sha256: [u8; 32],
    /// Start of its validity.
    pub not_before: SystemTime,
    /// End of its validity.
    pub not_after: SystemTime,
    /// The certificate in DER, for [`crate::OwnedCas::set`].
    pub der: Vec<u8>,
}

/// Why a certificate cannot be registered as a tenant's client CA.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CaError {
    /// The input has no certificate.
    #[error("no certificate found: CA certificates must be in PEM, or a single one in DER")]
    Missing,
    /// The PEM text is damaged, for example cut off.
    #[error("the CA certificates are not valid PEM: {0}")]
    Pem(String),
    /// More certificates than an owner may have.
    #[error("more than {limit} CA certificates")]
    TooMany {
        /// The maximum number.
        limit: usize,
    },
    /// A certificate or the whole input is too large.
    #[error("the CA certificates are larger than {limit_bytes} bytes")]
    TooLarge {
        /// The limit in bytes.
        limit_bytes: usize,
    },
    /// It is not a certificate, or has contents that cannot be verified.
    #[error("unreadable CA certificate: {0}")]
    Unreadable(String),
    /// The certificate may not sign others.
    #[error(
        "{subject:?} is not a CA certificate: it needs the basic constraint CA:TRUE, and the key usage keyCertSign if it has one"
    )]
    NotACa {
        /// Subject of the certificate.
        subject: String,
    },
    /// The key is of an unsupported kind or length.
    #[error(
        "the key of the CA {subject:?} is not supported: use ECDSA (P-256, P-384, P-521), Ed25519, or RSA with 2048 to 8192 bits"
    )]
    UnsupportedKey {
        /// Subject of the certificate.
        subject: String,
    },
    /// The certificate has expired.
    #[error("the CA certificate {subject:?} expired on {}", utc(*not_after))]
    Expired {
        /// Subject of the certificate.
        subject: String,
        /// The end of its validity.
        not_after: SystemTime,
    },
    /// Another owner has a CA with the same key.
    #[error("the key of the CA {subject:?} belongs to owner {owner} already")]
    HasOwner {
        /// Subject of the certificate.
        subject: String,
        /// The owner that has it.
        owner: u32,
    },
}

impl CaCertificate {
    /// Reads the CA certificates of one owner: one or several in PEM, or a single one in DER. All
    /// of them can be used now, or will be when their validity begins.
    ///
    /// # Errors
    ///
    /// A certificate that could never verify a client, or too many or too large ones.
    pub fn parse_all(input: &[u8], now: SystemTime) -> Result<Vec<Self>, CaError> {
        if input.len() > MAX_INPUT_BYTES {
            return Err(CaError::TooLarge {
                limit_bytes: MAX_INPUT_BYTES,
            });
        }
        let found = labelled(input, CERTIFICATE).map_err(CaError::Pem)?;
        let mut found = Vec::from_iter(found.into_iter().map(CertificateDer::from));
        // Every DER certificate begins with the tag of a sequence.
        if found.is_empty() && input.first() == Some(&0x30) {
            found.push(CertificateDer::from(input));
        }
        match found.len() {
            0 => Err(CaError::Missing),
            1..=MAX_CAS => found.iter().map(|der| Self::parse(der, now)).collect(),
            _ => Err(CaError::TooMany { limit: MAX_CAS }),
        }
    }

    /// Whether this CA has the key that a client's certificate was verified with.
    pub fn has_verified(&self, client: &CertificateIdentity) -> bool {
        hex::encode(self.key_sha256) == client.ca_key_sha256
    }

    fn parse(der: &CertificateDer<'_>, now: SystemTime) -> Result<Self, CaError> {
        let (cert, _) = check(der)?;
        let subject = printable(&cert.subject().to_string());
        let not_after = system_time(cert.validity().not_after);
        if now > not_after {
            return Err(CaError::Expired { subject, not_after });
        }
        Ok(Self {
            subject,
            key_sha256: key_hash(cert.public_key().raw),
            subject_sha256: key_hash(cert.subject().as_raw()),
            not_before: system_time(cert.validity().not_before),
            not_after,
            der: der.to_vec(),
        })
    }
}

/// A certificate in PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    pem::encode(CERTIFICATE, der)
}

/// Makes the checks that do not depend on the time.
pub(crate) fn check<'a>(
    der: &'a CertificateDer<'a>,
) -> Result<(X509Certificate<'a>, TrustAnchor<'a>), CaError> {
    if der.len() > MAX_CA_BYTES {
        return Err(CaError::TooLarge {
            limit_bytes: MAX_CA_BYTES,
        });
    }
    let cert = parse(der).map_err(CaError::Unreadable)?;
    let anchor = webpki::anchor_from_trusted_cert(der)
        .map_err(|error| CaError::Unreadable(error.to_string()))?;
    let subject = || printable(&cert.subject().to_string());
    // Before X.509 version 3, a certificate cannot state that it is a CA, so it may be a user's.
    if cert.version() != X509Version::V3 || !is_ca(&cert) {
        return Err(CaError::NotACa { subject: subject() });
    }
    if !is_supported(cert.public_key()) {
        return Err(CaError::UnsupportedKey { subject: subject() });
    }
    Ok((cert, anchor))
}

/// Whether the TLS library can verify signatures of this key.
fn is_supported(key: &SubjectPublicKeyInfo<'_>) -> bool {
    // The first element of a SubjectPublicKeyInfo identifies the algorithm.
    let algorithm = Any::from_der(key.raw)
        .and_then(|(_, key)| Any::from_der(key.data))
        .map(|(_, algorithm)| algorithm.data);
    let Ok(algorithm) = algorithm else {
        return false;
    };
    let algorithms = provider().signature_verification_algorithms.all;
    let is_known = algorithms
        .iter()
        .any(|known| known.public_key_alg_id().as_ref() == algorithm);
    is_known
        && match key.parsed() {
            Ok(PublicKey::RSA(key)) => RSA_BITS.contains(&key.key_size()),
            // Only the uncompressed form: a second form of the same key would have another hash,
            // and so could have another owner.
            Ok(PublicKey::EC(point)) => point.data().first() == Some(&4),
            Ok(_) => true,
            Err(_) => false,
        }
}
