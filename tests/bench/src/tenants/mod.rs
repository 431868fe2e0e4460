//! Measurements with many tenants.

mod api_server;
mod fleet;
mod history;
mod mix;
mod objects;
mod servers;
mod storage;
mod tally;
mod values;
mod watches;

use crate::{
    commands::CommandError,
    flag_tables,
    flags::{FlagError, Flags, help, invalid},
    server_process::Kind,
};
use fleet::Fleet;
use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
};

const ABOUT: &str = "\
Measures what ten Kubernetes control planes cost: once as ten tenants of one Holdfast, and once with
an etcd for each. Both get the same load, at the same rate. Prints CPU time, memory and latencies with
ratios, and whether the targets hold.";

/// `holdfast-bench tenants`.
pub(crate) fn run(arguments: Vec<String>) -> Result<ExitCode, CommandError> {
    let flags = Flags::parse(arguments, flag_tables::FLEET, 1)?;
    let command = flags.positional.first().map(String::as_str);
    if flags.switch("help") || command.is_none() {
        print!(
            "Usage: holdfast-bench tenants fleet [flags]\n\n{ABOUT}\n{}\n\
             Exit status: 0 success, even if a target is missed, 1 a failed request or a wrong \
             response, 2 any other error.\n",
            help(flag_tables::FLEET)
        );
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(other) = command.filter(|command| *command != "fleet") {
        return Err(CommandError::Unknown(format!("tenants {other}")));
    }
    const COUNT: &str = "a number of at least 1";
    let fleet = Fleet {
        servers: servers(&flags)?,
        members: flags.members()?,
        tenants: flags.number("tenants", 1, COUNT)?,
        rounds: flags.number("rounds", 1, COUNT)?,
        duration: flags.seconds("seconds", 1.0)?,
        warmup: flags.seconds("warmup", 0.0)?,
        rate: flags.number("rate", 1.0, "a rate of at least 1")?,
        directory: PathBuf::from(flags.text("dir")),
        output: flags.optional("out").map(PathBuf::from),
    };
    Ok(if fleet.run()? {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(1)
    })
}

/// The servers to measure with their binaries.
fn servers(flags: &Flags) -> Result<Vec<(Kind, PathBuf)>, FlagError> {
    let etcd = || {
        let given = flags.optional("etcd").map(PathBuf::from);
        given.or_else(etcd_in_path).ok_or_else(|| {
            invalid(
                "etcd",
                "",
                "the path of the binary, and there is none in PATH; or set --only holdfast",
            )
        })
    };
    Ok(match flags.text("only") {
        "" => vec![
            (Kind::Etcd, etcd()?),
            (Kind::Holdfast, holdfast_binary(flags)?),
        ],
        "etcd" => vec![(Kind::Etcd, etcd()?)],
        "holdfast" => vec![(Kind::Holdfast, holdfast_binary(flags)?)],
        other => return Err(invalid("only", other, "etcd or holdfast")),
    })
}

/// The binary that `--holdfast` names, or the one beside this program.
pub(crate) fn holdfast_binary(flags: &Flags) -> Result<PathBuf, FlagError> {
    let given = flags.optional("holdfast").map(PathBuf::from);
    given.or_else(own_holdfast).ok_or_else(|| {
        invalid(
            "holdfast",
            "",
            "the path of the binary, and there is none beside this program",
        )
    })
}

fn own_holdfast() -> Option<PathBuf> {
    let own = env::current_exe().ok()?;
    let path = own.parent()?.join("holdfast");
    path.is_file().then_some(path)
}

fn etcd_in_path() -> Option<PathBuf> {
    let folders = env::var_os("PATH")?;
    let paths = env::split_paths(&folders).map(|folder| folder.join("etcd"));
    paths.into_iter().find(|path: &PathBuf| Path::is_file(path))
}
