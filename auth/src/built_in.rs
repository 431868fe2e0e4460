//! Built-in roles. They can be granted without having been created, and their rights are fixed in
//! code.

/// Name of the first user, and of the role that may do everything.
pub const ROOT: &str = "root";

/// Name of the role that administers the platform, and may not do anything else. Only users of the
/// tenant `default` can have it. The prefix keeps it apart from roles that existed before it.
pub const PLATFORM_ADMIN: &str = "holdfast:platform-admin";

/// A part of an administrator's work that can be delegated through a built-in role. No duty permits
/// changing users or roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Save snapshots and compute hashes. A snapshot has all keys and password hashes.
    Backup,
    /// Compact, defragment, and raise or clear alarms.
    Maintenance,
    /// See usage and health: in `default`, those of all tenants.
    Monitoring,
    /// Read audit records, users and roles.
    Auditor,
}

impl Duty {
    /// All duties.
    pub const ALL: [Duty; 4] = [
        Duty::Backup,
        Duty::Maintenance,
        Duty::Monitoring,
        Duty::Auditor,
    ];

    /// The name of its role.
    pub fn role(self) -> &'static str {
        match self {
            Duty::Backup => "holdfast:backup",
            Duty::Maintenance => "holdfast:maintenance",
            Duty::Monitoring => "holdfast:monitoring",
            Duty::Auditor => "holdfast:auditor",
        }
    }

    /// The duty with this role.
    pub fn of_role(role: &str) -> Option<Duty> {
        Duty::ALL.into_iter().find(|duty| duty.role() == role)
    }
}

/// Whether a role administers a tenant or the platform. No external issuer can grant it.
pub fn is_administrative(role: &str) -> bool {
    role == ROOT || role == PLATFORM_ADMIN
}

/// Whether a role is built in. If a role of that name is also stored, its permissions are ignored.
pub fn is_built_in(role: &str) -> bool {
    is_administrative(role) || Duty::of_role(role).is_some()
}
