//! The commands of `holdfast` that start no server: their help, and suggestions for unknown ones.

mod backup;
pub(crate) mod recover;

use holdfast_config::Help;
use holdfast_config::offline::{BackupCommand, JSON_ARGUMENT, OfflineCommand, RecoverAction};
use holdfast_runtime::terminal::{nearest, wrap};
use std::error::Error;
use std::path::Path;

/// Each command with its subcommands, and the rest of its usage line.
const COMMANDS: [(&str, &[&str], &str); 3] = [
    ("snapshot", &["status", "verify", "restore"], "FILE [flags]"),
    (
        "backup",
        &["list", "verify", "restore", "restore-into"],
        "[flags]",
    ),
    ("recover", &["status"], "DATA-DIRECTORY"),
];

/// Runs the command that `arguments` begin with, and returns its output or its error. `None` if
/// they begin with a flag.
pub(crate) fn run(
    program: &Path,
    arguments: &[String],
    width: usize,
) -> Option<Result<String, String>> {
    let (first, rest) = arguments.split_first()?;
    if first.starts_with('-') {
        return None;
    }
    if let (JSON_ARGUMENT, [json]) = (first.as_str(), rest) {
        return Some(match serde_json::from_str(json) {
            Ok(command) => execute(program, &command).map_err(|error| error.to_string()),
            Err(error) => Err(format!(
                "holdfastctl and holdfast must be of the same release: {error}"
            )),
        });
    }
    if first == "help" {
        return Some(Ok(Help::Common.text(width)));
    }
    let Some((name, subcommands, usage)) = COMMANDS.iter().find(|(name, ..)| name == first) else {
        return Some(Err(unknown(first)));
    };
    if rest.iter().any(|word| word == "--help" || word == "-h") {
        let text = format!(
            "Usage:\n  holdfast {name} {} {usage}\n\n\
             \"holdfastctl {name}\" runs the same commands, and its help describes them.",
            subcommands.join("|")
        );
        return Some(Ok(wrap(&text, width)));
    }
    if let Some(given) = rest.first().filter(|given| !given.starts_with('-'))
        && !subcommands.contains(&given.as_str())
    {
        let suggestion = nearest(given, subcommands.iter().copied());
        return Some(Err(format!(
            "unknown command {given:?} for \"holdfast {name}\"; the nearest known one is {suggestion:?}"
        )));
    }
    Some(match OfflineCommand::from_arguments(arguments) {
        Ok(command) => execute(program, &command).map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    })
}

fn execute(
    program: &Path,
    command: &OfflineCommand,
) -> Result<String, Box<dyn Error + Send + Sync>> {
    Ok(match command {
        OfflineCommand::Snapshot(action) => backup::run(program, action)?,
        OfflineCommand::Backup {
            archive,
            json,
            command,
        } => match command {
            BackupCommand::List => backup::list_archive(program, archive, *json)?,
            BackupCommand::Verify(point) => backup::verify_archive(program, archive, point)?,
            BackupCommand::Restore(args) => backup::restore_archive(program, archive, args)?,
            BackupCommand::RestoreInto(args) => backup::restore_into(program, archive, args)?,
        },
        OfflineCommand::StreamTenant(archive, point) => {
            backup::stream_tenant(program, archive, point)?
        }
        OfflineCommand::Recover(RecoverAction::Status { data_dir }) => recover::status(data_dir)?,
    })
}

fn unknown(given: &str) -> String {
    let names = COMMANDS.iter().map(|(name, ..)| *name);
    let suggestion = nearest(given, names.chain(["help", "--version", "--print-config"]));
    format!(
        "'{given}' is not a valid flag or command; the nearest known one is '{suggestion}'\n\
         \"holdfast\" alone starts a server. Clients use holdfastctl, as in \"holdfastctl get KEY\"."
    )
}
