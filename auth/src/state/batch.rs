//! Applies a batch of changes to roles, users and issuers atomically, in one pass over the users.

use super::{AuthState, record, size};
use crate::{
    AccessChanges, AccessSpec, Affected, Applied, AuthError, ROOT, RecordChange, Role, UserSpec,
    bounds, check_name, is_built_in,
};
use std::collections::BTreeSet;
use std::sync::Arc;

impl AuthState {
    /// All roles, users and issuers.
    pub fn spec(&self) -> AccessSpec {
        let roles = self.roles.iter().filter(|(name, _)| !is_built_in(name));
        AccessSpec {
            roles: roles
                .map(|(name, role)| (name.clone(), role.clone()))
                .collect(),
            users: self
                .users()
                .map(|user| (user.name.clone(), UserSpec::from(&**user)))
                .collect(),
            issuers: self
                .issuers()
                .map(|(name, issuer)| (name.clone(), issuer.clone()))
                .collect(),
        }
    }

    /// Applies all changes or none. Works on a copy, so that an error leaves the state unchanged.
    pub(super) fn apply_batch(&mut self, changes: &AccessChanges) -> Result<Applied, AuthError> {
        if changes.revision != self.revision {
            return Err(AuthError::StaleRevision {
                expected: changes.revision,
                found: self.revision,
            });
        }
        let (mut next, mut records) = (self.clone(), Vec::new());
        for (name, role) in &changes.roles {
            records.push(next.set_role(name, role.as_ref())?);
        }
        for (name, user) in &changes.users {
            records.push(next.set_user(name, user.as_ref())?);
        }
        for (name, issuer) in &changes.issuers {
            next.bump_revision();
            records.push(next.set_issuer(name, issuer.as_ref()));
        }
        // Users outside the batch get the new records of their changed roles. If the batch deletes
        // a role that such a user still has, it is refused.
        for user in self
            .users()
            .filter(|user| !changes.users.contains_key(&user.name))
        {
            if user
                .roles
                .iter()
                .any(|role| changes.roles.contains_key(role))
            {
                next.check_roles(&user.roles)?;
                next.put_user(next.with_roles(user, Arc::clone(&user.roles)));
            }
        }
        next.check_issuers()?;
        next.update_issuer_bytes();
        self.validate_next_state(&next)?;
        *self = next;
        Ok(self.finish_change(Affected::Everyone, records))
    }

    /// Checks that `next` may replace this state: `root` keeps its role, no user is named like an
    /// issuer's subject, and the limits hold.
    pub(super) fn validate_next_state(&self, next: &AuthState) -> Result<(), AuthError> {
        let has_root = |state: &AuthState| state.user(ROOT).is_some_and(|user| user.is_root());
        if has_root(self) && !has_root(next) {
            Err(AuthError::LocksOut)
        } else if next.users().any(|user| next.has_issuer_prefix(&user.name)) {
            Err(AuthError::NameOfIssuer)
        } else if next.users.size() > bounds::USERS {
            Err(AuthError::TooMany("users"))
        } else if !self.can_revoke_new_user()
            && next.users().any(|user| self.user(&user.name).is_none())
        {
            Err(AuthError::TooManyRevocations)
        } else if next.roles.size() > bounds::ROLES {
            Err(AuthError::TooMany("roles"))
        } else if next.size_bytes() > bounds::STATE_BYTES.max(self.size_bytes()) {
            Err(size::TOO_LARGE)
        } else {
            Ok(())
        }
    }

    /// Checks the roles of a user or binding.
    pub(super) fn check_roles(&self, roles: &BTreeSet<Arc<str>>) -> Result<(), AuthError> {
        if roles.len() > bounds::ROLES_PER_USER {
            return Err(AuthError::TooMany("roles of a user"));
        }
        let exists = |role: &Arc<str>| is_built_in(role) || self.roles.contains_key(role);
        roles
            .iter()
            .all(exists)
            .then_some(())
            .ok_or(AuthError::RoleNotFound)
    }

    fn set_role(
        &mut self,
        name: &Arc<str>,
        role: Option<&Arc<Role>>,
    ) -> Result<RecordChange, AuthError> {
        check_name(name)?;
        if name.is_empty() {
            return Err(AuthError::RoleNameEmpty);
        } else if is_built_in(name) {
            return Err(AuthError::BuiltInRole);
        }
        self.bump_revision();
        self.size_bytes -= self.role(name).map_or(0, size::of_role);
        let Some(role) = role else {
            self.roles.remove_mut(name);
            return Ok(record::drop_role(name));
        };
        self.size_bytes += size::of_role(role);
        self.roles.insert_mut(Arc::clone(name), Arc::clone(role));
        Ok(record::put_role(name, role))
    }

    fn set_user(&mut self, name: &str, spec: Option<&UserSpec>) -> Result<RecordChange, AuthError> {
        check_name(name)?;
        if name.is_empty() {
            return Err(AuthError::UserNameEmpty);
        }
        let revision = self.bump_revision();
        let Some(spec) = spec else {
            self.remove_user(name)?;
            return Ok(record::drop_user(name));
        };
        self.check_roles(&spec.roles)?;
        let old = self
            .user(name)
            .cloned()
            .unwrap_or_else(|| Arc::new(self.new_user(name, None)));
        let mut user = self.with_roles(&old, Arc::clone(&spec.roles));
        user.limits = spec.limits;
        // A change of roles invalidates the user's tokens. A change of limits does not.
        if user.roles != old.roles {
            user.epoch = revision;
        }
        Ok(record::put_user(&self.put_user(user)))
    }
}
