//! Limits on one tenant's users and roles, because every member holds all of them in memory.

/// Users per tenant.
pub const USERS: usize = 10_000;
/// Roles per tenant.
pub const ROLES: usize = 10_000;
/// Once a tenant has this many revocations, no further single certificate can be revoked. Users and
/// subjects still can.
pub const REVOKED_CERTIFICATES: usize = 20_000;
/// Once a tenant has this many revocations, the only further ones are those that revoke all
/// certificates of an existing user.
pub const REVOCATIONS: usize = 30_000;
/// Revocations that one change adds or removes.
pub const REVOCATIONS_PER_CHANGE: usize = 1_000;
/// Permissions per role.
pub const PERMISSIONS_PER_ROLE: usize = 1_000;
/// Bytes of keys and range ends per role. Each change writes the whole role record.
pub const KEY_BYTES_PER_ROLE: usize = 1 << 20;
/// Roles per user, or per caller with a token of an external issuer.
pub const ROLES_PER_USER: usize = 1_000;
/// Bytes of a user or role name.
pub const NAME_BYTES: usize = 256;
/// The maximum weight of a user, role or tenant in admission control.
pub const WEIGHT: u64 = 10_000;
/// Once [`AuthState::size_bytes`](crate::AuthState::size_bytes) reaches this, nothing can be added.
/// The other limits multiply (10,000 roles × 1 MiB), so alone they would permit gigabytes.
pub const STATE_BYTES: u64 = 32 << 20;
/// OpenID Connect issuers per tenant. Every member fetches the keys of every issuer.
pub const ISSUERS: usize = 8;
/// Subjects and groups with roles, per issuer.
pub const BINDINGS_PER_ISSUER: usize = 10_000;
/// The total size of the roles of one OpenID Connect caller: about 2,000 permissions. A user's
/// roles are merged once, but these may be merged again for each decision.
pub const BOUND_ROLE_BYTES: u64 = 1 << 20;
