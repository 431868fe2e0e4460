//! `holdfastctl`: etcdctl's grammar and output formats over the etcd v3 API.
//!
//! Data flows in one direction: [`cli`] parses the command line and the environment into an
//! invocation, `commands` turns it into requests, `holdfast-client` sends them, and
//! [`output`] prints the responses. Only `restore` and `recover status` use the crates of the
//! server, to read backups and to write a data directory.

mod access_file;
mod advice;
pub mod cli;
mod commands;
mod connect;
pub mod console;
mod dev_cluster;
mod failover;
mod failure;
mod http_client;
mod key_range;
mod migrate;
mod new_files;
pub mod output;
mod part_file;
mod refusal;
mod restore;
mod signals;
mod terminal;
pub mod txn;

use std::{os::unix::ffi::OsStringExt, process::ExitCode};

use holdfast_runtime::go_syntax;
use holdfast_runtime::terminal::shell;

pub use failure::{Exit, Failure};

/// Runs the program with the arguments and the environment of this process and returns its exit
/// code.
///
/// Errors are written to stderr as `Error: <text>`, as etcdctl does.
pub fn main() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os()
        .skip(1)
        .map(OsStringExt::into_vec)
        .collect();
    // The program also starts itself as a helper process, with an internal first argument.
    let outcome = match arguments.split_first() {
        Some((first, rest)) if first == dev_cluster::BECOME_MEMBER => {
            Err(dev_cluster::become_member(rest))
        }
        Some((first, rest)) if first == commands::START_WHEN_ARMED => {
            Err(commands::start_when_armed(rest))
        }
        Some((first, [])) if first == commands::watchdog::WATCH_LOCK => commands::watchdog::run(),
        _ => run(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(text) = failure.text() {
                // If stderr is closed, the exit code still reports the error.
                output::write_stderr(format!("Error: {text}\n{}", failure.advice()).as_bytes());
            }
            ExitCode::from(failure.code())
        }
    }
}

fn run() -> Result<(), Failure> {
    let arguments = std::env::args_os().skip(1);
    // A variable that is not UTF-8 must not count as unset: it may name another user.
    let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let invocation = match cli::parse(arguments, variable)? {
        cli::Parsed::Help(text) => return output::write_stdout(text.as_bytes()),
        cli::Parsed::Run(invocation) => invocation,
    };
    // One thread is enough: a command has one request in flight, and a watch has one stream.
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Error, format!("cannot start: {error}")))?
        .block_on(commands::run(&invocation))
}
