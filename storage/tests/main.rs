//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::expect_used,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod index_scale;
mod raft_log;
