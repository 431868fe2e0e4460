//! The access that a request requires.

use crate::{Duty, KeyRange};

/// A type of access to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Read keys or values, or learn whether keys exist.
    Read,
    /// Write keys.
    Write,
}

/// One access that a request requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Read or write.
    pub verb: Verb,
    /// The key range.
    pub keys: KeyRange,
}

/// The role that a request requires, independent of the keys it accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredRole<'a> {
    /// None beyond the RPC's policy.
    Any,
    /// An administrator: a user with the role `root`.
    Admin,
    /// An administrator of the platform.
    PlatformAdmin,
    /// An administrator, or the user with this name.
    AdminOrUser(&'a str),
    /// An administrator, an auditor, or the user with this name.
    AuditorOrUser(&'a str),
    /// An administrator, an auditor, or a caller with this role.
    AuditorOrHolder(&'a str),
    /// An administrator, or a caller with the role of this duty.
    Duty(Duty),
    /// An administrator of the platform, or a caller of `default` with [`Duty::Monitoring`].
    PlatformMonitor,
}

/// A request that can list all access it requires, including that of nested requests.
pub trait RequiredAccess {
    /// The role that the caller must have.
    fn required_role(&self) -> RequiredRole<'_> {
        RequiredRole::Any
    }

    /// Calls `demand` for each required access, including both branches of transactions.
    fn required_access(&self, demand: &mut dyn FnMut(Verb, &KeyRange));
}
