//! Roles, users and issuers as an administrator declares them, without passwords and epochs.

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
    /// Without built-in ones.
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
    /// The only auth revision to which they apply.
    pub revision: u64,
    /// New roles by name; `None` deletes one.
    pub roles: Changes<Arc<Role>>,
    /// The same for users. They keep their passwords.
    pub users: Changes<UserSpec>,
    /// The same for issuers.
    pub issuers: Changes<Arc<Issuer>>,
}

impl AccessChanges {
    /// The number of changes, by which they advance the auth revision.
    pub fn count(&self) -> usize {
        self.roles.len() + self.users.len() + self.issuers.len()
    }
}

impl AccessSpec {
    /// The changes from this spec, which is that of `revision`, to `wanted`. With `prune`, they
    /// delete what `wanted` lacks.
    pub fn changes_to(&self, wanted: &AccessSpec, prune: bool, revision: u64) -> AccessChanges {
        AccessChanges {
            revision,
            roles: difference(&self.roles, &wanted.roles, prune),
            users: difference(&self.users, &wanted.users, prune),
            issuers: difference(&self.issuers, &wanted.issuers, prune),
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
    present: &BTreeMap<Arc<str>, T>,
    wanted: &BTreeMap<Arc<str>, T>,
    prune: bool,
) -> Changes<T> {
    let put = wanted
        .iter()
        .filter(|(name, value)| present.get(*name) != Some(value));
    let deleted = present
        .keys()
        .filter(|name| prune && !wanted.contains_key(*name));
    put.map(|(name, value)| (name.clone(), Some(value.clone())))
        .chain(deleted.map(|name| (name.clone(), None)))
        .collect()
}
