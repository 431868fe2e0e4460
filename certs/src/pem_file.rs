//! Selects the certificates, keys and revocation lists among the blocks of a PEM file. One file may
//! have several kinds, such as a key and its chain.

use holdfast_runtime::input::pem::{self, Pem, PemError};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::{error::TlsError, source_file::SourceFile};

pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
pub(crate) const CRL: &str = "X509 CRL";
const ENCRYPTED_KEY: &str = "ENCRYPTED PRIVATE KEY";

/// How the labels of blocks end that are neither certificates nor revocation lists.
const OTHER_KINDS: [&str; 3] = [" KEY", " PARAMETERS", " REQUEST"];

/// The contents of the blocks with this label.
///
/// # Errors
/// The reason, which does not quote the file. A label of an unknown kind is one, because that block
/// may be what the caller wants in another form, such as `TRUSTED CERTIFICATE` or `PKCS7`.
pub(crate) fn labelled(bytes: &[u8], label: &str) -> Result<Vec<Vec<u8>>, String> {
    let blocks = pem::blocks(bytes).map_err(|error| error.to_string())?;
    let is_known = |block: &Pem| {
        [CERTIFICATE, CRL].contains(&block.tag())
            || OTHER_KINDS.iter().any(|end| block.tag().ends_with(end))
    };
    if let Some(index) = blocks.iter().position(|block| !is_known(block)) {
        return Err(format!(
            "block {} has an unsupported label: expected {label}. Convert it with `openssl x509`, `openssl crl` or `openssl pkcs7 -print_certs`",
            index + 1
        ));
    }
    let wanted = blocks.into_iter().filter(|block| block.tag() == label);
    Ok(wanted.map(Pem::into_contents).collect())
}

/// [`labelled`], with an error that names the file.
pub(crate) fn labelled_in(file: &SourceFile, label: &str) -> Result<Vec<Vec<u8>>, TlsError> {
    labelled(&file.bytes, label).map_err(|reason| TlsError::Pem {
        path: file.path.clone(),
        reason,
    })
}

/// All certificates in a PEM file; at least one.
pub(crate) fn certificates(
    file: &SourceFile,
    wanted: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found = labelled_in(file, CERTIFICATE)?;
    if found.is_empty() {
        return Err(TlsError::Missing {
            path: file.path.clone(),
            wanted,
        });
    }
    Ok(found.into_iter().map(CertificateDer::from).collect())
}

/// The first private key in a PEM file.
pub(crate) fn private_key(file: &SourceFile) -> Result<PrivateKeyDer<'static>, TlsError> {
    let path = file.path.clone();
    let blocks = match pem::blocks(&file.bytes) {
        Ok(blocks) => blocks,
        Err(PemError::Encrypted) => return Err(TlsError::EncryptedKey { path }),
        Err(error) => {
            let reason = error.to_string();
            return Err(TlsError::Pem { path, reason });
        }
    };
    for block in blocks {
        return Ok(match block.tag() {
            "PRIVATE KEY" => PrivateKeyDer::Pkcs8(block.into_contents().into()),
            "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(block.into_contents().into()),
            "EC PRIVATE KEY" => PrivateKeyDer::Sec1(block.into_contents().into()),
            ENCRYPTED_KEY => return Err(TlsError::EncryptedKey { path }),
            _ => continue,
        });
    }
    let wanted = "PEM private key";
    Err(TlsError::Missing { path, wanted })
}
