//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod checkpoints;
mod two_replicas;
