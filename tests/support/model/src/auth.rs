//! Users, roles and permissions. Permissions are stored as given, and never merged.

use bytes::Bytes;
use holdfast_auth::{
    AuthChange, AuthError, AuthState, Caller, Denied, KeyRange, PasswordHash, Permission,
    PermissionKind, TokenEpochs, UserId, Verb,
};
use std::collections::{BTreeMap, BTreeSet};

/// A user.
#[derive(Clone, Debug, PartialEq)]
pub struct UserModel {
    /// The auth revision at which the user was added.
    pub id: u64,
    /// The auth revision of the last change of the user's password or roles.
    pub epoch: u64,
    /// The auth revision of the last change of the user's password.
    pub credential: u64,
    /// The names of the user's roles.
    pub roles: BTreeSet<String>,
    password: Option<PasswordHash>,
}

/// The users and roles of a tenant.
#[derive(Clone, Debug)]
pub struct AuthModel {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision.
    pub revision: u64,
    /// Older tokens are invalid.
    tokens_since: u64,
    /// The users, by name.
    pub users: BTreeMap<String, UserModel>,
    /// The permissions of each role, in the order in which their ranges were first granted.
    pub roles: BTreeMap<String, Vec<Permission>>,
}

/// An authenticated caller.
#[derive(Default)]
pub struct ModelCaller {
    /// Whether the caller may do everything.
    pub admin: bool,
    /// The caller's user, if it has one.
    pub name: Option<String>,
    /// The names of the caller's roles.
    pub roles: BTreeSet<String>,
    /// The permissions of all those roles.
    pub permissions: Vec<Permission>,
}

impl ModelCaller {
    pub(crate) fn may(&self, verb: Verb, key: &[u8]) -> bool {
        self.admin
            || self.permissions.iter().any(|permission| {
                let kind = match permission.kind {
                    PermissionKind::Read => verb == Verb::Read,
                    PermissionKind::Write => verb == Verb::Write,
                    PermissionKind::ReadWrite => true,
                };
                kind && contains(&permission.keys, key)
            })
    }

    /// Whether the caller has access to every key of the range.
    ///
    /// The lowest key without access is either the first key of the range, or the first key after
    /// a permission. So checking these keys one by one is equivalent to checking all.
    pub fn may_all(&self, verb: Verb, keys: &KeyRange) -> bool {
        let first = match keys {
            KeyRange::Point(start) | KeyRange::Span { start, .. } | KeyRange::From(start) => start,
            // The empty key cannot be written.
            KeyRange::All => &Bytes::from_static(b"\0"),
        };
        let after_permissions = self.permissions.iter().filter_map(|held| match &held.keys {
            KeyRange::Point(key) => Some([key, &b"\0"[..]].concat().into()),
            KeyRange::Span { end, .. } => Some(end.clone()),
            KeyRange::From(_) | KeyRange::All => None,
        });
        let candidates = [first.clone()].into_iter().chain(after_permissions);
        let mut inside = candidates.filter(|key| contains(keys, key));
        inside.all(|key| self.may(verb, &key))
    }

    /// Denies a read unless the caller may read every key of the range.
    pub fn permit_read(&self, keys: &KeyRange) -> Result<(), Denied> {
        if self.may_all(Verb::Read, keys) {
            Ok(())
        } else {
            Err(Denied::NotPermitted)
        }
    }
}

/// Repeats [`KeyRange::contains`], so that the model does not share a defect with the product.
pub(crate) fn contains(keys: &KeyRange, key: &[u8]) -> bool {
    match keys {
        KeyRange::Point(point) => **point == *key,
        KeyRange::Span { start, end } => **start <= *key && *key < **end,
        KeyRange::From(start) => **start <= *key,
        KeyRange::All => true,
    }
}

