//! What the program says about itself: help, version, completion scripts and manual pages.

use std::{any::TypeId, time::Duration};

use clap::{Command, CommandFactory, Error, error::ErrorKind};

use super::{
    command::{AboutCommand, Cli},
    help,
    pflag::CommandLine,
};
use crate::{Exit, Failure, output};

/// The release of the etcd API that this client speaks.
const API_VERSION: &str = "3.7";

/// All commands and flags.
pub(super) fn root() -> Command {
    with_short_labels(Cli::command()).term_width(output::width())
}

/// Names numbers and durations by their type, and hides the defaults that mean "not set".
fn with_short_labels(command: Command) -> Command {
    command.mut_subcommands(with_short_labels).mut_args(|arg| {
        let is_unset =
            matches!(arg.get_default_values(), [value] if value.is_empty() || value == "0");
        let arg = arg.hide_default_value(is_unset);
        match arg.get_value_parser().type_id() {
            id if id == TypeId::of::<Duration>() => arg.value_name("DURATION"),
            id if id == TypeId::of::<i64>() => arg.value_name("N"),
            _ => arg,
        }
    })
}

/// The text to print, if `error` is a request for help or for the version.
pub(super) fn requested(root: &Command, line: &CommandLine<'_>, error: &Error) -> Option<String> {
    match error.kind() {
        ErrorKind::DisplayVersion => Some(version()),
        // As in etcdctl, a missing command is no error.
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand => {
            // `help lease grant` asks for the same as `lease grant --help`.
            let words = line.words().into_iter().skip(1);
            let line = CommandLine::new(root, words.filter(|word| word != "help"));
            Some(help::text(line.names()))
        }
        _ => None,
    }
}

/// Runs the command, and returns its output.
pub(super) fn run(command: &AboutCommand) -> Result<String, Failure> {
    match command {
        AboutCommand::Version => Ok(version()),
        AboutCommand::Options => {
            let mut root = root().help_template("{options}{after-help}");
            Ok(root.render_help().to_string())
        }
        AboutCommand::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut root(), "holdfastctl", &mut script);
            Ok(String::from_utf8_lossy(&script).into_owned())
        }
        AboutCommand::Man { directory } => {
            clap_mangen::generate_to(help::commands(), directory).map_err(|error| {
                let text = format!("cannot write to {}: {error}", directory.display());
                Failure::new(Exit::Error, text)
            })?;
            Ok(String::new())
        }
    }
}

fn version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!("holdfastctl version: {version}\nAPI version: {API_VERSION}\n")
}
