//! `holdfast-bench`: a load generator for any etcd endpoint, a do-nothing server that shows the
//! maximum possible throughput, and a comparison of servers.
//!
//! This crate must not know Holdfast's internals: it uses the wire protocol and starts server
//! binaries.
#![expect(
    clippy::print_stdout,
    reason = "a command line tool speaks on standard output"
)]

mod answer;
mod client_thread;
mod cluster;
mod commands;
mod compare;
mod deployment;
mod error;
mod flag_tables;
mod flags;
mod grpc;
mod hostile;
mod load;
mod neighbours;
mod noop;
mod process;
mod progress;
mod report;
mod requests;
mod server_process;
mod tenants;
mod tls;

use std::process::ExitCode;

/// The client's CPU cost affects the results. The system allocator would add a tenth to it.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next();
    match commands::run(command.as_deref(), arguments.collect()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("holdfast-bench: {error}");
            ExitCode::from(2)
        }
    }
}
