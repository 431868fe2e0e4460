//! `holdfast-bench load`: a scenario of `compare` against servers that are already running.

use super::{
    compare::{SCENARIOS, figures},
    scenario::{Overrides, names},
};
use crate::{
    client::dialer::Dialer,
    load::{Timing, measure},
    report::{Outcome, Series},
};
use anyhow::{Context, Result};
use holdfast_certs::ClientTlsSettings;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// What to measure
    #[arg(value_parser = names(SCENARIOS))]
    scenario: String,
    /// Client URLs of the members, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "http://127.0.0.1:2379")]
    endpoint: Vec<String>,
    /// Process ids of the members, separated by commas, to measure their CPU time and memory
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// The CA of the server's certificate [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Name in the server's certificate, if it is not the host of the URL
    #[arg(long)]
    server_name: Option<String>,
    /// Prefix of all keys
    #[arg(long, default_value = "/bench/")]
    prefix: String,
    /// Do not write the keys that the scenario reads, because an earlier run did
    #[arg(long)]
    skip_setup: bool,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    timing: Timing,
    #[command(flatten)]
    overrides: Overrides,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let tls = ClientTlsSettings {
        ca_file: arguments.cacert.clone(),
        cert_file: arguments.cert.clone(),
        key_file: arguments.key.clone(),
        server_name: arguments.server_name.clone(),
        ..ClientTlsSettings::default()
    };
    let dialers = arguments.endpoint.iter().map(|url| Dialer::new(url, &tls));
    let dialers: Vec<_> = dialers.collect::<Result<_>>()?;
    let scenario = arguments.scenario.clone();
    let found = SCENARIOS.iter().find(|known| known.name == scenario);
    let mut workload = found.context("unknown scenario")?.workload;
    workload.is_stored &= !arguments.skip_setup;
    workload.connections = workload.connections.next_multiple_of(dialers.len());

    let clients = arguments
        .overrides
        .prepare(workload, &dialers, &arguments.prefix)?;
    let measurement = measure(clients, &arguments.pid, arguments.timing)?;
    let run = figures(workload, &measurement);
    let passed = run.errors.is_empty();
    if arguments.json {
        println!("{:#}", run.to_json());
    } else {
        let series = vec![Series {
            server: "server",
            runs: vec![run],
        }];
        Outcome { scenario, series }.print();
    }
    Ok(passed)
}
