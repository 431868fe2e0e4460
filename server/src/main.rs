//! The `holdfast` server: listeners, gRPC services, HTTP endpoints, metrics, and the node's startup
//! and shutdown.
//!
//! This crate connects the others and must not duplicate their responsibilities: no MVCC rules, no
//! raft, no rustls, no fjall.

mod background;
mod boot;
mod calls;
mod gateway;
mod grpc;
mod lifecycle;
mod listeners;
mod metrics;
mod monitoring;
mod moves;
mod security;
mod v2;

use holdfast_config::{Help, Outcome};
use holdfast_node::bootstrap::settings;
use holdfast_node::version;
use holdfast_runtime::terminal::escape_controls;
use std::io::Write;
use std::process::ExitCode;

/// jemalloc suits many small allocations that other threads free, and returns unused memory to the
/// system. Its settings are in `.cargo/config.toml`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let args: Result<Vec<String>, _> = args.map(std::ffi::OsString::into_string).collect();
    let mut args = match args {
        Ok(args) => args,
        Err(arg) => {
            print_error(&format!("{:?} is not valid UTF-8", arg.to_string_lossy()));
            return ExitCode::FAILURE;
        }
    };
    let width = holdfast_runtime::terminal::width_of(std::io::stdout());
    match args.first().map(String::as_str) {
        Some("help") => return print_output(&Help::Common.text(width)),
        Some(word) if !word.starts_with('-') => {
            print_error(&format!(
                "'{word}' is not a valid flag. This program only starts a server. Clients, backups and restores use holdfastctl, as in \"holdfastctl get KEY\"."
            ));
            return ExitCode::FAILURE;
        }
        _ => {}
    }
    if settings::prints_unit_settings(&args) {
        args.extend(settings::unit_flag());
    }
    match holdfast_config::load(
        program.as_ref(),
        args,
        std::env::vars_os(),
        settings::read_file,
    ) {
        Ok(Outcome::Help(help)) => print_output(&help.text(width)),
        Ok(Outcome::PrintConfig(text)) => print_output(&text),
        Ok(Outcome::Version) => print_output(&version::text()),
        Ok(Outcome::Serve(config)) => match settings::adopt_service_variables(&config) {
            Ok(()) => lifecycle::run(*config),
            Err(error) => {
                print_error(&format!("cannot apply --env-file: {error}"));
                ExitCode::FAILURE
            }
        },
        Err(error) => {
            print_error(&error.to_string());
            lifecycle::exit_code::of(&error).code().into()
        }
    }
}

/// Prints to stdout. A closed pipe is not an error.
fn print_output(text: &str) -> ExitCode {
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
fn print_error(text: &str) {
    // An error may quote untrusted names from a backup.
    let text = escape_controls(text.as_bytes());
    // Ignore a closed stderr.
    let _ = writeln!(std::io::stderr(), "holdfast: {text}");
}
