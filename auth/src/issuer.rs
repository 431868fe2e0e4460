//! A tenant's OpenID Connect issuers, and the roles that it binds to their subjects and groups.

use crate::{AuthError, bounds, check_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// With a subject, the name must fit into the owner of a lease.
const NAME_BYTES_MAX: usize = 63;
const SETTING_BYTES_MAX: usize = 512;

/// Role names by subject or by group.
pub type Bindings = BTreeMap<Arc<str>, BTreeSet<Arc<str>>>;

/// An OpenID Connect provider whose tokens a tenant accepts. Its keys are not replicated.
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
}

impl Issuer {
    /// Checks all that does not depend on the tenant's roles or on a member's settings.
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
        if self.subjects.len() + self.groups.len() > bounds::BINDINGS_PER_ISSUER {
            return Err(AuthError::TooMany("subjects and groups of an issuer"));
        }
        self.bindings()
            .try_for_each(|(name, _)| match name.is_empty() {
                true => invalid("the name of a subject or group is empty"),
                false => check_name(name),
            })
    }

    /// What decides whether a token is valid, and whom it names.
    pub(crate) fn settings(&self) -> [&str; 4] {
        [
            &self.url,
            &self.audience,
            &self.subject_claim,
            &self.groups_claim,
        ]
    }

    pub(crate) fn bindings(&self) -> impl Iterator<Item = (&Arc<str>, &BTreeSet<Arc<str>>)> {
        self.subjects.iter().chain(&self.groups)
    }
}
