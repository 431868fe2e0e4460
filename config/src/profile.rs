//! The profile of a cluster.

/// Profile of a cluster, stored when it is created (docs/reference/profiles.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Profile {
    /// Secure defaults: enforces minimum password length, lease ownership, member certificates and
    /// more.
    Strict,
    /// Behaves like etcd.
    #[default]
    Etcd,
}
