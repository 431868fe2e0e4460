//! Public keys that a tenant declares for an issuer which members cannot reach.

use super::jwks::{self, KeySet};
use aws_lc_rs::digest;
use std::sync::{Arc, OnceLock};

/// A JSON key set that is stored with an issuer. Only the text is replicated, and each member
/// parses it on first use. So applying a command does not depend on which algorithms a release
/// supports.
#[derive(Clone, Debug)]
pub struct IssuerKeys {
    text: Arc<str>,
    usable: OnceLock<KeySet>,
}

impl IssuerKeys {
    /// `None` for the empty text.
    pub fn new(text: &str) -> Option<IssuerKeys> {
        (!text.is_empty()).then(|| IssuerKeys {
            text: text.into(),
            usable: OnceLock::new(),
        })
    }

    /// The JSON text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The keys that verify tokens.
    pub fn usable(&self) -> &KeySet {
        self.usable
            .get_or_init(|| jwks::parse_update(self.text.as_bytes()).unwrap_or_default())
    }

    /// The SHA-256 of the text, in hexadecimal.
    pub fn sha256(&self) -> String {
        let hash = digest::digest(&digest::SHA256, self.text.as_bytes());
        Vec::from_iter(hash.as_ref().iter().map(|byte| format!("{byte:02x}"))).concat()
    }
}

impl PartialEq for IssuerKeys {
    fn eq(&self, other: &IssuerKeys) -> bool {
        self.text == other.text
    }
}

impl Eq for IssuerKeys {}