impl Default for AuthModel {
    fn default() -> AuthModel {
        AuthModel {
            enabled: false,
            revision: 1,
            tokens_since: 0,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl AuthModel {
    /// Resolves a caller to its permissions. With `stream`, the caller continues an open stream,
    /// whose token survives a change of the user's roles.
    pub fn who(&self, caller: &Caller, stream: bool) -> Result<ModelCaller, Denied> {
        let mut who = ModelCaller {
            admin: true,
            ..ModelCaller::default()
        };
        if !self.enabled {
            return Ok(who);
        }
        who.roles = match caller {
            Caller::Server => return Ok(who),
            Caller::Oidc(_) => unreachable!("this model has no issuers"),
            Caller::Certified(_) => unreachable!("this model has no certificates"),
            Caller::Anonymous => return Err(Denied::Unidentified),
            Caller::User { id, token } => {
                let found = self.users.iter().find(|(_, user)| user.id == id.0);
                let (name, user) = found.ok_or(Denied::NotPermitted)?;
                let now = self.epochs(user);
                if let Some(token) = token
                    && (token.credential != now.credential || !stream && token.epoch != now.epoch)
                {
                    return Err(Denied::InvalidToken);
                }
                who.name = Some(name.clone());
                user.roles.clone()
            }
            Caller::External { subject, roles } => {
                if subject.is_empty() {
                    return Err(Denied::Unidentified);
                }
                if stream && self.users.contains_key(&**subject) {
                    return Err(Denied::InvalidToken);
                }
                let roles = roles.iter().map(|role| role.to_string());
                let known = roles.filter(|role| role != "root" && self.roles.contains_key(role));
                known.collect()
            }
        };
        who.admin = who.roles.contains("root");
        let held = who.roles.iter().filter_map(|role| self.roles.get(role));
        who.permissions = held.flatten().cloned().collect();
        Ok(who)
    }

    /// Whether the caller may continue to watch these keys.
    pub fn may_watch(&self, caller: &Caller, keys: &KeyRange) -> Result<(), Denied> {
        self.who(caller, true)?.permit_read(keys)
    }

    /// Applies a change. The cases that return early do not advance the auth revision.
    #[expect(clippy::too_many_lines, reason = "one case after the other")]
    pub fn apply(&mut self, change: &AuthChange) -> Result<(), AuthError> {
        let next = self.revision + 1;
        match change {
            AuthChange::Enable => {
                let root = self.users.get("root").ok_or(AuthError::NoRootUser)?;
                if !root.roles.contains("root") {
                    return Err(AuthError::RootWithoutRootRole);
                }
                self.enabled = true;
                return Ok(());
            }
            AuthChange::Disable => {
                if !std::mem::take(&mut self.enabled) {
                    return Ok(());
                }
                self.tokens_since = next;
            }
            AuthChange::UserAdd { name, password } => {
                if name.is_empty() {
                    return Err(AuthError::UserNameEmpty);
                }
                if self.users.contains_key(name) {
                    return Err(AuthError::UserExists);
                }
                check_name(name)?;
                let user = UserModel {
                    password: password.clone(),
                    id: next,
                    epoch: next,
                    credential: next,
                    roles: BTreeSet::new(),
                };
                self.users.insert(name.clone(), user);
            }
            AuthChange::UserDelete { name } => {
                if self.enabled && name == "root" {
                    return Err(AuthError::InvalidManagement);
                }
                self.users.remove(name).ok_or(AuthError::UserNotFound)?;
            }
            AuthChange::UserChangePassword { name, password } => {
                let user = self.users.get_mut(name).ok_or(AuthError::UserNotFound)?;
                user.password.clone_from(password);
                (user.epoch, user.credential) = (next, next);
            }
            AuthChange::UserGrantRole { user, role } => {
                let user = self.users.get_mut(user).ok_or(AuthError::UserNotFound)?;
                if !self.roles.contains_key(role) && role != "root" {
                    return Err(AuthError::RoleNotFound);
                }
                if !user.roles.insert(role.clone()) {
                    return Ok(());
                }
                user.epoch = next;
            }
            AuthChange::UserRevokeRole { user, role } => {
                if self.enabled && user == "root" && role == "root" {
                    return Err(AuthError::InvalidManagement);
                }
                let user = self.users.get_mut(user).ok_or(AuthError::UserNotFound)?;
                if !user.roles.remove(role) {
                    return Err(AuthError::RoleNotGranted);
                }
                user.epoch = next;
            }
            AuthChange::RoleAdd { name } => {
                if name.is_empty() {
                    return Err(AuthError::RoleNameEmpty);
                }
                if self.roles.contains_key(name) {
                    return Err(AuthError::RoleExists);
                }
                check_name(name)?;
                self.roles.insert(name.clone(), Vec::new());
            }
            AuthChange::RoleDelete { name } => {
                if self.enabled && name == "root" {
                    return Err(AuthError::InvalidManagement);
                }
                self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
                for user in self.users.values_mut() {
                    if user.roles.remove(name) {
                        user.epoch = next;
                    }
                }
            }
            AuthChange::RoleGrantPermission { role, permission } => {
                let permission = permission.as_ref().ok_or(AuthError::PermissionNotGiven)?;
                let (key, end) = permission.keys.to_pair();
                if key.is_empty()
                    || (!end.is_empty() && end != "\0" && end <= key)
                    || KeyRange::from_pair(key, end) != permission.keys
                {
                    return Err(AuthError::InvalidManagement);
                }
                let role = self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?;
                match role.iter_mut().find(|held| held.keys == permission.keys) {
                    Some(held) => held.kind = permission.kind,
                    None => role.push(permission.clone()),
                }
            }
            AuthChange::RoleRevokePermission { role, keys } => {
                let role = self.roles.get_mut(role).ok_or(AuthError::RoleNotFound)?;
                let before = role.len();
                role.retain(|held| held.keys.to_pair() != keys.to_pair());
                if role.len() == before {
                    return Err(AuthError::PermissionNotGranted);
                }
            }
            AuthChange::UserSetLimits { .. }
            | AuthChange::RoleSetLimits { .. }
            | AuthChange::Batch(_)
            | AuthChange::Revoke(_)
            | AuthChange::Unrevoke(_)
            | AuthChange::RecordWriters => {
                unreachable!("limits are not generated: they decide no command")
            }
            AuthChange::UpgradePassword {
                user,
                credential,
                password,
            } => {
                for known in self.users.values_mut() {
                    let same = known.id == user.0 && known.credential == *credential;
                    if same && known.password.is_some() {
                        known.password = Some(password.clone());
                    }
                }
                return Ok(());
            }
        }
        self.revision = next;
        Ok(())
    }

    /// Asserts that `state` has the same users and roles.
    pub fn compare(&self, state: &AuthState) {
        assert_eq!(state.is_enabled(), self.enabled);
        assert_eq!(state.revision(), self.revision);
        let users = state.users().map(|user| {
            assert_eq!(state.user_by_id(user.id), Some(user));
            assert_eq!(state.user(&user.name), Some(user));
            let found = UserModel {
                id: user.id.0,
                epoch: user.epoch,
                credential: user.credential,
                roles: user.roles.iter().map(|role| role.to_string()).collect(),
                password: user.password.clone(),
            };
            (user.name.to_string(), found)
        });
        assert_eq!(Vec::from_iter(users), Vec::from_iter(self.users.clone()));
        assert_eq!(state.roles().len(), self.roles.len());
        for ((name, role), (expected, permissions)) in state.roles().zip(&self.roles) {
            assert_eq!(name, expected);
            let mut permissions = Vec::from_iter(permissions);
            permissions.sort_by_key(|held| held.keys.to_pair());
            assert_eq!(Vec::from_iter(role.permissions()), permissions, "{name}");
        }
    }

    /// The caller that a new connection of the user would have now.
    pub fn user(&self, name: &str, with_token: bool) -> Option<Caller> {
        let user = self.users.get(name)?;
        Some(Caller::User {
            id: UserId(user.id),
            token: with_token.then_some(self.epochs(user)),
        })
    }

    /// The epochs in a new token for the user.
    pub fn epochs(&self, user: &UserModel) -> TokenEpochs {
        TokenEpochs {
            epoch: user.epoch.max(self.tokens_since),
            credential: user.credential.max(self.tokens_since),
        }
    }
}

fn check_name(name: &str) -> Result<(), AuthError> {
    if name.len() > 256 {
        Err(AuthError::NameTooLong)
    } else if name.contains(char::is_control) {
        Err(AuthError::BadName)
    } else {
        Ok(())
    }
}
