//! Roles, users and issuers as an administrator declares them, without passwords and epochs.
//!
//! Declarative access management (`AccessApply`) compares the desired [`AccessSpec`] with the
//! current one, and replicates the difference as one [`AccessChanges`].

use crate::{Issuer, Role, User, UserLimits};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What is declared of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserSpec {
    /// Names of its roles.
    pub roles: Arc<BTreeSet<Arc<str>>>,
    /// Its own limits.
    pub limits: UserLimits,
}

impl From<&User> for UserSpec {
    fn from(user: &User) -> UserSpec {
        UserSpec {
            roles: Arc::clone(&user.roles),
            limits: user.limits,
        }
    }
}

/// Some or all of a tenant's roles, users and issuers, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessSpec {
    /// The roles, except built-in ones.
    pub roles: BTreeMap<Arc<str>, Arc<Role>>,
    /// The users.
    pub users: BTreeMap<Arc<str>, UserSpec>,
    /// The issuers.
    pub issuers: BTreeMap<Arc<str>, Arc<Issuer>>,
}

/// New values by name; `None` deletes.
type Changes<T> = BTreeMap<Arc<str>, Option<T>>;

/// Changes that are applied together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessChanges {
    /// The auth revision for which the changes were computed. At any other, they are refused.
    pub revision: u64,
    /// New roles by name; `None` deletes one.
    pub roles: Changes<Arc<Role>>,
    /// New or changed users by name; `None` deletes one. Existing users keep their passwords.
    pub users: Changes<UserSpec>,
    /// New or changed issuers by name; `None` deletes one.
    pub issuers: Changes<Arc<Issuer>>,
}

impl AccessChanges {
    /// The number of changes, by which they advance the auth revision.
    pub fn count(&self) -> usize {
        self.roles.len() + self.users.len() + self.issuers.len()
    }
}

impl AccessSpec {
    /// Computes the changes that turn this spec, taken at auth revision `revision`, into `desired`.
    /// With `prune`, they also delete the entries that `desired` lacks.
    pub fn changes_to(&self, desired: &AccessSpec, prune: bool, revision: u64) -> AccessChanges {
        AccessChanges {
            revision,
            roles: difference(&self.roles, &desired.roles, prune),
            users: difference(&self.users, &desired.users, prune),
            issuers: difference(&self.issuers, &desired.issuers, prune),
        }
    }

    /// Only the entries that `changes` names.
    #[must_use]
    pub fn only(mut self, changes: &AccessChanges) -> AccessSpec {
        self.roles
            .retain(|name, _| changes.roles.contains_key(name));
        self.users
            .retain(|name, _| changes.users.contains_key(name));
        self.issuers
            .retain(|name, _| changes.issuers.contains_key(name));
        self
    }
}

fn difference<T: Clone + PartialEq>(
    current: &BTreeMap<Arc<str>, T>,
    desired: &BTreeMap<Arc<str>, T>,
    prune: bool,
) -> Changes<T> {
    let put = desired
        .iter()
        .filter(|(name, value)| current.get(*name) != Some(value));
    let deleted = current
        .keys()
        .filter(|name| prune && !desired.contains_key(*name));
    put.map(|(name, value)| (name.clone(), Some(value.clone())))
        .chain(deleted.map(|name| (name.clone(), None)))
        .collect()
}
