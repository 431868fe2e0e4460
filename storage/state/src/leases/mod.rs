//! The leases of a tenant.

pub(crate) mod reservation;
pub(crate) mod rules;
pub(crate) mod shares;
