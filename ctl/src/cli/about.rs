//! What the program says about itself: help, version, completion scripts and manual pages.

use clap::{Command, Error, error::ErrorKind};

use super::{
    command::AboutCommand,
    help::{self, root},
    pflag::CommandLine,
};
use crate::{Exit, Failure};

/// The release of the etcd API that this client speaks.
const API_VERSION: &str = "3.7";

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
