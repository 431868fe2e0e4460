//! Replicated changes of users and roles, and the result of applying them.

use crate::{
    AccessChanges, KeyRange, LimitChanges, PLATFORM_ADMIN, PasswordHash, Permission,
    RequiredAccess, RequiredRole, Revocation, RevocationId, User, UserId, Verb,
};
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

/// A replicated change. Rules and errors are etcd's (docs/internals/etcd-behaviour.md §3.13).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// Enable authentication.
    Enable,
    /// Disable authentication: every caller may do everything.
    Disable,
    /// Create a user.
    UserAdd {
        /// Name of the user.
        name: String,
        /// Hash of the password; `None` if the user cannot log in with one.
        password: Option<PasswordHash>,
    },
    /// Remove a user.
    UserDelete {
        /// Name of the user.
        name: String,
    },
    /// Replace or remove a user's password.
    UserChangePassword {
        /// The user.
        name: String,
        /// Hash of the new password.
        password: Option<PasswordHash>,
    },
    /// Grant a role to a user.
    UserGrantRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Revoke a role from a user.
    UserRevokeRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Create a role.
    RoleAdd {
        /// Name of the role.
        name: String,
    },
    /// Delete a role, and revoke it from all users.
    RoleDelete {
        /// Name of the role.
        name: String,
    },
    /// Grant a permission to a role.
    RoleGrantPermission {
        /// The role.
        role: String,
        /// `None` if the request had none, which etcd reports with a specific error.
        permission: Option<Permission>,
    },
    /// Revoke a permission from a role.
    RoleRevokePermission {
        /// The role.
        role: String,
        /// Exactly the key range of the permission.
        keys: KeyRange,
    },
    /// Change the limits of a user. Its tokens stay valid.
    UserSetLimits {
        /// Name of the user.
        name: String,
        /// The new values.
        changes: LimitChanges,
    },
    /// Change the limits of a role. They apply to each of its holders separately.
    RoleSetLimits {
        /// Name of the role.
        name: String,
        /// The new values.
        changes: LimitChanges,
    },
    /// Replace or delete several roles, users and issuers.
    Batch(Arc<AccessChanges>),
    /// Add entries with valid targets to the list of revocations, all or none.
    Revoke(Arc<[Revocation]>),
    /// Remove entries from that list.
    Unrevoke(Arc<[RevocationId]>),
    /// From now on, each stored revision of a key records the user who wrote it, for user quotas.
    /// That takes space, so a member proposes this only when a user with a quota first writes. It
    /// cannot be undone.
    RecordWriters,
    /// Replace a hash after a successful login, for example an imported bcrypt hash. Has no effect
    /// if the password changed since, and does not count as a change of the user.
    UpgradePassword {
        /// ID of the user.
        user: UserId,
        /// [`User::credential`] of the verified password.
        credential: u64,
        /// The new hash.
        password: PasswordHash,
    },
}

impl RequiredAccess for AuthChange {
    fn required_role(&self) -> RequiredRole<'_> {
        match self {
            AuthChange::UserChangePassword { name, .. } => RequiredRole::AdminOrUser(name),
            AuthChange::UserGrantRole { role, .. } | AuthChange::UserRevokeRole { role, .. }
                if role == PLATFORM_ADMIN =>
            {
                RequiredRole::PlatformAdmin
            }
            AuthChange::Enable
            | AuthChange::Disable
            | AuthChange::UserAdd { .. }
            | AuthChange::UserDelete { .. }
            | AuthChange::UserGrantRole { .. }
            | AuthChange::UserRevokeRole { .. }
            | AuthChange::RoleAdd { .. }
            | AuthChange::RoleDelete { .. }
            | AuthChange::RoleGrantPermission { .. }
            | AuthChange::RoleRevokePermission { .. }
            | AuthChange::UserSetLimits { .. }
            | AuthChange::RoleSetLimits { .. }
            | AuthChange::Batch(_)
            | AuthChange::Revoke(_)
            | AuthChange::Unrevoke(_)
            | AuthChange::RecordWriters
            | AuthChange::UpgradePassword { .. } => RequiredRole::Admin,
        }
    }

    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// Effects of an applied change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Callers whose permissions may have changed.
    pub affected: Affected,
    /// Records to write to the store.
    pub records: Vec<RecordChange>,
}

impl Applied {
    pub(crate) fn nothing() -> Applied {
        Applied {
            affected: Affected::Nobody,
            records: Vec::new(),
        }
    }
}

/// Callers whose streams must be authorized again after a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Affected {
    /// No permissions changed.
    Nobody,
    /// Only these callers.
    Some {
        /// The affected users in their new state, ordered by name; `None` if deleted.
        users: Vec<(UserId, Option<Arc<User>>)>,
        /// External callers with any of these roles.
        roles: Vec<Arc<str>>,
    },
    /// External callers with the name of this new user: its own roles apply from now on.
    ExternalCallersNamed(Arc<str>),
    /// Authentication was enabled or disabled, or a batch or a revocation was applied.
    Everyone,
}

/// A write to the store. The first byte of the key is the type of the record: `s` settings, `u`
/// user, `r` role, `i` issuer, `v` revocation, `w` writers.
#[derive(Clone, PartialEq, Eq)]
pub enum RecordChange {
    /// Write this key and value.
    Put(Bytes, Bytes),
    /// Delete this key.
    Drop(Bytes),
}

impl fmt::Debug for RecordChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Omit the value: a user's record contains the password hash.
            RecordChange::Put(key, _) => f.debug_tuple("Put").field(key).finish_non_exhaustive(),
            RecordChange::Drop(key) => f.debug_tuple("Drop").field(key).finish(),
        }
    }
}
