//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod audit;
mod cli;
mod dev_cluster;
mod grpc;
mod login;
mod outputs;
mod reference;
mod tenant;
mod txn_grammar;
