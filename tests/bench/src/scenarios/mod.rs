//! The commands that use the load generator. Each has a table of workloads, and chooses figures.

pub(crate) mod compare;
mod comparison;
pub(crate) mod endpoints;
pub(crate) mod neighbours;
mod scenario;
pub(crate) mod tenants;
