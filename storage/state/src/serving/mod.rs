//! Decides which requests a tenant serves (`docs/internals/tenants.md`).

pub(crate) mod state;
pub(crate) mod table;
