//! Repeats a measurement on each server in turn.

use crate::{
    arguments::count,
    report::{Outcome, Run, Series},
    servers::{Delays, Program, Scratch, ServerArguments},
};
use anyhow::{Context, Result};
use std::{path::PathBuf, thread::available_parallelism};

#[derive(clap::Args)]
pub(crate) struct ComparisonArguments {
    /// An etcd binary to compare with
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Another Holdfast binary to compare with
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
    /// Flags for that binary instead of --server-flags; may be empty
    #[arg(
        long,
        value_name = "FLAGS",
        allow_hyphen_values = true,
        requires = "before"
    )]
    before_flags: Option<String>,
    #[command(flatten)]
    servers: ServerArguments,
    #[command(flatten)]
    delays: Delays,
    /// Measurements of each server, whose median is printed
    #[arg(long, default_value = "3", value_parser = count)]
    rounds: usize,
}

pub(crate) struct Comparison {
    programs: Vec<Program>,
    rounds: usize,
    _scratch: Scratch,
}

impl Comparison {
    /// Finds the servers, and prints the conditions of the run.
    pub(crate) fn new(arguments: &ComparisonArguments) -> Result<Self> {
        let (servers, rounds) = (&arguments.servers, arguments.rounds);
        let mut programs = vec![servers.holdfast()?];
        if let Some(path) = &arguments.before {
            let mut before = servers.program("before", path)?;
            if let Some(flags) = &arguments.before_flags {
                before.flags = flags.split_whitespace().map(str::to_owned).collect();
            }
            programs.push(before);
        }
        if let Some(path) = &arguments.etcd {
            programs.push(servers.etcd(path)?);
        }
        for program in &mut programs {
            program.delays = arguments.delays;
        }
        let (members, cores) = (servers.members, available_parallelism()?);
        println!("All have mTLS. Holdfast has profile strict, audit log and tenants.");
        println!("Members: {members}. Rounds: {rounds}. Cores for members and client: {cores}.");
        let [sync, round_trip] = [arguments.delays.sync, arguments.delays.round_trip]
            .map(|delay| delay.unwrap_or_default().as_micros() as f64 / 1e3);
        println!("Added to each sync: {sync} ms. To round trips between members: {round_trip} ms.");
        Ok(Self {
            programs,
            rounds,
            _scratch: Scratch::create(&servers.dir)?,
        })
    }

    /// The Holdfast under test. All servers have its number of members and its delays.
    pub(crate) fn holdfast(&self) -> &Program {
        &self.programs[0]
    }

    /// Like [`Self::collect`], and prints the result.
    pub(crate) fn run(
        &self,
        scenario: &str,
        measure: impl Fn(&Program, usize) -> Result<Run>,
    ) -> Result<Outcome> {
        self.collect(scenario, measure).inspect(Outcome::print)
    }

    /// Calls `measure` with each server and the number of each round. Every second round has the
    /// reverse order, so that no server always follows the same one.
    pub(crate) fn collect(
        &self,
        scenario: &str,
        measure: impl Fn(&Program, usize) -> Result<Run>,
    ) -> Result<Outcome> {
        let empty = |program: &Program| Series {
            server: program.name,
            runs: Vec::new(),
        };
        let mut series: Vec<_> = self.programs.iter().map(empty).collect();
        let mut order: Vec<_> = self.programs.iter().zip(&mut series).collect();
        for round in 1..=self.rounds {
            for (program, series) in &mut order {
                let label = format!("{scenario}, round {round}, {}", program.name);
                eprintln!("measuring {label}");
                series.runs.push(measure(program, round).context(label)?);
            }
            order.reverse();
        }
        Ok(Outcome {
            scenario: scenario.to_owned(),
            series,
        })
    }
}
