//! Applies changes by etcd's rules. Each function validates first and then modifies, so that an
//! error leaves the state unchanged.

use super::AuthState;
use super::{record, size};
use crate::bounds;
use crate::role::Role;
use crate::{
    Affected, Applied, AuthChange, AuthError, Duty, KeyRange, LimitChanges, PasswordHash,
    Permission, ROOT, RecordChange, User, UserId, UserLimits,
};
use crate::{check_name, is_built_in};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

type ApplyResult = Result<Applied, AuthError>;

impl AuthState {
    /// Applies a change. The same changes in the same order give the same state on every member.
    ///
    /// # Errors
    /// [`AuthError`] if a rule refuses the change. The state is then unchanged.
    pub fn apply(&mut self, change: &AuthChange) -> ApplyResult {
        match change {
            AuthChange::Enable => self.enable(),
            AuthChange::Disable => Ok(self.disable()),
            AuthChange::UserAdd { name, password } => self.user_add(name, password),
            AuthChange::UserDelete { name } => self.user_delete(name),
            AuthChange::UserChangePassword { name, password } => {
                self.user_change_password(name, password)
            }
            AuthChange::UserGrantRole { user, role } => self.user_grant_role(user, role),
            AuthChange::UserRevokeRole { user, role } => self.user_revoke_role(user, role),
            AuthChange::RoleAdd { name } => self.role_add(name),
            AuthChange::RoleDelete { name } => self.role_delete(name),
            AuthChange::RoleGrantPermission { role, permission } => {
                self.role_grant(role, permission.as_ref())
            }
            AuthChange::RoleRevokePermission { role, keys } => self.role_revoke(role, keys),
            AuthChange::UserSetLimits { name, changes } => self.user_set_limits(name, changes),
            AuthChange::RoleSetLimits { name, changes } => self.role_set_limits(name, changes),
            AuthChange::Batch(changes) => self.apply_batch(changes),
            AuthChange::Revoke(all) => self.revoke(all),
            AuthChange::Unrevoke(ids) => Ok(self.unrevoke(ids)),
            AuthChange::RecordWriters => {
                self.records_writers = true;
                let (key, value) = record::writers();
                Ok(self.finish_change(Affected::Nobody, vec![RecordChange::Put(key, value)]))
            }
            AuthChange::UpgradePassword {
                user,
                credential,
                password,
            } => Ok(self.upgrade_password(*user, *credential, password)),
        }
    }

    fn enable(&mut self) -> ApplyResult {
        if self.enabled {
            return Ok(Applied::nothing());
        }
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        if !root.is_root() {
            return Err(AuthError::RootWithoutRootRole);
        }
        self.enabled = true;
        Ok(self.finish_change(Affected::Everyone, Vec::new()))
    }

    fn disable(&mut self) -> Applied {
        if !self.enabled {
            return Applied::nothing();
        }
        self.enabled = false;
        self.tokens_valid_since = self.bump_revision();
        self.finish_change(Affected::Everyone, Vec::new())
    }

    fn user_add(&mut self, name: &str, password: &Option<PasswordHash>) -> ApplyResult {
        if name.is_empty() {
            return Err(AuthError::UserNameEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserExists);
        }
        check_name(name)?;
        if self.has_issuer_prefix(name) {
            return Err(AuthError::NameOfIssuer);
        }
        if self.users.size() >= bounds::USERS {
            return Err(AuthError::TooMany("users"));
        }
        if !self.can_revoke_new_user() {
            return Err(AuthError::TooManyRevocations);
        }
        self.bump_revision();
        let user = self.put_user(self.new_user(name, password.clone()));
        let records = vec![record::put_user(&user)];
        // A caller of this name may already be connected with a token of the external issuer. From
        // now on, the new user's roles apply to that caller.
        let affected = match self.enabled {
            true => Affected::ExternalCallersNamed(Arc::clone(&user.name)),
            false => Affected::Nobody,
        };
        Ok(self.finish_change(affected, records))
    }

    /// A user without roles that is created at the present revision.
    pub(super) fn new_user(&self, name: &str, password: Option<PasswordHash>) -> User {
        User {
            id: UserId(self.revision),
            name: Arc::from(name),
            password,
            roles: Arc::default(),
            epoch: self.revision,
            credential: self.revision,
            limits: UserLimits::default(),
            effective_limits: UserLimits::default(),
            role_records: Arc::default(),
            grants: OnceLock::new(),
        }
    }

    fn user_delete(&mut self, name: &str) -> ApplyResult {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.remove_user(name)?;
        self.bump_revision();
        let records = vec![record::drop_user(name)];
        Ok(self.finish_change(affected_users(vec![(user.id, None)]), records))
    }

