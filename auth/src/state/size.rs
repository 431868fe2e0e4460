//! An estimate of the memory of users and roles. It decides about commands, so other numbers here
//! need a new format level.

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
/// Comparing this many bytes of keys takes as long as merging a short permission.
const MERGED_KEY_BYTES: usize = 4_096;

pub(super) const TOO_LARGE: AuthError = AuthError::TooMany("bytes of users, roles and permissions");

pub(super) fn of_user(user: &User) -> u64 {
    of_holder(&user.roles, &user.held)
}

fn of_holder(roles: &BTreeSet<Arc<str>>, held: &[Arc<Role>]) -> u64 {
    let names = roles.iter().map(|name| HELD_ROLE_BYTES + name.len());
    let merged: usize = match held {
        [_] => 0,
        roles => roles
            .iter()
            .map(|role| role.permissions().len() + role.key_bytes / MERGED_KEY_BYTES)
            .sum(),
    };
    (RECORD_BYTES + names.sum::<usize>() + merged * MERGED_BYTES) as u64
}

pub(super) fn of_role(role: &Role) -> u64 {
    // The end of the range of a single key is a copy of it.
    (RECORD_BYTES + role.permissions().len() * PERMISSION_BYTES + 2 * role.key_bytes) as u64
}

impl AuthState {
    /// An estimate of the memory of all users and roles, which is equal on all members. The time of
    /// a change is at most proportional to it.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes + self.issuer_bytes
    }

    /// Must follow each change of issuers or roles. A binding counts like a user with its roles, which
    /// limits the time of [`AuthState::grantees`].
    pub(super) fn measure_issuers(&mut self) {
        let bindings = self.issuers().flat_map(|(_, issuer)| issuer.bindings());
        let sizes = bindings.map(|(_, roles)| of_holder(roles, &self.held(roles)));
        self.issuer_bytes = sizes.sum();
    }

    /// Refuses a change that adds to a state of [`bounds::STATE_BYTES`]. One change adds at most a
    /// tenth of that.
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
