//! A tenant's OpenID Connect issuers, and the roles that it binds to their subjects and groups.

use crate::token::IssuerKeys;
use crate::{AuthError, bounds, check_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Limits an issuer's name, because `<issuer>:<subject>` is stored as the owner of a lease.
const NAME_BYTES_MAX: usize = 63;
const SETTING_BYTES_MAX: usize = 512;
/// Enough for 64 RSA keys without certificates.
const KEYS_BYTES_MAX: usize = 32 << 10;

/// Role names by subject or by group.
pub type Bindings = BTreeMap<Arc<str>, BTreeSet<Arc<str>>>;

/// An OpenID Connect provider whose tokens a tenant accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    /// The exact `iss` of its tokens, and the base of its discovery document.
    pub url: Arc<str>,
    /// The value that `aud` must be or contain.
    pub audience: Arc<str>,
    /// The claim that names the caller.
    pub subject_claim: Arc<str>,
    /// The claim with one group or a list of them.
    pub groups_claim: Arc<str>,
    /// Roles by subject.
    pub subjects: Bindings,
    /// Roles by group.
    pub groups: Bindings,
    /// Its public keys. Without them, each member fetches the keys.
    pub keys: Option<IssuerKeys>,
    /// False only for an issuer that was last changed at format level 1. Its clients must select
    /// the tenant by its UID all the same, but the field decides the results of stored commands.
    pub requires_uid: bool,
}

impl Issuer {
    /// Validates the fields, as far as that needs neither the tenant's roles nor a member's
    /// settings.
    ///
    /// # Errors
    /// [`AuthError`] for the first invalid field.
    pub fn check(&self, name: &str) -> Result<(), AuthError> {
        let invalid = |reason| Err(AuthError::InvalidIssuer(reason));
        let in_alphabet = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(in_alphabet) {
            return invalid("its name must have 1 to 63 lower-case letters, digits and dashes");
        }
        let is_valid = |text: &&str| {
            (1..=SETTING_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control)
        };
        if !self.settings().iter().all(is_valid) {
            return invalid("URL, audience and claims must have 1 to 512 printable bytes");
        }
        if self.keys_text().len() > KEYS_BYTES_MAX {
            return invalid("its keys must have at most 32 KiB");
        }
        if self.subjects.len() + self.groups.len() > bounds::BINDINGS_PER_ISSUER {
            return Err(AuthError::TooMany("subjects and groups of an issuer"));
        }
        self.bindings()
            .try_for_each(|(name, _)| match name.is_empty() {
                true => invalid("the name of a subject or group is empty"),
                false => check_name(name),
            })
    }

    /// The text of its keys; empty without any.
    pub fn keys_text(&self) -> &str {
        self.keys.as_ref().map_or("", IssuerKeys::text)
    }

    /// Whether both issuers accept the same tokens, and derive the same subjects and groups from
    /// them.
    pub fn verifies_like(&self, other: &Issuer) -> bool {
        self.settings() == other.settings() && self.keys == other.keys
    }

    /// The text settings, in the order in which they are stored.
    pub(crate) fn settings(&self) -> [&str; 4] {
        [
            &self.url,
            &self.audience,
            &self.subject_claim,
            &self.groups_claim,
        ]
    }

    /// Each subject and group with its roles.
    pub(crate) fn bindings(&self) -> impl Iterator<Item = (&Arc<str>, &BTreeSet<Arc<str>>)> {
        self.subjects.iter().chain(&self.groups)
    }
}
