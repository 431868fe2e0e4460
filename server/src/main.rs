//! The `holdfast` server: listeners, gRPC services, HTTP endpoints, metrics, and the node's startup
//! and shutdown.
//!
//! This crate connects the others and must not duplicate their responsibilities: no MVCC rules, no
//! raft, no rustls, no fjall.

mod background;
mod boot;
mod calls;
mod commands;
mod gateway;
mod grpc;
mod lifecycle;
mod listeners;
mod metrics;
mod monitoring;
mod moves;
mod security;
mod v2;

use holdfast_config::Outcome;
use holdfast_node::version;
use holdfast_terminal::escape_controls;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

/// jemalloc suits many small allocations that other threads free, and returns unused memory to the
/// system. Its settings are in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let args: Result<Vec<String>, _> = args.map(std::ffi::OsString::into_string).collect();
    let args = match args {
        Ok(args) => args,
        Err(arg) => {
            complain(&format!("{:?} is not valid UTF-8", arg.to_string_lossy()));
            return ExitCode::FAILURE;
        }
    };
    let width = holdfast_terminal::width_of(std::io::stdout());
    match commands::run(program.as_ref(), &args, width) {
        Some(Ok(text)) => return say(&escape_controls(text.as_bytes())),
        Some(Err(error)) => {
            complain(&error);
            return ExitCode::FAILURE;
        }
        None => {}
    }
    match holdfast_config::load(program.as_ref(), args, std::env::vars_os(), read_settings) {
        Ok(Outcome::Help(help)) => say(&help.text(width)),
        Ok(Outcome::PrintConfig(text)) => say(&text),
        Ok(Outcome::Version) => say(&version::text()),
        Ok(Outcome::Serve(config)) => lifecycle::run(*config),
        Err(error) => {
            complain(&error.to_string());
            ExitCode::FAILURE
        }
    }
}

/// Prints to stdout. A closed pipe is not an error.
fn say(text: &str) -> ExitCode {
    let mut stdout = std::io::stdout().lock();
    let written = stdout
        .write_all(text.as_bytes())
        .and_then(|()| stdout.flush());
    match written {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    }
}

/// Prints an error to stderr, before the log is set up.
fn complain(text: &str) {
    // It may quote names from a backup.
    let text = escape_controls(text.as_bytes());
    // Ignore a closed stderr.
    let _ = writeln!(std::io::stderr(), "holdfast: {text}");
}

/// Reads a file of settings. It may be a device without an end, so this stops well above the length
/// that the configuration accepts.
fn read_settings(path: &Path) -> std::io::Result<Vec<u8>> {
    const READ_BYTES_MAX: u64 = 16 << 20;
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path)?;
    std::io::Read::read_to_end(&mut std::io::Read::take(file, READ_BYTES_MAX), &mut bytes)?;
    match bytes.len() as u64 == READ_BYTES_MAX {
        true => Err(std::io::ErrorKind::FileTooLarge.into()),
        false => Ok(bytes),
    }
}
