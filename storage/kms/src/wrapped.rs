//! The format of a wrapped key: `version u8 | provider u8 | id length u16 LE | key id | payload`.

use crate::error::{KmsError, printable};
use holdfast_config::KeySource;
use std::fmt;

const VERSION: u8 = 1;
/// The longest wrapped key. KMS v2 allows 1 KiB each for key id and ciphertext, and 32 KiB of
/// annotations.
const WRAPPED_BYTES_MAX: usize = 40 << 10;

/// The kind of root key. The numbers are part of the format.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Provider {
    File = 1,
    Vault = 2,
    Plugin = 3,
    Recovery = 4,
}

impl Provider {
    const ALL: [Self; 4] = [Self::File, Self::Vault, Self::Plugin, Self::Recovery];

    pub(crate) fn of(source: &KeySource) -> Self {
        match source {
            KeySource::File(_) => Self::File,
            KeySource::Vault(_) => Self::Vault,
            KeySource::Plugin(_) => Self::Plugin,
            KeySource::Recovery(_) => Self::Recovery,
        }
    }
}

/// A key that a root key has encrypted. Each provider defines its own `payload`.
pub(crate) struct WrappedKey {
    pub(crate) provider: Provider,
    /// Names the root key and its version.
    pub(crate) key_id: String,
    pub(crate) payload: Vec<u8>,
}

impl WrappedKey {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, KmsError> {
        let mut bytes = vec![VERSION, self.provider as u8];
        bytes.extend((self.key_id.len() as u16).to_le_bytes());
        bytes.extend(self.key_id.as_bytes());
        bytes.extend(&self.payload);
        if bytes.len() > WRAPPED_BYTES_MAX {
            return Err(KmsError::permanent("the wrapped key is longer than 40 KiB"));
        }
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, KmsError> {
        Self::parse(bytes).ok_or_else(|| {
            KmsError::permanent("the wrapped key is damaged, or from a newer release")
        })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (&[version, tag, low, high], rest) = bytes.split_first_chunk::<4>()?;
        let (key_id, payload) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
        if version != VERSION || bytes.len() > WRAPPED_BYTES_MAX || payload.is_empty() {
            return None;
        }
        Some(Self {
            provider: Provider::ALL
                .into_iter()
                .find(|known| *known as u8 == tag)?,
            key_id: String::from_utf8(key_id.to_vec()).ok()?,
            payload: payload.to_vec(),
        })
    }
}

impl fmt::Display for WrappedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let provider = match self.provider {
            Provider::File => "file",
            Provider::Vault => "vault",
            Provider::Plugin => "kms",
            Provider::Recovery => "recovery",
        };
        write!(f, "{provider} key {}", printable(&self.key_id))
    }
}
