//! The replicated state of all tenants, its leases, and notifications about its changes.

pub mod clock;
pub mod lease_expiry;
pub mod lease_renewal;
pub mod observer;
