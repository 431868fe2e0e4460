//! Reads files of certificate revocation lists, and verifies who has signed a list.

use std::path::Path;

use rustls::crypto::WebPkiSupportedAlgorithms;
use x509_parser::{
    asn1_rs::Any,
    prelude::{CertificateRevocationList, FromDer, ReasonCode},
};

use crate::error::TlsError;
use crate::key_material::printable;
use crate::pem_file::{CRL, labelled_in};
use crate::provider::{key_hash, provider};
use crate::serial::{CaKey, IssuerAndSerial};
use crate::source_file::{FileKind, SourceFile};

/// Maximum lists in one file: one per issuer, or per partition of an issuer.
const MAX_CRLS: usize = 256;
pub(crate) const NOT_DER: &str = "it is not a DER revocation list";

/// A revocation list of any version and age, whose CA is not known yet.
#[derive(Debug)]
pub struct UnverifiedCrl {
    /// The issuer's name, for messages.
    pub issuer: String,
    /// SHA-256 of the issuer's name in DER. It can differ from that of the CA's own name: cfssl
    /// encodes the name anew, with other string types and without unusual attributes.
    pub issuer_sha256: [u8; 32],
    /// The revoked serial numbers, as in [`IssuerAndSerial::hex`].
    pub serials: Vec<String>,
    der: Vec<u8>,
}

impl UnverifiedCrl {
    /// All lists in a PEM or DER file; at least one.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or has no list, a damaged one or an unsupported one.
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsError> {
        let file = SourceFile::read(path, FileKind::Crl)?;
        let lists = split_lists(&file)?.into_iter().zip(1..);
        let parsed = lists
            .map(|(der, number)| Self::parse(der).map_err(|reason| bad_crl(&file, number, reason)));
        parsed.collect()
    }

    fn parse(der: Vec<u8>) -> Result<Self, &'static str> {
        // Unlike webpki, this parser reads version 1, which is openssl's default.
        let Ok(([], list)) = CertificateRevocationList::from_der(&der) else {
            return Err(NOT_DER);
        };
        let issuer_sha256 = key_hash(list.issuer().as_raw());
        let mut serials = Vec::new();
        for entry in list.iter_revoked_certificates() {
            if entry
                .extensions()
                .iter()
                .any(|extension| extension.critical)
            {
                return Err("an entry has a critical extension, such as another issuer");
            }
            let reason = entry.reason_code();
            if reason.is_none_or(|(_, reason)| reason != ReasonCode::RemoveFromCRL) {
                serials.push(IssuerAndSerial::new(issuer_sha256, entry.raw_serial()).hex);
            }
        }
        Ok(Self {
            issuer: printable(&list.issuer().to_string()),
            issuer_sha256,
            serials,
            der,
        })
    }

    /// Whether the key of `ca` has signed the list.
    pub fn is_signed_by(&self, ca: &CaKey) -> bool {
        let algorithms = provider().signature_verification_algorithms;
        is_signed_by(&self.der, &ca.public_key, &algorithms).unwrap_or(false)
    }
}

/// The error for the list at this position of the file, counted from 1.
pub(crate) fn bad_crl(file: &SourceFile, number: usize, reason: impl Into<String>) -> TlsError {
    TlsError::BadCrl {
        path: file.path.clone(),
        number,
        reason: reason.into(),
    }
}

/// Splits a file into its lists: PEM blocks if it has any, and otherwise concatenated DER.
pub(crate) fn split_lists(file: &SourceFile) -> Result<Vec<Vec<u8>>, TlsError> {
    let mut found = labelled_in(file, CRL)?;
    let mut rest = if found.is_empty() {
        file.bytes.as_slice()
    } else {
        &[]
    };
    while found.len() <= MAX_CRLS
        && let Ok((after, _)) = CertificateRevocationList::from_der(rest)
    {
        found.push(rest[..rest.len() - after.len()].to_vec());
        rest = after;
    }
    match found.len() {
        0 => Err(TlsError::Missing {
            path: file.path.clone(),
            wanted: "revocation list (PEM or DER)",
        }),
        count if count > MAX_CRLS => Err(bad_crl(
            file,
            MAX_CRLS + 1,
            format!("more than {MAX_CRLS} lists"),
        )),
        count if !rest.is_empty() => Err(bad_crl(file, count + 1, NOT_DER)),
        _ => Ok(found),
    }
}

/// Whether the key made the signature of a list. `None` if one of the two is malformed.
pub(crate) fn is_signed_by(
    list: &[u8],
    spki: &[u8],
    algorithms: &WebPkiSupportedAlgorithms,
) -> Option<bool> {
    // A list is a DER sequence of the signed data, the algorithm and the signature. A key is a
    // sequence of the algorithm and the key's bits.
    let (_, list) = Any::from_der(list).ok()?;
    let (rest, _) = Any::from_der(list.data).ok()?;
    let (signed, _) = list.data.split_at_checked(list.data.len() - rest.len())?;
    let (rest, algorithm) = Any::from_der(rest).ok()?;
    let (_, signature) = Any::from_der(rest).ok()?;
    let (_, spki) = Any::from_der(spki).ok()?;
    let (rest, key_algorithm) = Any::from_der(spki.data).ok()?;
    let (_, key) = Any::from_der(rest).ok()?;
    // Bit strings begin with the number of unused bits, which is 0 in keys and signatures.
    let signature = signature.data.strip_prefix(&[0])?;
    let key = key.data.strip_prefix(&[0])?;
    Some(algorithms.all.iter().any(|candidate| {
        candidate.signature_alg_id().as_ref() == algorithm.data
            && candidate.public_key_alg_id().as_ref() == key_algorithm.data
            && candidate.verify_signature(key, signed, signature).is_ok()
    }))
}
