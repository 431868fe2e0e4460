//! The commands of `holdfast` that start no server: their help, and suggestions for unknown ones.

mod backup;
pub(crate) mod recover;

use holdfast_config::Help;
use holdfast_terminal::{nearest, wrap};
use std::path::Path;

/// Each command with its subcommands, and the rest of its usage line.
const COMMANDS: [(&str, &[&str], &str); 3] = [
    ("snapshot", &["status", "verify", "restore"], "FILE [flags]"),
    ("backup", &["list", "verify", "restore"], "[flags]"),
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
    if first == "help" {
        return Some(Ok(Help::Common.text(width)));
    }
    let Some((name, subcommands, usage)) = COMMANDS.iter().find(|(name, ..)| name == first) else {
        return Some(Err(unknown(first)));
    };
    if rest.iter().any(|word| word == "--help" || word == "-h") {
        let text = format!(
            "Usage:\n  holdfast {name} {} {usage}\n\n\
             \"holdfastctl {name}\" runs the same commands, and its help describes them. \
             Here, the value of a flag must follow an equals sign.",
            subcommands.join("|")
        );
        return Some(Ok(wrap(&text, width)));
    }
    if let Some(given) = rest.first().filter(|given| !given.starts_with('-'))
        && !subcommands.contains(&given.as_str())
    {
        let meant = nearest(given, subcommands.iter().copied());
        return Some(Err(format!(
            "unknown command {given:?} for \"holdfast {name}\"; the nearest known one is {meant:?}"
        )));
    }
    Some(match *name {
        "snapshot" => backup::run(program, rest).map_err(|error| error.to_string()),
        "backup" => backup::run_on_archive(program, rest).map_err(|error| error.to_string()),
        _ => recover::run(rest).map_err(|error| error.to_string()),
    })
}

fn unknown(given: &str) -> String {
    let names = COMMANDS.iter().map(|(name, ..)| *name);
    let meant = nearest(given, names.chain(["help", "--version", "--print-config"]));
    format!(
        "'{given}' is not a valid flag or command; the nearest known one is '{meant}'\n\
         \"holdfast\" alone starts a server. Clients use holdfastctl, as in \"holdfastctl get KEY\"."
    )
}
