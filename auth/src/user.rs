//! Users.

use crate::role::Role;
use crate::{AuthError, Grants, PasswordHash, ROOT, UserLimits, bounds, is_administrative};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// The auth revision at which a user was created. Revisions only increase, so a user that is
/// deleted and created again gets another ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserId(pub u64);

/// A user at one auth revision.
#[derive(Clone, Debug)]
pub struct User {
    /// ID of the user. Names can be reused, IDs cannot.
    pub id: UserId,
    /// Name of the user.
    pub name: Arc<str>,
    /// Hash of the password; `None` if the user cannot log in with one.
    pub password: Option<PasswordHash>,
    /// Names of the roles. Built-in ones can be among them even if they have no record.
    pub roles: Arc<BTreeSet<Arc<str>>>,
    /// Auth revision of the last change of the user: creation, password, or a role granted, revoked
    /// or deleted. A token contains it, and is valid for requests only while it is unchanged.
    pub epoch: u64,
    /// Auth revision at which the password was last set. A stream opened with a token ends when it
    /// changes.
    pub credential: u64,
    /// The user's own limits.
    pub limits: UserLimits,
    /// The limits that apply: the user's own, otherwise the largest of its roles.
    pub effective_limits: UserLimits,
    /// The records of `roles`, without built-in ones.
    pub(crate) role_records: Arc<[Arc<Role>]>,
    /// The cached result of [`User::grants`].
    pub(crate) grants: OnceLock<Arc<Grants>>,
}

impl PartialEq for User {
    fn eq(&self, other: &User) -> bool {
        self.id == other.id
            && self.name == other.name
            && self.password == other.password
            && self.roles == other.roles
            && self.epoch == other.epoch
            && self.credential == other.credential
            && self.limits == other.limits
            && self.role_records == other.role_records
    }
}

impl Eq for User {}

impl User {
    /// Whether the user has the role `root`.
    pub fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }

    /// Whether the user administers the tenant or, if it is `default`, the platform.
    pub(crate) fn is_administrator(&self) -> bool {
        self.roles.iter().any(|role| is_administrative(role))
    }

    /// The union of the permissions of all roles. Computed at the first call.
    pub fn grants(&self) -> &Grants {
        self.grants.get_or_init(|| {
            if self.is_root() {
                return Arc::new(Grants::root());
            }
            match &self.role_records[..] {
                // Most users have one role and can share its grants.
                [role] => Arc::clone(role.shared_grants()),
                roles => Arc::new(Grants::union(roles.iter().map(|role| role.grants()))),
            }
        })
    }
}

/// Checks the name of a user, role, subject or group. It appears in logs and metrics.
///
/// # Errors
/// [`AuthError::NameTooLong`], [`AuthError::BadName`].
pub fn check_name(name: &str) -> Result<(), AuthError> {
    if name.len() > bounds::NAME_BYTES {
        return Err(AuthError::NameTooLong);
    }
    if name.chars().any(char::is_control) {
        return Err(AuthError::BadName);
    }
    Ok(())
}
