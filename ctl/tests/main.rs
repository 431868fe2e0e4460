//! The crate's integration tests. They are one program, because each program is linked separately.

#![expect(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

mod audit;
mod cli;
mod dev_cluster;
mod failover;
mod grpc;
mod login;
mod outputs;
mod reference;
mod tenant;
mod txn_grammar;

/// Variables for commands that talk to a server. A busy machine can exceed the default timeouts.
const LONG_TIMEOUTS: [(&str, &str); 2] = [
    ("ETCDCTL_DIAL_TIMEOUT", "60s"),
    ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
];
