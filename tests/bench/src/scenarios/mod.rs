//! The commands that use the load generator. Each has a table of workloads, and chooses figures.

pub(crate) mod compare;
pub(crate) mod comparison;
mod control_plane;
pub(crate) mod density;
pub(crate) mod endpoints;
pub(crate) mod faults;
mod kubernetes;
pub(crate) mod latency;
pub(crate) mod neighbours;
pub(crate) mod nodes;
pub(crate) mod platform;
mod scenario;
pub(crate) mod timeline;
