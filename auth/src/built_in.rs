//! Built-in roles. They can be granted without having been created, and their rights are fixed in
//! code.

use holdfast_rpc::Duty;

/// Name of the first user, and of the role that may do everything.
pub const ROOT: &str = "root";

/// Name of the role that administers the platform, and may not do anything else. Only users of the
/// tenant `default` can have it. The prefix keeps it apart from roles that existed before it.
pub const PLATFORM_ADMIN: &str = "holdfast:platform-admin";

/// Whether a role administers a tenant or the platform. No external issuer can grant it.
pub fn is_administrative(role: &str) -> bool {
    role == ROOT || role == PLATFORM_ADMIN
}

/// Whether a role is built in. If a role of that name is also stored, its permissions are ignored.
pub fn is_built_in(role: &str) -> bool {
    is_administrative(role) || Duty::of_role(role).is_some()
}
