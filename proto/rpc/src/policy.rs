//! Who may call an RPC.

/// What an RPC requires of its caller. It is checked first. A request may require more, such as
/// the role of an administrator to read another user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// No authentication.
    Public,
    /// Any authenticated caller.
    Authenticated,
    /// An authenticated caller whose roles cover the keys of the request.
    KeyScoped,
    /// An administrator of the caller's tenant.
    TenantAdmin,
    /// An administrator of the whole cluster.
    PlatformAdmin,
    /// An administrator of the caller's tenant, or a caller with the role of this duty.
    Duty(Duty),
    /// An administrator of the whole cluster, or a monitor in the tenant `default`.
    PlatformMonitor,
}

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
