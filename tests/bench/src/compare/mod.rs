//! Runs the same loads against etcd, Holdfast and the do-nothing server, in turn, and prints
//! ratios.
//!
//! The speed of the machine varies over time (other tenants, CPU clocks, disks), so only results
//! measured within seconds of each other are comparable. Each round runs every server once, every
//! second round in reverse order, and ratios are computed within a round.

mod cases;
mod million;
mod results;
mod table;

use crate::{
    deployment::{Deployment, Scratch},
    error::{BenchError, Result},
    load,
    progress::Progress,
    server_process::{Kind, failed},
};
use cases::{CASES, Case, MILLION_KEYS};
use results::{Results, Run};
use std::{fs, path::PathBuf, time::Duration};

/// The settings of a comparison.
pub(crate) struct Comparison {
    pub(crate) etcd: Option<PathBuf>,
    pub(crate) holdfast: Option<PathBuf>,
    pub(crate) before: Option<PathBuf>,
    pub(crate) rounds: usize,
    pub(crate) duration: Duration,
    pub(crate) warmup: Duration,
    pub(crate) cases: Vec<&'static Case>,
    /// Number of keys in the million-key cases.
    pub(crate) million: u64,
    /// Parent of the temporary data directories.
    pub(crate) directory: PathBuf,
    pub(crate) output: PathBuf,
    pub(crate) progress: Progress,
}

/// Parses a comma-separated list of cases; an empty list means all.
pub(crate) fn select(list: &str) -> Result<Vec<&'static Case>> {
    if list.is_empty() {
        return Ok(CASES.iter().collect());
    }
    list.split(',')
        .map(|name| {
            Case::named(name)
                .ok_or_else(|| BenchError::UnknownName(name.to_owned(), names().join(", ")))
        })
        .collect()
}

/// The names of all cases.
pub(crate) fn names() -> Vec<&'static str> {
    CASES.iter().map(|case| case.name).collect()
}

impl Comparison {
    /// Runs the comparison, prints each case when it is finished, and the verdicts at the end.
    /// Returns true if all targets were met and all requests succeeded.
    pub(crate) fn run(&self) -> Result<bool> {
        let scratch = Scratch::open(&self.directory, &self.kinds())?;
        let programs = scratch.programs.iter();
        let versions = programs.map(|program| (program.kind, program.version.clone()));
        let mut results = Results::new(self, versions.collect());
        if scratch.is_in_memory() {
            results.fail(format!("{} is in memory", self.directory.display()));
        }
        println!(
            "medians of {} rounds of {} s, interleaved",
            results.rounds, results.seconds
        );
        let site = Site {
            comparison: self,
            scratch: &scratch,
        };
        for case in &self.cases {
            if !case.name.starts_with(MILLION_KEYS) {
                site.interleave(case, &mut results);
                print!("{}", table::case(&results, case));
            }
        }
        million::run(&site, &mut results);
        print!("{}", table::verdicts(&results));
        let file = fs::File::create(&self.output)
            .map_err(failed(format!("create {}", self.output.display())))?;
        serde_json::to_writer_pretty(file, &results.document())?;
        println!("\nEvery run: {}", self.output.display());
        Ok(results.good())
    }

    fn kinds(&self) -> Vec<(Kind, PathBuf)> {
        let noop = std::env::current_exe().ok();
        [
            (Kind::Etcd, self.etcd.clone()),
            (Kind::Holdfast, self.holdfast.clone()),
            (Kind::Before, self.before.clone()),
            (Kind::Noop, noop),
        ]
        .into_iter()
        .filter_map(|(kind, binary)| binary.map(|binary| (kind, binary)))
        .collect()
    }
}

/// The environment of the cases.
struct Site<'a> {
    comparison: &'a Comparison,
    scratch: &'a Scratch,
}

impl Site<'_> {
    /// Starts every server that supports the case, with an empty data directory. A server that
    /// fails to start is recorded as a failure and skipped.
    fn servers(&self, case: &Case, results: &mut Results) -> Vec<Deployment> {
        let mut servers = Vec::new();
        for program in &self.scratch.programs {
            if !program.kind.stores() && !case.noop {
                continue;
            }
            match Deployment::start_with_user(self.scratch, program, 1) {
                Ok(server) => servers.push(server),
                Err(error) => results.fail(format!("{}: {error}", case.name)),
            }
        }
        servers
    }

    /// Runs all rounds of one case.
    fn interleave(&self, case: &'static Case, results: &mut Results) {
        let servers = self.servers(case, results);
        for round in 0..self.comparison.rounds {
            self.round(case, round, &servers, round > 0, results);
        }
    }

    /// Runs the case once against each server.
    fn round(
        &self,
        case: &'static Case,
        round: usize,
        servers: &[Deployment],
        skip_setup: bool,
        results: &mut Results,
    ) {
        let mut order: Vec<_> = servers.iter().collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for server in order {
            eprintln!(
                "{} round {}/{}: {}",
                case.name,
                round + 1,
                self.comparison.rounds,
                server.kind().name()
            );
            let settings = load::Settings {
                pids: server.pids(),
                duration: self.comparison.duration,
                warmup: self.comparison.warmup,
                skip_setup: skip_setup || !server.kind().stores(),
                ..self.settings(case, server)
            };
            match load::run(case.load, &settings, self.comparison.progress) {
                Ok(report) => results.add(Run {
                    case: case.name,
                    server: server.kind(),
                    round,
                    report,
                }),
                Err(error) => results.fail(format!(
                    "{} on {}: {error}",
                    case.name,
                    server.kind().name()
                )),
            }
        }
    }

    fn settings(&self, case: &Case, server: &Deployment) -> load::Settings {
        let settings = case.settings(server.dialers().swap_remove(0));
        if case.name.starts_with(MILLION_KEYS) {
            load::Settings {
                keys: self.comparison.million,
                ..settings
            }
        } else {
            settings
        }
    }
}