    pub(super) fn remove_user(&mut self, name: &str) -> Result<Arc<User>, AuthError> {
        let user = self.user(name).cloned().ok_or(AuthError::UserNotFound)?;
        self.users.remove_mut(name);
        self.by_id.remove_mut(&user.id);
        self.size_bytes -= size::of_user(&user);
        Ok(user)
    }

    fn user_change_password(&mut self, name: &str, password: &Option<PasswordHash>) -> ApplyResult {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let mut changed = User::clone(user);
        let revision = self.bump_revision();
        changed.password = password.clone();
        changed.epoch = revision;
        changed.credential = revision;
        Ok(self.store_changed_user(changed))
    }

    fn user_grant_role(&mut self, name: &str, role: &str) -> ApplyResult {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let role = match self.roles.get_key_value(role) {
            Some((role, _)) => Arc::clone(role),
            None if self.has_built_in(role) => Arc::from(role),
            None => return Err(AuthError::RoleNotFound),
        };
        if user.roles.contains(&role) {
            return Ok(Applied::nothing());
        }
        if user.roles.len() >= bounds::ROLES_PER_USER {
            return Err(AuthError::TooMany("roles of a user"));
        }
        let mut roles = BTreeSet::clone(&user.roles);
        roles.insert(role);
        let changed = self.with_roles(user, Arc::new(roles));
        self.bump_revision();
        Ok(self.store_user_with_new_epoch(changed))
    }

