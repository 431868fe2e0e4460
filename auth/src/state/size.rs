//! Estimates the memory of a tenant's users, roles and issuers, to enforce `bounds::STATE_BYTES`.
//!
//! The estimate decides whether a replicated command is refused, so all members must compute the
//! same value. Changing a constant here therefore needs a new format level.

use super::AuthState;
use crate::{AuthChange, AuthError, Role, User, bounds};
use std::{collections::BTreeSet, sync::Arc};

/// A user or role with its name and its entries in the maps.
const RECORD_BYTES: usize = 512;
/// A role of a user, without its name.
pub(super) const HELD_ROLE_BYTES: usize = 64;
/// A permission of a role, without its keys.
const PERMISSION_BYTES: usize = 400;
/// A permission in the merged ranges of a user with several roles.
const MERGED_BYTES: usize = 128;
/// Long keys make merging slower, so this many bytes of keys count as one more merged permission.
const MERGED_KEY_BYTES: usize = 4_096;

pub(super) const TOO_LARGE: AuthError = AuthError::TooMany("bytes of users, roles and permissions");

pub(super) fn of_user(user: &User) -> u64 {
    of_holder(&user.roles, &user.role_records)
}

/// The size of a user or binding with these roles. A single role's ranges are shared, but several
/// roles need a merged copy.
fn of_holder(roles: &BTreeSet<Arc<str>>, role_records: &[Arc<Role>]) -> u64 {
    let names = roles.iter().map(|name| HELD_ROLE_BYTES + name.len());
    let merged: usize = match role_records {
        [_] => 0,
        roles => roles
            .iter()
            .map(|role| role.permissions().len() + role.key_bytes / MERGED_KEY_BYTES)
            .sum(),
    };
    (RECORD_BYTES + names.sum::<usize>() + merged * MERGED_BYTES) as u64
}

pub(super) fn of_role(role: &Role) -> u64 {
    // Keys count twice, because a single key `k` is also stored as the range end `k\0`.
    (RECORD_BYTES + role.permissions().len() * PERMISSION_BYTES + 2 * role.key_bytes) as u64
}

impl AuthState {
    /// An estimate of the memory of all users and roles, which is equal on all members. The time of
    /// a change is at most proportional to it.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes + self.issuer_bytes
    }

    /// Recomputes the size of the issuers; call this after each change of issuers or roles. A
    /// binding counts like a user with the same roles, which limits the time of
    /// [`AuthState::grantees`].
    pub(super) fn update_issuer_bytes(&mut self) {
        let bindings = self.issuers().flat_map(|(_, issuer)| issuer.bindings());
        let sizes = bindings.map(|(_, roles)| of_holder(roles, &self.lookup_roles(roles)));
        // Keys count twice, because they are kept both as text and parsed.
        let keys = self
            .issuers()
            .map(|(_, issuer)| 2 * issuer.keys_text().len() as u64);
        self.issuer_bytes = sizes.chain(keys).sum();
    }

    /// Refuses a change that would grow a state which has reached [`bounds::STATE_BYTES`]. One
    /// change adds at most a tenth of that limit.
    ///
    /// # Errors
    /// [`AuthError::TooMany`]
    pub fn check_size(&self, change: &AuthChange) -> Result<(), AuthError> {
        match change {
            AuthChange::UserAdd { .. }
            | AuthChange::UserGrantRole { .. }
            | AuthChange::RoleAdd { .. }
            | AuthChange::RoleGrantPermission { .. }
                if self.size_bytes() >= bounds::STATE_BYTES =>
            {
                Err(TOO_LARGE)
            }
            _ => Ok(()),
        }
    }
}
