//! The table of RPCs. Each [`Rpc`] has one [`Row`], from which the server, the audit log, the
//! gateway and the client take its properties. No column has a default, and each has its own type,
//! so an incomplete row does not compile.
//!
//! This crate must have no dependency, because crates without wire types use it.

mod policy;
mod row;
mod table;

pub use policy::{Duty, Policy};
pub use row::{AuditClass, AuditRules, Effect, Kind, Retry, Row, ServedBy, Streaming};
pub use table::Rpc;
