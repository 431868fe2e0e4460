//! The variables `ETCDCTL_*`, which stand in for global flags.
//!
//! clap's `env` cannot be used: etcdctl ignores an empty variable, and has another exit code for an
//! invalid variable than for an invalid flag.

use std::{error::Error, ffi::OsString};

use clap::{Arg, ArgMatches, Args, Command, parser::ValueSource};

use super::{global_args::GlobalArgs, pflag::CommandLine};
use crate::{Exit, Failure, go_syntax::quote};

/// Returns `--flag=value` for each variable whose flag is not in `given`.
pub(super) fn flags(
    command: &Command,
    given: &ArgMatches,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Vec<OsString>, Failure> {
    let (globals, mut flags) = (globals(), Vec::new());
    for (id, name) in with_variable(&globals, command) {
        let variable = variable(name);
        let value = environment(&variable).unwrap_or_default();
        if value.is_empty() || given.value_source(id) == Some(ValueSource::CommandLine) {
            continue;
        }
        let flag = format!("--{name}={value}");
        if let Err(error) = CommandLine::new(&globals, [&flag]).matches() {
            let (value, reason) = (quote(value.as_bytes()), error.source().unwrap_or(&error));
            let text = format!("invalid value {value} for {variable}: {reason}");
            return Err(Failure::new(Exit::BadArguments, text));
        }
        flags.push(flag.into());
    }
    Ok(flags)
}

/// The global flags as variables, without secrets.
pub(super) fn describe(command: &Command, matches: &ArgMatches) -> String {
    let mut text = String::new();
    for (id, name) in with_variable(&globals(), command) {
        let values = matches.get_raw(id).into_iter().flatten();
        let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
        let value = values.join(",");
        let shown = match name {
            "user" => value.split(':').next().unwrap_or_default(),
            "password" | "auth-jwt-token" if !value.is_empty() => "***",
            _ => &value,
        };
        text += &format!("{}={shown}\n", variable(name));
    }
    text
}

fn globals() -> Command {
    GlobalArgs::augment_args(Command::new("holdfastctl").disable_help_flag(true))
}

/// The ids and names of the global flags that have a variable. A flag that `command` redefines has
/// no variable, such as `--user` of `cert create-client`.
fn with_variable<'a>(globals: &'a Command, command: &Command) -> Vec<(&'a str, &'a str)> {
    let is_replaced = |flag: &Arg| {
        command
            .get_arguments()
            .any(|own| own.get_id() == flag.get_id())
    };
    let mut flags: Vec<_> = globals
        .get_arguments()
        .filter(|flag| flag.get_id() != "help" && !is_replaced(flag))
        .filter_map(|flag| Some((flag.get_id().as_str(), flag.get_long()?)))
        .collect();
    flags.sort_unstable();
    flags
}

fn variable(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}
