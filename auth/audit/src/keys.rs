//! The node's audit key, which signs checkpoints.

use std::{fmt, str::FromStr, sync::Arc};

use aws_lc_rs::{
    digest,
    signature::{self, Ed25519KeyPair, KeyPair, UnparsedPublicKey},
};

use crate::hex;

/// The node's audit key. `Debug` shows only its ID.
#[derive(Clone)]
pub struct NodeKey(Arc<KeyMaterial>);

struct KeyMaterial {
    signing: Ed25519KeyPair,
    public: PublicKey,
}

impl NodeKey {
    /// Creates the key pair from a secret seed.
    ///
    /// # Errors
    ///
    /// The cryptography library rejects the seed. This does not happen for seeds of 32 bytes.
    pub fn from_seed(seed: [u8; 32]) -> Result<Self, KeyError> {
        let signing = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| KeyError::Unusable)?;
        let public: [u8; 32] = signing
            .public_key()
            .as_ref()
            .try_into()
            .map_err(|_| KeyError::Unusable)?;
        Ok(Self(Arc::new(KeyMaterial {
            signing,
            public: PublicKey(public),
        })))
    }

    /// The public half, for [`crate::read::VerifyOptions::trusted`].
    pub fn public(&self) -> PublicKey {
        self.0.public
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.0.signing.sign(message).as_ref().to_vec()
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.0.public.kid())
    }
}

/// The public half of a node's audit key (Ed25519). Its text form is 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PublicKey(pub(crate) [u8; 32]);

impl PublicKey {
    /// ID of the key: the first eight bytes of its SHA-256.
    pub fn kid(&self) -> String {
        let digest = digest::digest(&digest::SHA256, &self.0);
        hex::encode(&digest.as_ref()[..8])
    }

    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&signature::ED25519, &self.0)
            .verify(message, signature)
            .is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({self})")
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        hex::parse(text).map(Self).ok_or(KeyError::PublicKey)
    }
}

/// Why the key cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The seed cannot be used as a key.
    #[error("the audit key's seed cannot be used")]
    Unusable,
    /// The text is not a public key.
    #[error("expected a public audit key of 64 lower-case hexadecimal digits")]
    PublicKey,
}
