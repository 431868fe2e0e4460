//! Converts between the messages of etcd's API and the requests of the state machine. Validates
//! requests, and gives responses and errors the same form and text as etcd.
//!
//! This module must not know connections, callers or the raft driver.
//!
//! Key ranges are parsed only in `from_wire`. With two parsers, the permission could be checked for
//! another range than the one that is read (CVE-2026-73499).

pub mod access_spec;
pub mod from_wire;
pub mod status;
pub mod to_wire;
