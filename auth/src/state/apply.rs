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

type Outcome = Result<Applied, AuthError>;

impl AuthState {
    /// Applies a change. The same changes in the same order give the same state on every member.
    ///
    /// # Errors
    /// [`AuthError`] if a rule refuses the change. The state is then unchanged.
    pub fn apply(&mut self, change: &AuthChange) -> Outcome {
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
            AuthChange::RecordWriters => {
                self.records_writers = true;
                let (key, value) = record::writers();
                Ok(self.applied(Affected::Nobody, vec![RecordChange::Put(key, value)]))
            }
            AuthChange::UpgradePassword {
                user,
                credential,
                password,
            } => Ok(self.upgrade_password(*user, *credential, password)),
        }
    }

    fn enable(&mut self) -> Outcome {
        if self.enabled {
            return Ok(Applied::nothing());
        }
        let root = self.users.get(ROOT).ok_or(AuthError::NoRootUser)?;
        if !root.is_root() {
            return Err(AuthError::RootWithoutRootRole);
        }
        self.enabled = true;
        Ok(self.applied(Affected::Everyone, Vec::new()))
    }

    fn disable(&mut self) -> Applied {
        if !self.enabled {
            return Applied::nothing();
        }
        self.enabled = false;
        self.tokens_since = self.advance();
        self.applied(Affected::Everyone, Vec::new())
    }

    fn user_add(&mut self, name: &str, password: &Option<PasswordHash>) -> Outcome {
        if name.is_empty() {
            return Err(AuthError::UserNameEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserExists);
        }
        check_name(name)?;
        if self.is_of_issuer(name) {
            return Err(AuthError::NameOfIssuer);
        }
        if self.users.size() >= bounds::USERS {
            return Err(AuthError::TooMany("users"));
        }
        self.advance();
        let user = self.put_user(self.new_user(name, password.clone()));
        let records = vec![record::put_user(&user)];
        // Only an external issuer can have authenticated this user before.
        let affected = match self.enabled {
            true => Affected::NamedLike(Arc::clone(&user.name)),
            false => Affected::Nobody,
        };
        Ok(self.applied(affected, records))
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
            held: Arc::default(),
            grants: OnceLock::new(),
        }
    }

    fn user_delete(&mut self, name: &str) -> Outcome {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.remove_user(name)?;
        self.advance();
        let records = vec![record::drop_user(name)];
        Ok(self.applied(of_users(vec![(user.id, None)]), records))
    }

    pub(super) fn remove_user(&mut self, name: &str) -> Result<Arc<User>, AuthError> {
        let user = self.user(name).cloned().ok_or(AuthError::UserNotFound)?;
        self.users.remove_mut(name);
        self.by_id.remove_mut(&user.id);
        self.size_bytes -= size::of_user(&user);
        Ok(user)
    }

    fn user_change_password(&mut self, name: &str, password: &Option<PasswordHash>) -> Outcome {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let mut changed = User::clone(user);
        let revision = self.advance();
        changed.password = password.clone();
        changed.epoch = revision;
        changed.credential = revision;
        Ok(self.user_changed(changed))
    }

    fn user_grant_role(&mut self, name: &str, role: &str) -> Outcome {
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
        self.advance();
        Ok(self.user_changed_now(changed))
    }

    fn user_revoke_role(&mut self, name: &str, role: &str) -> Outcome {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let mut roles = BTreeSet::clone(&user.roles);
        if !roles.remove(role) {
            return Err(AuthError::RoleNotGranted);
        }
        let changed = self.with_roles(user, Arc::new(roles));
        self.advance();
        Ok(self.user_changed_now(changed))
    }

    fn role_add(&mut self, name: &str) -> Outcome {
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
        self.advance();
        // The new role has no permissions yet. Only built-in ones can be held without a record.
        Ok(self.applied(Affected::Nobody, records))
    }

    fn role_delete(&mut self, name: &str) -> Outcome {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidManagement);
        }
        let (name, role) = self
            .roles
            .get_key_value(name)
            .map(|(name, role)| (Arc::clone(name), Arc::clone(role)))
            .ok_or(AuthError::RoleNotFound)?;
        self.roles.remove_mut(&name);
        let revision = self.advance();
        self.size_bytes -= size::of_role(&role);
        let mut records = vec![record::drop_role(&name)];
        self.unbind(&name, &mut records);
        let mut users = Vec::new();
        for holder in self.holders(&name) {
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
        Ok(self.applied(affected, records))
    }

    fn role_grant(&mut self, name: &str, permission: Option<&Permission>) -> Outcome {
        let permission = permission.ok_or(AuthError::PermissionNotGiven)?;
        permission.check()?;
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        let same = role.kind_of(&permission.keys) == Some(permission.kind);
        let changed = role.with(permission)?;
        self.advance();
        if same {
            // etcd increments the revision here, although nothing changes.
            return Ok(self.applied(Affected::Nobody, Vec::new()));
        }
        Ok(self.role_changed(name, changed))
    }

    fn role_revoke(&mut self, name: &str, keys: &KeyRange) -> Outcome {
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        let changed = role.without(keys).ok_or(AuthError::PermissionNotGranted)?;
        self.advance();
        Ok(self.role_changed(name, changed))
    }

    fn user_set_limits(&mut self, name: &str, changes: &LimitChanges) -> Outcome {
        let user = self.users.get(name).ok_or(AuthError::UserNotFound)?;
        let mut changed = User::clone(user);
        changed.limits = user.limits.changed(changes)?;
        self.advance();
        Ok(Applied {
            affected: Affected::Nobody,
            ..self.user_changed(changed)
        })
    }

    fn role_set_limits(&mut self, name: &str, changes: &LimitChanges) -> Outcome {
        if is_built_in(name) {
            return Err(AuthError::LimitOfBuiltInRole);
        }
        let role = self.roles.get(name).ok_or(AuthError::RoleNotFound)?;
        let changed = Role::clone(role).with_limits(role.limits().changed(changes)?);
        self.advance();
        Ok(Applied {
            affected: Affected::Nobody,
            ..self.role_changed(name, changed)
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

    pub(super) fn advance(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    /// Creates the result of a change. The settings record, which has the revision, comes first.
    pub(super) fn applied(&self, affected: Affected, others: Vec<RecordChange>) -> Applied {
        let mut records = Vec::with_capacity(1 + others.len());
        records.push(record::put_settings(self));
        records.extend(others);
        Applied { affected, records }
    }

    /// Stores a user after a change that invalidates its older tokens.
    fn user_changed_now(&mut self, mut user: User) -> Applied {
        user.epoch = self.revision;
        self.user_changed(user)
    }

    fn user_changed(&mut self, user: User) -> Applied {
        let user = self.put_user(user);
        let records = vec![record::put_user(&user)];
        self.applied(of_users(vec![(user.id, Some(user))]), records)
    }

    /// Stores a role with changed permissions. They apply to its holders at once; their tokens stay
    /// valid.
    fn role_changed(&mut self, name: &str, role: Role) -> Applied {
        let records = vec![record::put_role(name, &role)];
        let name = match self.roles.get_key_value(name) {
            Some((name, _)) => Arc::clone(name),
            None => Arc::from(name),
        };
        self.size_bytes += size::of_role(&role);
        self.size_bytes -= self.role(&name).map_or(0, size::of_role);
        self.roles.insert_mut(Arc::clone(&name), Arc::new(role));
        self.measure_issuers();
        if *name == *ROOT {
            // A user with this role may do everything anyway, and external callers cannot have it.
            return self.applied(Affected::Nobody, records);
        }
        let mut users = Vec::new();
        for holder in self.holders(&name) {
            let changed = self.with_roles(&holder, Arc::clone(&holder.roles));
            let user = self.put_user(changed);
            users.push((user.id, Some(user)));
        }
        let affected = Affected::Some {
            users,
            roles: vec![name],
        };
        self.applied(affected, records)
    }

    fn holders(&self, role: &str) -> Vec<Arc<User>> {
        let holders = self.users.values().filter(|user| user.roles.contains(role));
        holders.cloned().collect()
    }

    /// Returns the user with these roles in their current state. Its grants are computed again when
    /// needed.
    pub(super) fn with_roles(&self, user: &User, roles: Arc<BTreeSet<Arc<str>>>) -> User {
        User {
            held: self.held(&roles),
            roles,
            grants: OnceLock::new(),
            name: Arc::clone(&user.name),
            password: user.password.clone(),
            ..*user
        }
    }

    /// The records of roles. Built-in ones are omitted: they need no record, and it has no effect.
    pub(super) fn held(&self, roles: &BTreeSet<Arc<str>>) -> Arc<[Arc<Role>]> {
        roles
            .iter()
            .filter(|name| !is_built_in(name))
            .filter_map(|name| self.roles.get(name).cloned())
            .collect()
    }

    pub(super) fn put_user(&mut self, mut user: User) -> Arc<User> {
        user.effective_limits = user.limits.or_of_roles(user.held.iter().map(Arc::as_ref));
        let user = Arc::new(user);
        self.size_bytes += size::of_user(&user);
        self.size_bytes -= self.by_id.get(&user.id).map_or(0, |old| size::of_user(old));
        self.by_id.insert_mut(user.id, Arc::clone(&user));
        self.users
            .insert_mut(Arc::clone(&user.name), Arc::clone(&user));
        user
    }
}

fn of_users(users: Vec<(UserId, Option<Arc<User>>)>) -> Affected {
    Affected::Some {
        users,
        roles: Vec::new(),
    }
}