    fn user_revoke_role(&mut self, name: &str, role: &str) -> ApplyResult {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let mut roles = BTreeSet::clone(&user.roles);
        if !roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }
        let changed = self.with_roles(user, Arc::new(roles));
        self.bump_revision();
        Ok(self.store_user_with_new_epoch(changed))
    }

    fn role_add(&mut self, name: &str) -> ApplyResult {
        if name.is_empty() {
            return Err(AuthError::RoleNameEmpty);
        }
        if self.roles.contains_key(name) || Duty::of_role(name).is_some() {
            return Err(AuthError::RoleExists);
        }
        check_name(name)?;
        if self.roles.size() >= bounds::ROLES {
            return Err(AuthError::TooMany("roles"));
        }
        let role = Arc::new(Role::default());
        let records = vec![record::put_role(name, &role)];
        self.size_bytes += size::of_role(&role);
        self.roles.insert_mut(Arc::from(name), role);
        self.bump_revision();
        // No caller is affected, because the new role has no permissions yet.
        Ok(self.finish_change(Affected::Nobody, records))
    }

    fn role_delete(&mut self, name: &str) -> ApplyResult {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let (name, role) = self
            .roles
            .get_key_value(name)
            .map(|(name, role)| (Arc::clone(name), Arc::clone(role)))
            .ok_or(AuthError::RoleNotFound)?;
        self.roles.remove_mut(&name);
        let revision = self.bump_revision();
        self.size_bytes -= size::of_role(&role);
        let mut records = vec![record::drop_role(&name)];
        self.remove_role_from_bindings(&name, &mut records);
        // Revoke the role from its users. The new epoch invalidates their tokens.
        let mut users = Vec::new();
        for holder in self.users_with_role(&name) {
            let mut roles = BTreeSet::clone(&holder.roles);
            roles.remove(&name);
            let mut changed = self.with_roles(&holder, Arc::new(roles));
            changed.epoch = revision;
            let user = self.put_user(changed);
            records.push(record::put_user(&user));
            users.push((user.id, Some(user)));
        }
        let affected = Affected::Some {
            users,
            roles: vec![name],
        };
        Ok(self.finish_change(affected, records))
    }

    fn role_grant(&mut self, name: &str, permission: Option<&Permission>) -> ApplyResult {
        let permission = permission.ok_or(AuthError::PermissionNotGiven)?;
        permission.check()?;
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        let is_unchanged = role.kind_of(&permission.keys) == Some(permission.kind);
        let changed = role.with(permission)?;
        self.bump_revision();
        if is_unchanged {
            // etcd increments the revision here, although nothing changes.
            return Ok(self.finish_change(Affected::Nobody, Vec::new()));
        }
        Ok(self.store_changed_role(name, changed))
    }

    fn role_revoke(&mut self, name: &str, keys: &KeyRange) -> ApplyResult {
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        let changed = role.without(keys).ok_or(AuthError::PermissionNotGranted)?;
        self.bump_revision();
        Ok(self.store_changed_role(name, changed))
    }

    fn user_set_limits(&mut self, name: &str, changes: &LimitChanges) -> ApplyResult {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let mut changed = User::clone(user);
        changed.limits = user.limits.changed(changes)?;
        self.bump_revision();
        Ok(Applied {
            affected: Affected::Nobody,
            ..self.store_changed_user(changed)
        })
    }

    fn role_set_limits(&mut self, name: &str, changes: &LimitChanges) -> ApplyResult {
        if is_built_in(name) {
            return Err(AuthError::LimitOfBuiltInRole);
        }
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        let changed = Role::clone(role).with_limits(role.limits().changed(changes)?);
        self.bump_revision();
        Ok(Applied {
            affected: Affected::Nobody,
            ..self.store_changed_role(name, changed)
        })
    }

    fn upgrade_password(
        &mut self,
        id: UserId,
        credential: u64,
        password: &PasswordHash,
    ) -> Applied {
        let Some(user) = self.by_id.get(&id) else {
            return Applied::nothing();
        };
        // The password was changed or removed after the login, so the new hash is of an old one.
        if user.credential != credential || user.password.is_none() {
            return Applied::nothing();
        }
        let mut changed = User::clone(user);
        changed.password = Some(password.clone());
        let user = self.put_user(changed);
        Applied {
            affected: Affected::Nobody,
            records: vec![record::put_user(&user)],
        }
    }

    pub(super) fn bump_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    /// Creates the result of a change. The settings record, which has the revision, comes first.
    pub(super) fn finish_change(&self, affected: Affected, others: Vec<RecordChange>) -> Applied {
        let mut records = Vec::with_capacity(1 + others.len());
        records.push(record::put_settings(self));
        records.extend(others);
        Applied { affected, records }
    }

    /// Stores a user after a change that invalidates its older tokens.
    fn store_user_with_new_epoch(&mut self, mut user: User) -> Applied {
        user.epoch = self.revision;
        self.store_changed_user(user)
    }

    fn store_changed_user(&mut self, user: User) -> Applied {
        let user = self.put_user(user);
        let records = vec![record::put_user(&user)];
        self.finish_change(affected_users(vec![(user.id, Some(user))]), records)
    }

    /// Stores a role with changed permissions. They apply to its holders at once; their tokens stay
    /// valid.
    fn store_changed_role(&mut self, name: &str, role: Role) -> Applied {
        let records = vec![record::put_role(name, &role)];
        let name = match self.roles.get_key_value(name) {
            Some((name, _)) => Arc::clone(name),
            None => Arc::from(name),
        };
        self.size_bytes += size::of_role(&role);
        self.size_bytes -= self.role(&name).map_or(0, size::of_role);
        self.roles.insert_mut(Arc::clone(&name), Arc::new(role));
        self.update_issuer_bytes();
        if *name == *ROOT {
            // A user with this role may do everything anyway, and external callers cannot have it.
            return self.finish_change(Affected::Nobody, records);
        }
        // Each user holds references to its roles' records, which must be replaced too.
        let mut users = Vec::new();
        for holder in self.users_with_role(&name) {
            let changed = self.with_roles(&holder, Arc::clone(&holder.roles));
            let user = self.put_user(changed);
            users.push((user.id, Some(user)));
        }
        let affected = Affected::Some {
            users,
            roles: vec![name],
        };
        self.finish_change(affected, records)
    }

    fn users_with_role(&self, role: &str) -> Vec<Arc<User>> {
        let users_with_role = self.users.values().filter(|user| user.roles.contains(role));
        users_with_role.cloned().collect()
    }

    /// Returns the user with these roles in their current state. Its grants are computed again when
    /// needed.
    pub(super) fn with_roles(&self, user: &User, roles: Arc<BTreeSet<Arc<str>>>) -> User {
        User {
            role_records: self.lookup_roles(&roles),
            roles,
            grants: OnceLock::new(),
            name: Arc::clone(&user.name),
            password: user.password.clone(),
            ..*user
        }
    }

    /// Looks up roles by name. Built-in roles are omitted, because their rights are fixed in code.
    pub(super) fn lookup_roles(&self, roles: &BTreeSet<Arc<str>>) -> Arc<[Arc<Role>]> {
        roles
            .iter()
            .filter(|name| !is_built_in(name))
            .filter_map(|name| self.roles.get(name).cloned())
            .collect()
    }

    /// Inserts or replaces a user in memory, and updates its effective limits and the state's size.
    pub(super) fn put_user(&mut self, mut user: User) -> Arc<User> {
        user.effective_limits = user
            .limits
            .with_role_defaults(user.role_records.iter().map(Arc::as_ref));
        let user = Arc::new(user);
        self.size_bytes += size::of_user(&user);
        self.size_bytes -= self.by_id.get(&user.id).map_or(0, |old| size::of_user(old));
        self.by_id.insert_mut(user.id, Arc::clone(&user));
        self.users
            .insert_mut(Arc::clone(&user.name), Arc::clone(&user));
        user
    }
}

fn affected_users(users: Vec<(UserId, Option<Arc<User>>)>) -> Affected {
    Affected::Some {
        users,
        roles: Vec::new(),
    }
}
