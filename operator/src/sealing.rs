//! Authenticated encryption of what the operator keeps outside Kubernetes.
//!
//! A sealed value is `version | nonce | ciphertext | tag`, with AES-256-GCM and a random nonce. Its
//! purpose is authenticated, so that one kind of value cannot take the place of another.

use crate::error::{Error, Result};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;

const VERSION: u8 = 1;

/// Derives 64 hexadecimal digits from a random secret, as HKDF-Extract does (RFC 5869).
pub(crate) fn derive(label: &str, secret: &[u8]) -> String {
    hex::encode(extract(label, secret))
}

fn extract(label: &str, secret: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, label.as_bytes()), secret)
}

/// A key that seals and unseals.
pub(crate) struct SealingKey(hmac::Tag);

impl SealingKey {
    /// `secret` must be random, because it is not stretched like a password.
    pub(crate) fn new(secret: &[u8]) -> SealingKey {
        SealingKey(extract("holdfast sealing key", secret))
    }

    /// Names the key, and reveals nothing about it.
    pub(crate) fn id(&self) -> String {
        derive("holdfast key id", self.0.as_ref())[..16].to_owned()
    }

    pub(crate) fn seal(&self, purpose: &str, plain: &[u8]) -> Result<Vec<u8>> {
        let seal = || {
            let (random, mut body) = (rand::random::<[u8; NONCE_LEN]>(), plain.to_vec());
            let (cipher, nonce) = (self.cipher()?, Nonce::assume_unique_for_key(random));
            cipher
                .seal_in_place_append_tag(nonce, Aad::from(purpose), &mut body)
                .ok()?;
            Some([&[VERSION][..], &random, &body].concat())
        };
        seal().ok_or_else(|| Error::blocked("SealingFailed", format!("cannot encrypt {purpose:?}")))
    }

    pub(crate) fn unseal(&self, purpose: &str, sealed: &[u8]) -> Result<Vec<u8>> {
        let open = || {
            let (nonce, body) = sealed.strip_prefix(&[VERSION])?.split_first_chunk()?;
            let (nonce, mut body) = (Nonce::assume_unique_for_key(*nonce), body.to_vec());
            let plain = self
                .cipher()?
                .open_in_place(nonce, Aad::from(purpose), &mut body);
            Some(plain.ok()?.to_vec())
        };
        open().ok_or_else(|| {
            let message = format!("cannot decrypt {purpose:?}: it is damaged, or of another fleet");
            Error::blocked("SealingFailed", message)
        })
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, self.0.as_ref())
            .ok()
            .map(LessSafeKey::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_opens_only_unchanged_and_with_its_key_and_purpose() {
        let key = SealingKey::new(b"one");
        let sealed = key.seal("a", b"text").unwrap();
        assert_eq!(key.unseal("a", &sealed).unwrap(), b"text");
        let mut refused = vec![
            key.unseal("b", &sealed),
            SealingKey::new(b"two").unseal("a", &sealed),
        ];
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            refused.extend([key.unseal("a", &changed), key.unseal("a", &sealed[..at])]);
        }
        for result in refused {
            assert_eq!(result.unwrap_err().reason(), "SealingFailed");
        }
    }
}
