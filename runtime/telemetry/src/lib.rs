//! Logging, and helpers to register metrics, for all crates of the server.
//!
//! This crate must not know what is reported: each series is defined in the crate that counts it.

pub mod logging;
mod series;

pub use series::{Family, Registrar, doubling, families_registered_by, unix_seconds};
