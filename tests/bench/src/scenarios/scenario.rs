//! Named workloads, and the flags that change them.

use crate::{
    arguments::{count, positive},
    client::dialer::Dialer,
    load::{Job, Pace, Workload},
};
use anyhow::Result;
use clap::builder::{PossibleValue, PossibleValuesParser};

pub(super) struct Scenario {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) workload: Workload,
}

/// Accepts the names of these scenarios, and lists them in the help.
pub(super) fn names(scenarios: &[Scenario]) -> PossibleValuesParser {
    let value = |scenario: &Scenario| PossibleValue::new(scenario.name).help(scenario.about);
    PossibleValuesParser::new(scenarios.iter().map(value))
}

#[derive(clap::Args)]
#[command(next_help_heading = "Changes to the scenario")]
pub(super) struct Overrides {
    /// Requests in flight, as a closed loop
    #[arg(long, value_parser = count)]
    in_flight: Option<usize>,
    /// Requests per second, as an open loop
    #[arg(long, value_parser = positive, conflicts_with = "in_flight")]
    rate: Option<f64>,
    /// Connections, spread over the members
    #[arg(long, value_parser = count)]
    connections: Option<usize>,
    /// Number of keys
    // The numbers in keys have seven digits.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..10_000_000))]
    keys: Option<u32>,
    /// Size of a value
    #[arg(long, value_parser = count)]
    value_bytes: Option<usize>,
    /// Copies of the load, each with its own thread, connections and keys
    #[arg(long, default_value = "1", value_parser = count)]
    clients: usize,
}

impl Overrides {
    /// Applies the flags to `workload`, stores its keys, and returns the jobs of each client.
    pub(super) fn prepare(
        &self,
        workload: Workload,
        dialers: &[Dialer],
        prefix: &str,
    ) -> Result<Vec<Vec<Job>>> {
        let closed_loop = self.in_flight.map(Pace::InFlight);
        let open_loop = self.rate.map(Pace::PerSecond);
        let workload = Workload {
            pace: closed_loop.or(open_loop).unwrap_or(workload.pace),
            connections: self.connections.unwrap_or(workload.connections),
            keys: self.keys.map_or(workload.keys, |keys| keys as usize),
            value_bytes: self.value_bytes.unwrap_or(workload.value_bytes),
            ..workload
        };
        let client = |number| {
            let job = Job::new(workload, dialers, &format!("{prefix}{number}/"));
            job.store()?;
            Ok(vec![job])
        };
        (0..self.clients).map(client).collect()
    }
}
