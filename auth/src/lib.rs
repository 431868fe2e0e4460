//! Authorization: users, roles, key ranges, the policy of every RPC and HTTP endpoint, and the
//! decision.
//!
//! [`AuthState`] has one tenant's users and roles. It is changed by [`AuthChange`]s from the log,
//! and determines what each [`Caller`] may do. A request lists the access it requires
//! ([`RequiredAccess`]). [`AuthState::authorize`] then creates an [`Authorized`] value. For client
//! requests nothing else can create one, and the state machine accepts nothing else.
//!
//! * Deny by default: every request is checked against a [`Policy`], and access is refused that no
//!   role grants.
//! * Authorization and execution use one type for key ranges, [`KeyRange`].
//! * Each change reports the callers it affects ([`Affected`]). Their open streams are authorized
//!   again at the change's position in the log.
//! * A refused change has no effect, and user ids are never reused.
//! * Passwords, hashes and tokens have no `Debug` output.
//! * All data is bounded ([`bounds`]), and bytes from the log or the store are validated.
//!
//! This crate is pure. It must not know about IO, wire types, storage, the network or TLS. Time and
//! randomness are parameters, and no result depends on the order of a hash map. The same changes in
//! the same order therefore give the same state on every member.

mod access;
pub mod bounds;
mod built_in;
mod caller;
mod change;
mod error;
mod explain;
mod hash_text;
mod issuer;
mod keys;
mod limits;
pub mod password;
mod permission;
mod policy;
mod ranges;
mod required_access;
mod revocation;
mod role;
mod spec;
mod state;
pub mod token;
mod user;

pub use access::{Access, Authorized, Denied};
pub use built_in::{PLATFORM_ADMIN, ROOT, is_administrative, is_built_in};
pub use caller::{Caller, CertifiedCaller, OidcCaller, TokenEpochs};
pub use change::{Affected, Applied, AuthChange, RecordChange};
pub use error::AuthError;
pub use explain::{Grantee, GranteeKind, Verdict};
pub use hash_text::{HashScheme, PasswordHash, PasswordHashError};
pub use holdfast_rpc::{Duty, Policy};
pub use issuer::{Bindings, Issuer};
pub use keys::KeyRange;
pub use limits::{LimitChanges, UserLimit, UserLimits};
pub use permission::{Permission, PermissionKind};
pub use policy::{HTTP_POLICIES, HttpPolicy, http_policy};
pub use ranges::Grants;
pub use required_access::{Demand, RequiredAccess, RequiredRole, Verb};
pub use revocation::{CertificateIds, IssuingCa, Revocation, RevocationId, RevocationTarget};
pub use role::Role;
pub use spec::{AccessChanges, AccessSpec, UserSpec};
pub use state::{AuthState, BindingError, ImportError, ImportedUser, RecordError};
pub use user::{User, UserId, check_name};
