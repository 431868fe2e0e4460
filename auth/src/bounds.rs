//! Limits on one tenant's users and roles, because every member holds all of them in memory.

/// Users per tenant.
pub const USERS: usize = 10_000;
/// Roles per tenant.
pub const ROLES: usize = 10_000;
/// Permissions per role.
pub const PERMISSIONS_PER_ROLE: usize = 1_000;
/// Bytes of keys and range ends per role. Each change writes the whole role record.
pub const KEY_BYTES_PER_ROLE: usize = 1 << 20;
/// Roles per user, or per caller with a token of an external issuer.
pub const ROLES_PER_USER: usize = 1_000;
/// Bytes of a user or role name.
pub const NAME_BYTES: usize = 256;
/// The weight of a user, role or tenant.
pub const WEIGHT: u64 = 10_000;
/// [`AuthState::size_bytes`](crate::AuthState::size_bytes) from which nothing is added. The other
/// limits multiply, so that they alone would permit many gigabytes.
pub const STATE_BYTES: u64 = 32 << 20;
/// OpenID Connect issuers per tenant. Each member fetches the keys of each.
pub const ISSUERS: usize = 8;
/// Subjects and groups with roles, per issuer.
pub const BINDINGS_PER_ISSUER: usize = 10_000;
/// The size of the roles of a caller from such an issuer: about 2,000 permissions. Unlike a user's,
/// they may be merged for each decision.
pub const BOUND_ROLE_BYTES: u64 = 1 << 20;
