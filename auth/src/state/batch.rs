//! Applies many changes at once, in one pass over the users.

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

    /// Works on a copy, so that an error leaves the state unchanged.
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
            next.advance();
            records.push(next.set_issuer(name, issuer.as_ref()));
        }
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
        next.measure_issuers();
        self.check_successor(&next)?;
        *self = next;
        Ok(self.applied(Affected::Everyone, records))
    }

    pub(super) fn check_successor(&self, next: &AuthState) -> Result<(), AuthError> {
        let has_root = |state: &AuthState| state.user(ROOT).is_some_and(|user| user.is_root());
        if has_root(self) && !has_root(next) {
            Err(AuthError::LocksOut)
        } else if next.users().any(|user| next.is_of_issuer(&user.name)) {
            Err(AuthError::NameOfIssuer)
        } else if next.users.size() > bounds::USERS {
            Err(AuthError::TooMany("users"))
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
        self.advance();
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
        let revision = self.advance();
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
        if user.roles != old.roles {
            user.epoch = revision;
        }
        Ok(record::put_user(&self.put_user(user)))
    }
}
