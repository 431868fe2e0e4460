//! Builds a state from the users and roles of an etcd.

use super::AuthState;
use crate::bounds;
use crate::role::Role;
use crate::{AuthError, PasswordHash, Permission, ROOT, User, UserId, UserLimits};
use crate::{check_name, is_built_in};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// A user of an etcd.
#[derive(Debug)]
pub struct ImportedUser {
    /// The name.
    pub name: String,
    /// `None` if the user cannot log in with a password.
    pub password: Option<PasswordHash>,
    /// Roles that do not exist are left out: they grant nothing in etcd.
    pub roles: Vec<String>,
}

/// Why the users and roles of an etcd cannot be imported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {name:?}: {source}")]
pub struct ImportError {
    kind: &'static str,
    name: String,
    source: AuthError,
}

impl AuthState {
    /// Creates a state with these roles and users, whose names must be distinct. Its auth revision
    /// is at least `revision`. It can be higher, because each role and user takes one revision.
    ///
    /// # Errors
    /// [`ImportError`] for the first one that is invalid or exceeds a limit.
    pub fn import(
        is_enabled: bool,
        revision: u64,
        roles: Vec<(String, Vec<Permission>)>,
        users: Vec<ImportedUser>,
    ) -> Result<AuthState, ImportError> {
        let import_error = |kind, name: &str, source| ImportError {
            kind,
            // Truncate the name for the message: in etcd, it can have 32 KiB.
            name: name.chars().take(bounds::NAME_BYTES).collect(),
            source,
        };
        let mut state = AuthState::new();
        for (name, permissions) in roles {
            let added = state.import_role(&name, permissions);
            added.map_err(|error| import_error("role", &name, error))?;
        }
        for user in users {
            let added = state.import_user(&user);
            added.map_err(|error| import_error("user", &user.name, error))?;
        }
        match state.user(ROOT) {
            None if is_enabled => return Err(import_error("user", ROOT, AuthError::NoRootUser)),
            Some(root) if is_enabled && !root.is_root() => {
                return Err(import_error("user", ROOT, AuthError::RootWithoutRootRole));
            }
            _ => state.enabled = is_enabled,
        }
        state.revision = state.revision.max(revision);
        Ok(state)
    }

    fn import_role(&mut self, name: &str, permissions: Vec<Permission>) -> Result<(), AuthError> {
        check_name(name)?;
        if self.roles.size() == bounds::ROLES {
            return Err(AuthError::TooMany("roles"));
        }
        let role = Role::of(permissions)?;
        self.size_bytes += super::size::of_role(&role);
        self.roles.insert_mut(name.into(), Arc::new(role));
        self.revision += 1;
        Ok(())
    }

    fn import_user(&mut self, user: &ImportedUser) -> Result<(), AuthError> {
        check_name(&user.name)?;
        if self.users.size() == bounds::USERS {
            return Err(AuthError::TooMany("users"));
        }
        let roles = user.roles.iter().map(String::as_str);
        let exists = |role: &&str| is_built_in(role) || self.roles.contains_key(*role);
        let roles: BTreeSet<Arc<str>> = roles.filter(exists).map(Arc::from).collect();
        if roles.len() > bounds::ROLES_PER_USER {
            return Err(AuthError::TooMany("roles of a user"));
        }
        self.revision += 1;
        self.put_user(User {
            id: UserId(self.revision),
            name: user.name.as_str().into(),
            password: user.password.clone(),
            role_records: self.lookup_roles(&roles),
            roles: Arc::new(roles),
            epoch: self.revision,
            credential: self.revision,
            limits: UserLimits::default(),
            effective_limits: UserLimits::default(),
            grants: OnceLock::new(),
        });
        Ok(())
    }
}
