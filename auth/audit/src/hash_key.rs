//! The key with which all members hide key names in their records.

use aws_lc_rs::hmac;

use crate::{hex, ranges::HASH_BYTES};
use std::{io, path::Path};

/// The key in `--audit-hash-key-file`. `Debug` does not reveal it.
#[derive(Clone, Debug)]
pub struct HashKey(hmac::Key);

impl HashKey {
    /// Reads a file with 64 hexadecimal digits.
    ///
    /// # Errors
    ///
    /// The file is unreadable, or has something else.
    pub fn read(path: &Path) -> io::Result<Self> {
        const EXPECTED: &str = "expected 64 hexadecimal digits, as from `openssl rand -hex 32`";
        let digits = std::fs::read_to_string(path)?.to_ascii_lowercase();
        let secret = hex::parse::<32>(digits.trim()).ok_or_else(|| io::Error::other(EXPECTED))?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// A tenant reads its own records. With a common key, it could test guesses of others' names.
    pub(crate) fn of_tenant(&self, tenant_id: Option<u32>) -> hmac::Key {
        let label = format!("holdfast audit: tenant {}", tenant_id.unwrap_or(0));
        hmac::Key::new(
            hmac::HMAC_SHA256,
            hmac::sign(&self.0, label.as_bytes()).as_ref(),
        )
    }

    /// A key name as the records with this `tenant_id` show it.
    pub fn hash(&self, tenant_id: Option<u32>, name: &[u8]) -> String {
        hex::encode(&hmac::sign(&self.of_tenant(tenant_id), name).as_ref()[..HASH_BYTES])
    }
}
