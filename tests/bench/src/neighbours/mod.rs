//! `holdfast-bench neighbours`: what a busy and a quiet client, both honest, cost each other.

mod client;
mod table;

use crate::{
    commands::CommandError,
    deployment::{Deployment, Identity, Mode, Program, Scratch},
    error::{BenchError, Result},
    flag_tables,
    flags::{Flags, help},
    server_process::Kind,
    tenants::holdfast_binary,
};
use client::{
    Operation::{self, CompareAndPut, GuardedPut, List, Put},
    Pace::{self, InFlight, PerSecond},
    Record, STORED, STORED_KEYS, Workload,
};
use std::{
    path::Path,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};
use table::{Row, Run};

const ABOUT: &str = "\
Measures a busy client alone, and beside a quiet client that puts a small key 20 times a second.
With --etcd, also measures both on etcd. Without names, runs all cases.";

/// The cases share a deployment. Those that write most come last, so that their flushes and
/// compactions do not disturb the others.
const CASES: &[(&str, Workload)] = &[
    ("list", workload(List { keys: 500 }, 0, InFlight(8))),
    (
        "guard-1900",
        workload(GuardedPut { keys: 1_900 }, 256, InFlight(1)),
    ),
    (
        "guard-2100",
        workload(GuardedPut { keys: STORED_KEYS }, 256, InFlight(1)),
    ),
    (
        "update-800k",
        workload(CompareAndPut { keys: 1 }, 800 << 10, PerSecond(4)),
    ),
    ("put", workload(Put, 256, InFlight(100))),
    (
        "update-4k",
        workload(CompareAndPut { keys: 1_000 }, 4 << 10, InFlight(50)),
    ),
];

const QUIET: Workload = workload(Put, 64, PerSecond(20));

const fn workload(operation: Operation, value_bytes: usize, pace: Pace) -> Workload {
    Workload {
        operation,
        value_bytes,
        pace,
    }
}

struct Settings {
    cases: Vec<(&'static str, Workload)>,
    server_flags: Vec<String>,
    members: usize,
    rounds: usize,
    warmup: Duration,
    duration: Duration,
}

/// `holdfast-bench neighbours`.
pub(crate) fn run(arguments: Vec<String>) -> Result<ExitCode, CommandError> {
    let flags = Flags::parse(arguments, flag_tables::NEIGHBOURS, usize::MAX)?;
    let known: Vec<_> = CASES.iter().map(|(name, _)| *name).collect();
    if flags.switch("help") {
        print!(
            "Usage: holdfast-bench neighbours [CASE]... [flags]\n\n{ABOUT}\n{}\nCases: {}\n\n\
             Exit status: 0 success, even if a target is missed, 1 a request to Holdfast failed, \
             2 any other error.\n",
            help(flag_tables::NEIGHBOURS),
            known.join(", ")
        );
        return Ok(ExitCode::SUCCESS);
    }
    let names = &flags.positional;
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(BenchError::UnknownName(name.clone(), known.join(", ")).into());
    }
    let mut cases = CASES.to_vec();
    cases.retain(|(name, _)| names.is_empty() || names.iter().any(|given| given == name));
    let server_flags = flags.text("server-flags").split_whitespace();
    let settings = Settings {
        cases,
        server_flags: server_flags.map(str::to_owned).collect(),
        members: flags.members()?,
        rounds: flags.number("rounds", 1, "a number of at least 1")?,
        warmup: flags.seconds("warmup", 0.0)?,
        duration: flags.seconds("seconds", 0.1)?,
    };
    let modes = Mode::selected(&flags)?;
    let mut servers = vec![(Kind::Holdfast, holdfast_binary(&flags)?)];
    servers.extend(flags.optional("etcd").map(|path| (Kind::Etcd, path.into())));
    let scratch = Scratch::open(Path::new(flags.text("dir")), &servers)?;
    let mut errors = 0;
    for mode in modes {
        errors += run_mode(&settings, &scratch, *mode)?;
    }
    Ok(ExitCode::from(u8::from(errors > 0)))
}

/// Prints the tables of one mode, and returns the number of failed requests to Holdfast.
fn run_mode(settings: &Settings, scratch: &Scratch, mode: Mode) -> Result<u64> {
    let start = |program| Neighbours::start(settings, scratch, program, mode);
    let holdfast = start(&scratch.programs[0])?;
    let etcd = scratch.programs.get(1).map(start).transpose()?;
    table::print_heading(settings, mode);
    let mut rows = Vec::new();
    for &(name, workload) in &settings.cases {
        let mut row = Row {
            name,
            is_paced: matches!(workload.pace, PerSecond(_)),
            ..Row::default()
        };
        let mut order = vec![
            (&holdfast, None, &mut row.alone),
            (&holdfast, Some(QUIET), &mut row.beside),
        ];
        if let Some(etcd) = &etcd {
            order.push((etcd, Some(QUIET), &mut row.etcd));
        }
        for round in 0..settings.rounds {
            for (position, (server, quiet, runs)) in order.iter_mut().enumerate() {
                let label = format!("{name}-{round}-{position}");
                runs.push(server.measure(settings, &label, workload, *quiet)?);
            }
            order.reverse();
        }
        row.print_figures();
        rows.push(row);
    }
    table::print_verdicts(&rows);
    Ok(rows.iter().map(Row::holdfast_errors).sum())
}

/// A deployment with the two users.
struct Neighbours {
    busy: Identity,
    quiet: Identity,
    _deployment: Deployment,
}

impl Neighbours {
    fn start(
        settings: &Settings,
        scratch: &Scratch,
        program: &Program,
        mode: Mode,
    ) -> Result<Self> {
        let flags: &[String] = match program.kind {
            Kind::Etcd => &[],
            _ => &settings.server_flags,
        };
        let deployment = Deployment::start(scratch, program, settings.members, flags)?;
        let mut tenant = deployment.create_tenant("a")?;
        let busy = deployment.add_user(&tenant, "busy", None)?;
        deployment.store_keys(&busy, STORED, STORED_KEYS)?;
        if mode == Mode::Tenants {
            tenant = deployment.create_tenant("b")?;
        }
        Ok(Self {
            busy,
            quiet: deployment.add_user(&tenant, "quiet", None)?,
            _deployment: deployment,
        })
    }

    /// Runs the clients once. `label` separates their keys from those of other runs.
    fn measure(
        &self,
        settings: &Settings,
        label: &str,
        busy: Workload,
        quiet: Option<Workload>,
    ) -> Result<Run> {
        let quiet =
            quiet.map(|quiet| client::start(&self.quiet, format!("/quiet/{label}/"), quiet));
        let quiet = quiet.transpose()?;
        let busy = client::start(&self.busy, format!("/busy/{label}/"), busy)?;
        let begin = Instant::now() + settings.warmup;
        thread::sleep(settings.warmup + settings.duration);
        let busy = busy.stop()?;
        let quiet = match quiet {
            Some(quiet) => quiet.stop()?,
            None => Record::default(),
        };
        Ok(Run::new(busy, quiet, &(begin..begin + settings.duration)))
    }
}
