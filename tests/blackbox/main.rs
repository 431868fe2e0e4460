//! Black-box tests of the real programs. CONTRIBUTING.md, "Build and test", describes the tiers.
//!
//! The harness is the crate in `tests/support/harness`. Its documentation introduces the servers,
//! clients and tenants that all modules use.
//!
//! `cargo test` leaves out the modules that need the feature `all`: see `tests/README.md`.

// The selection uses only a part of what the modules share.
#![cfg_attr(not(feature = "all"), allow(dead_code))]
#![expect(
    clippy::panic,
    reason = "test code: a panic is the report of a failure"
)]

mod api;
mod auth;
#[cfg(feature = "all")]
mod benchmark;
#[cfg(feature = "all")]
mod clients;
mod cluster;
#[cfg(feature = "all")]
mod console;
mod damage;
mod data;
#[cfg(feature = "all")]
mod differential;
mod disk_faults;
mod encryption;
mod fixtures;
mod gateway;
mod handbook;
mod http2;
mod moves;
mod node;
mod overload;
mod security;
mod tenants;
mod upgrades;
