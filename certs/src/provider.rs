//! The one cryptography provider of the workspace.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, aws_lc_rs, hash::Output};

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(aws_lc_rs::default_provider()));

/// aws-lc-rs with its default suites and groups (hybrid post-quantum key exchange preferred).
///
/// Passed explicitly everywhere: the process-wide default of rustls can be changed by any crate in
/// the binary.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    PROVIDER.clone()
}

/// SHA-256, from the provider that is linked anyway.
pub(crate) fn sha256(data: &[u8]) -> Output {
    match aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256 {
        rustls::SupportedCipherSuite::Tls13(suite) => suite.common.hash_provider.hash(data),
        rustls::SupportedCipherSuite::Tls12(suite) => suite.common.hash_provider.hash(data),
    }
}

/// SHA-256 of a SubjectPublicKeyInfo.
pub(crate) type KeyHash = [u8; 32];

pub(crate) fn key_hash(spki: &[u8]) -> KeyHash {
    let mut hash = KeyHash::default();
    hash.copy_from_slice(sha256(spki).as_ref());
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sha256_of_the_empty_string_is_the_known_value() {
        assert_eq!(
            hex::encode(sha256(b"").as_ref()),
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
        );
    }
}
