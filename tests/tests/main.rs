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

mod abuse;
mod api;
mod auth;
mod cluster;
mod cluster_faults;
mod console;
mod damage;
mod data;
mod differential;
mod disk_faults;
mod encryption;
mod errors;
mod examples;
mod expensive_requests;
mod expensive_search;
mod extremes;
mod fixtures;
mod fleet;
mod gateway;
mod go_client_faults;
mod go_clients;
mod handbook;
mod hogs;
mod http2;
mod kubernetes;
mod moves;
mod node;
mod procedures;
mod promises;
mod security;
mod security_cases;
mod security_peers;
mod stolen_keys;
mod tenants;
mod tidy;
mod upgrades;
mod watch_memory;
