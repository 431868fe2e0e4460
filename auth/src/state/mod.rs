//! One tenant's users and roles.

mod apply;
mod batch;
mod import;
mod issuers;
mod limits;
mod record;
mod replace;
mod revocations;
mod size;

pub use import::{ImportError, ImportedUser};
pub use issuers::BindingError;
pub use record::RecordError;

use crate::role::Role;
use crate::{
    Issuer, OidcCaller, PLATFORM_ADMIN, Revocation, RevocationId, TokenEpochs, User, UserId,
    is_built_in,
};
use rpds::RedBlackTreeMapSync as PersistentMap;
use std::sync::Arc;

/// One tenant's users and roles, and whether authentication is enabled. Two states that applied the
/// same changes are equal.
///
/// Cloning is cheap, because the maps are persistent. So requests can keep reading the old state
/// while a change is applied to a clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    enabled: bool,
    revision: u64,
    /// The auth revision at which authentication was last disabled; 0 if never. Older tokens are
    /// invalid.
    tokens_valid_since: u64,
    users: PersistentMap<Arc<str>, Arc<User>>,
    /// The same users by ID.
    by_id: PersistentMap<UserId, Arc<User>>,
    roles: PersistentMap<Arc<str>, Arc<Role>>,
    /// The issuers by name, each with its epoch (see [`crate::OidcCaller::epoch`]).
    issuers: PersistentMap<Arc<str>, (u64, Arc<Issuer>)>,
    revocations: PersistentMap<RevocationId, Revocation>,
    /// The estimated memory of users and roles.
    size_bytes: u64,
    /// The estimated memory of the issuers.
    issuer_bytes: u64,
    records_writers: bool,
    /// See [`AuthState::of_platform`]. A property of the tenant, not part of the stored state.
    pub(crate) administers_platform: bool,
}

impl Default for AuthState {
    fn default() -> AuthState {
        AuthState::new()
    }
}

impl AuthState {
    /// An empty state with authentication disabled, at auth revision 1.
    pub fn new() -> AuthState {
        AuthState {
            enabled: false,
            revision: 1,
            tokens_valid_since: 0,
            users: PersistentMap::new_sync(),
            by_id: PersistentMap::new_sync(),
            roles: PersistentMap::new_sync(),
            issuers: PersistentMap::new_sync(),
            revocations: PersistentMap::new_sync(),
            size_bytes: 0,
            issuer_bytes: 0,
            records_writers: false,
            administers_platform: false,
        }
    }

    /// Marks the tenant as the one that administers the platform. Its administrators may also
    /// change members, move the leader and rotate token keys.
    #[must_use]
    pub fn of_platform(mut self) -> AuthState {
        self.administers_platform = true;
        self
    }

    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether [`AuthChange::RecordWriters`](crate::AuthChange::RecordWriters) was applied.
    pub fn records_writers(&self) -> bool {
        self.records_writers
    }

    /// The auth revision: 1 plus the number of changes, counted as in etcd.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The user with this name.
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// The user with this ID, unless it was deleted.
    pub fn user_by_id(&self, id: UserId) -> Option<&Arc<User>> {
        self.by_id.get(&id)
    }

    /// Whether the owner of a lease ([`Caller::owner`](crate::Caller::owner)) exists and is not
    /// revoked. True for owners that this state does not define, such as the external issuer's.
    pub fn has_owner(&self, owner: &[u8]) -> bool {
        match UserId::of_owner(owner) {
            Some(id) => self.by_id.contains_key(&id),
            None => OidcCaller::name_of_owner(owner).is_none_or(|name| {
                let (issuer, subject) = name.split_once(':').unwrap_or_default();
                self.issuers
                    .get(issuer)
                    .is_some_and(|(_, issuer)| !self.is_subject_revoked(&issuer.url, subject))
            }),
        }
    }

    /// The epochs for a token that is issued to this user now. Disabling authentication invalidates
    /// all tokens, as in etcd, so epochs are never lower than that revision.
    pub fn epochs(&self, user: &User) -> TokenEpochs {
        TokenEpochs {
            epoch: user.epoch.max(self.tokens_valid_since),
            credential: user.credential.max(self.tokens_valid_since),
        }
    }

    /// All users, ordered by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.users.values()
    }

    /// The role with this name. A user can have `root` even if that role has no record.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(|role| &**role)
    }

    /// All roles with a record, ordered by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = (&str, &Role)> {
        self.roles.iter().map(|(name, role)| (&**name, &**role))
    }

    /// Whether this tenant has a built-in role of this name.
    pub fn has_built_in(&self, role: &str) -> bool {
        is_built_in(role) && (role != PLATFORM_ADMIN || self.administers_platform)
    }

    /// A role, with its name borrowed from this state.
    pub(crate) fn role_entry(&self, name: &str) -> Option<(&str, &Role)> {
        let (name, role) = self.roles.get_key_value(name)?;
        Some((name, role))
    }
}
