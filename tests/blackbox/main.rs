//! Black-box tests of the real programs. CONTRIBUTING.md, "Build and test", describes the tiers.
//!
//! The harness is the crate `holdfast_harness` in `tests/support/harness/src`. Its documentation introduces the
//! servers, clients and tenants that all modules use.

#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod api;
mod auth;
mod benchmark;
mod clients;
mod cluster;
mod cluster_faults;
mod console;
mod damage;
mod data;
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
