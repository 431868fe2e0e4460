//! The errors of changes and logins.

use crate::UserLimit;

/// Why a change or a login is refused. The messages are etcd's where etcd has the same case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Authentication cannot be enabled without the user `root`.
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    /// Authentication cannot be enabled unless the user `root` has the role `root`.
    #[error("etcdserver: root user does not have root role")]
    RootWithoutRootRole,
    /// The new user's name is empty.
    #[error("etcdserver: user name is empty")]
    UserNameEmpty,
    /// A user with this name exists.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// No user with this name exists.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// The new role's name is empty.
    #[error("etcdserver: role name is empty")]
    RoleNameEmpty,
    /// A role with this name exists.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// No role with this name exists.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// The user does not have the role.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role has no permission for exactly this key range.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// The request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// The change would lock out all administrators, or the permission's range is invalid.
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    /// Logins are impossible while authentication is off.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    /// Unknown user or wrong password. One error for both, so that it does not reveal which users
    /// exist.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    LoginFailed,
    /// The name is longer than [`bounds::NAME_BYTES`](crate::bounds::NAME_BYTES).
    #[error("etcdserver: user or role name is longer than 256 bytes")]
    NameTooLong,
    /// The name contains control characters, which could corrupt log output.
    #[error("etcdserver: user or role name holds control characters")]
    BadName,
    /// The value of a limit is not one of [`UserLimit::values`].
    #[error("etcdserver: limit \"{}\" must be between {} and {}", .0.name(), .0.values().start(), .0.values().end())]
    InvalidLimit(UserLimit),
    /// Limits were set for a built-in role, which cannot have any.
    #[error("etcdserver: a built-in role has no limits, set them for its users")]
    LimitOfBuiltInRole,
    /// A batch defines or deletes a built-in role.
    #[error("etcdserver: a built-in role cannot be defined, only granted")]
    BuiltInRole,
    /// An issuer is invalid, for the given reason.
    #[error("etcdserver: invalid issuer: {0}")]
    InvalidIssuer(&'static str),
    /// A user's name has the form `<issuer>:<subject>`. Audit records and access queries could not
    /// distinguish that user from a caller with a token of the issuer.
    #[error("etcdserver: a user's name must not begin with the name of an issuer and a colon")]
    NameOfIssuer,
    /// A batch takes the role `root` from the user `root`.
    #[error(
        "etcdserver: this could lock out all administrators: keep the user root with the role root"
    )]
    LocksOut,
    /// A batch is for another auth revision.
    #[error(
        "etcdserver: access has changed meanwhile: the auth revision is {found}, not {expected}. Compare again"
    )]
    StaleRevision {
        /// The revision for which the batch was computed.
        expected: u64,
        /// The current revision.
        found: u64,
    },
    /// A revocation is invalid, for the given reason.
    #[error("etcdserver: invalid revocation: {0}")]
    InvalidRevocation(&'static str),
    /// See [`bounds::REVOCATIONS`](crate::bounds::REVOCATIONS).
    #[error(
        "etcdserver: the list of revocations is full: `cert revoke --all-of USER` still works, and `cert unrevoke` removes the entries of expired certificates"
    )]
    TooManyRevocations,
    /// A limit of [`bounds`](crate::bounds) is reached.
    #[error("etcdserver: too many {0}")]
    TooMany(&'static str),
}
