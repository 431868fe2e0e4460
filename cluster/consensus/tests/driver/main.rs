//! Tests of the raft driver: one member, a group that threads share, and several members.
#![expect(clippy::unwrap_used, reason = "a helper that fails fails its test")]

mod cluster;
mod core;
mod group;
mod machine;
mod replaced_history;
