//! The HMAC key with which all members hash key names in their audit records.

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
    /// The file is unreadable, or does not consist of 64 hexadecimal digits.
    pub fn read(path: &Path) -> io::Result<Self> {
        const EXPECTED: &str = "expected 64 hexadecimal digits, as from `openssl rand -hex 32`";
        let digits = std::fs::read_to_string(path)?.to_ascii_lowercase();
        let secret = hex::parse::<32>(digits.trim()).ok_or_else(|| io::Error::other(EXPECTED))?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// Derives the key of one tenant. A tenant can read its own records, and so learn the hash of
    /// any name. If all tenants had the same key, it could use that to guess other tenants' key
    /// names.
    pub(crate) fn of_tenant(&self, uid: Option<u128>) -> hmac::Key {
        self.derive(&uid.map_or_else(|| "0".to_owned(), |uid| format!("{uid:032x}")))
    }

    fn derive(&self, tenant: &str) -> hmac::Key {
        let label = format!("holdfast audit: tenant {tenant}");
        hmac::Key::new(
            hmac::HMAC_SHA256,
            hmac::sign(&self.0, label.as_bytes()).as_ref(),
        )
    }

    /// A key name as the records with this `tenant_uid` show it.
    pub fn hash(&self, tenant_uid: Option<u128>, name: &[u8]) -> String {
        hash_with(&self.of_tenant(tenant_uid), name)
    }

    /// A key name as the records of 0.1.0 with this `tenant_id` show it.
    pub(crate) fn hash_by_tenant_id(&self, tenant_id: u32, name: &[u8]) -> String {
        hash_with(&self.derive(&tenant_id.to_string()), name)
    }
}

pub(crate) fn hash_with(key: &hmac::Key, name: &[u8]) -> String {
    hex::encode(&hmac::sign(key, name).as_ref()[..HASH_BYTES])
}
