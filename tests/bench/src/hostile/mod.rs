//! `holdfast-bench hostile`: what a well-behaved client B notices while A attacks the server.

mod administration;
mod attacker;
mod attacks;
mod report;
mod trial;
mod victim;
mod weights;

use crate::{
    commands::CommandError,
    deployment::{Deployment, Mode, Scratch},
    error::{BenchError, Result},
    flag_tables,
    flags::{FlagError, Flags, help, invalid},
    server_process::Kind,
    tenants::holdfast_binary,
};
use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

const ABOUT: &str = "\
Starts a server for each attack. A attacks it, while B sends 200 requests a second, holds locks and
watches a prefix. Then root limits and deletes A. Prints what B and root noticed. Without names,
runs everything in --list.";

/// The name that selects the measurement of weights.
const WEIGHTS: &str = "weights";

/// The password of all users that have one. It is useless without a client certificate.
const PASSWORD: &str = "password of the benchmark";

/// A quota that no attack reaches.
const AMPLE_QUOTA_BYTES: usize = 64 << 30;

/// The server's default of `--memory-budget-bytes`.
const DEFAULT_MEMORY_BUDGET_BYTES: u64 = 1 << 30;

/// Which servers A and B use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Placement {
    /// Both use all members.
    Together,
    /// They use different members.
    Apart,
}

/// A factor for the sizes of attacks.
#[derive(Clone, Copy)]
struct Scale(f64);

impl Scale {
    /// The scaled count. It is 0 only if `count` is.
    fn of(self, count: usize) -> usize {
        (count as f64 * self.0).ceil() as usize
    }
}

#[derive(Clone)]
struct Settings {
    binary: PathBuf,
    server_flags: Vec<String>,
    memory_budget_bytes: u64,
    members: usize,
    placement: Placement,
    /// Length of an attack at its full size.
    duration: Duration,
    scale: Scale,
    in_flight: usize,
}

impl Settings {
    fn read(flags: &Flags) -> Result<Self, FlagError> {
        let server_flags = flags.text("server-flags");
        let scale: f64 = flags.number("scale", 0.001, "a factor of at least 0.001")?;
        let placement = match flags.text("placement") {
            "together" => Placement::Together,
            "apart" => Placement::Apart,
            other => return Err(invalid("placement", other, "together or apart")),
        };
        Ok(Self {
            placement,
            binary: holdfast_binary(flags)?,
            server_flags: server_flags.split_whitespace().map(str::to_owned).collect(),
            memory_budget_bytes: memory_budget_bytes(server_flags)?,
            members: match flags.members()? {
                1 if placement == Placement::Apart => {
                    return Err(invalid("members", "1", "3, with --placement apart"));
                }
                members => members,
            },
            duration: flags.seconds("seconds", 2.0)?,
            scale: Scale(scale.min(10.0)),
            in_flight: flags.number("in-flight", 1, "a number of at least 1")?,
        })
    }

    /// Starts a fresh cluster.
    fn deploy(&self, scratch: &Scratch, quota_bytes: usize, flags: &[&str]) -> Result<Deployment> {
        let mut all_flags = vec![format!("--quota-backend-bytes={quota_bytes}")];
        all_flags.extend(flags.iter().map(ToString::to_string));
        all_flags.extend_from_slice(&self.server_flags);
        Deployment::start(scratch, &scratch.programs[0], self.members, &all_flags)
    }

    /// Length of the measurement without an attack.
    fn calm_duration(&self) -> Duration {
        self.duration * 2 / 5
    }
}

fn memory_budget_bytes(server_flags: &str) -> Result<u64, FlagError> {
    let Some((_, rest)) = server_flags.rsplit_once("-memory-budget-bytes") else {
        return Ok(DEFAULT_MEMORY_BUDGET_BYTES);
    };
    let mut words = rest.trim_start_matches('=').split_whitespace();
    let value = words.next().unwrap_or_default();
    value
        .parse()
        .map_err(|_| invalid("server-flags", value, "a memory budget in bytes"))
}

/// `holdfast-bench hostile`.
pub(crate) fn run(arguments: Vec<String>) -> Result<ExitCode, CommandError> {
    let flags = Flags::parse(arguments, flag_tables::HOSTILE, usize::MAX)?;
    if flags.switch("help") {
        print!(
            "Usage: holdfast-bench hostile [NAME]... [flags]\n\n{ABOUT}\n{}\n\
             Exit status: 0 success, even if a target is missed, 1 a requirement does not hold, \
             2 any other error.\n",
            help(flag_tables::HOSTILE)
        );
        return Ok(ExitCode::SUCCESS);
    }
    if flags.switch("list") {
        for attack in attacks::ALL {
            println!("{:<20} {}", attack.name, attack.about);
        }
        println!("{WEIGHTS:<20} no attack: shares of ten users or tenants with different weights");
        return Ok(ExitCode::SUCCESS);
    }
    let names = &flags.positional;
    let known: Vec<_> = attacks::ALL
        .iter()
        .map(|a| a.name)
        .chain([WEIGHTS])
        .collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(BenchError::UnknownName(name.clone(), known.join(", ")).into());
    }
    let modes = Mode::selected(&flags)?;
    let settings = Settings::read(&flags)?;
    let servers = [(Kind::Holdfast, settings.binary.clone())];
    let scratch = Scratch::open(Path::new(flags.text("dir")), &servers)?;
    let verdicts: Vec<_> = modes
        .iter()
        .flat_map(|mode| run_mode(&settings, &scratch, *mode, names))
        .collect();
    let passed = verdicts.iter().filter(|passed| **passed).count();
    println!("\n{passed} of {} passed", verdicts.len());
    Ok(ExitCode::from(u8::from(passed < verdicts.len())))
}

/// Prints the tables of one mode, and returns whether each measurement passed.
fn run_mode(settings: &Settings, scratch: &Scratch, mode: Mode, names: &[String]) -> Vec<bool> {
    let is_selected = |name: &str| names.is_empty() || names.iter().any(|given| given == name);
    let verdict = |name: &str, result: Result<bool>| {
        result.unwrap_or_else(|error| {
            println!("{name:<20} FAIL, not measured: {error}");
            false
        })
    };
    let mut verdicts = Vec::new();
    for attack in attacks::ALL
        .iter()
        .filter(|attack| is_selected(attack.name))
    {
        if !attack.applies_to(mode) {
            println!("{:<20} skipped: only between tenants", attack.name);
            continue;
        }
        if verdicts.is_empty() {
            report::print_heading(settings, mode);
        }
        let row = trial::run(settings, scratch, mode, attack);
        verdicts.push(verdict(
            attack.name,
            row.map(|row| row.print(attack.name, settings)),
        ));
    }
    if is_selected(WEIGHTS) {
        verdicts.push(verdict(WEIGHTS, weights::run(settings, scratch, mode)));
    }
    verdicts
}
