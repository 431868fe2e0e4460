//! `holdfast-bench faults`: what etcd's Go client notices of one sick member.

use super::comparison::{Comparison, ComparisonArguments};
use crate::{
    arguments::{positive, seconds},
    client::go::GoClient,
    load::Timing,
    report::{Outcome, Run, print_summary},
    servers::{Deployment, Fault, Program, Role},
};
use anyhow::{Result, ensure};
use clap::ValueEnum;
use holdfast_harness::go_build;
use std::{
    path::Path,
    thread::sleep,
    time::{Duration, SystemTime},
};
use tempfile::TempDir;

/// The figures of the client with all endpoints, and of the one without the sick member's.
const FIGURES: [[&str; 3]; 2] = [
    ["all: calm p99 ms", "all: p99 ms", "all: errors"],
    ["others: calm p99 ms", "others: p99 ms", "others: errors"],
];

/// Lets the last calls of the calm period finish before the fault begins.
const CALM_MARGIN: Duration = Duration::from_millis(300);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// What happens to the member [default: all]
    faults: Vec<Fault>,
    /// The member's role when the fault begins, separated by commas
    #[arg(
        long,
        value_name = "ROLES",
        value_delimiter = ',',
        default_value = "leader,follower"
    )]
    on: Vec<Role>,
    /// Time from the start of the fault to its measurement
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds(0.0))]
    after: Duration,
    /// Calls per second of each of the two clients
    #[arg(long, default_value = "100", value_parser = positive)]
    rate: f64,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all calls succeeded before the faults.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let comparison = Comparison::new(&arguments.comparison)?;
    let directory = TempDir::new()?;
    let client = directory.path().join("latency");
    go_build("clients/go-clients", &["./latency"], &client);
    let faults = match arguments.faults.as_slice() {
        [] => Fault::value_variants(),
        selected => selected,
    };
    let mut outcomes = Vec::new();
    for fault in faults {
        for role in &arguments.on {
            let title = format!("{} ({})", name(fault), name(role));
            let round = |program: &Program, _| run_once(arguments, program, &client, *fault, *role);
            outcomes.push(comparison.run(&title, round)?);
        }
    }
    print_summary(&outcomes, FIGURES.as_flattened());
    Ok(outcomes.iter().all(Outcome::passed))
}

fn name(value: &impl ValueEnum) -> String {
    value
        .to_possible_value()
        .unwrap_or_default()
        .get_name()
        .to_owned()
}

fn run_once(
    arguments: &Arguments,
    program: &Program,
    client: &Path,
    fault: Fault,
    role: Role,
) -> Result<Run> {
    ensure!(
        program.members >= 3,
        "a healthy majority needs --members of at least 3"
    );
    let mut program = program.clone();
    // Faults can be injected only if syncs and links are intercepted, so unset delays become zero.
    program.delays.sync.get_or_insert_default();
    program.delays.round_trip.get_or_insert_default();
    let deployment = Deployment::start(&program, &[])?;
    let user = deployment.add_user(&deployment.create_tenant("bench")?, "bench", None)?;
    let (all, mut others) = (deployment.endpoints(), deployment.endpoints());
    others.remove(role as usize);
    let start = |endpoints| GoClient::start(client, endpoints, &user.tls, arguments.rate);
    let clients = [start(&all)?, start(&others)?];

    let period_after = |wait| {
        sleep(wait);
        let started_at = SystemTime::now();
        sleep(arguments.timing.seconds);
        started_at..SystemTime::now()
    };
    let calm = period_after(arguments.timing.warmup);
    sleep(CALM_MARGIN);
    deployment.inject(fault, role)?;
    let faulty = period_after(arguments.after);

    let (mut figures, mut errors) = (Vec::new(), Vec::new());
    for (mut client, names) in clients.into_iter().zip(FIGURES) {
        client.stop()?;
        let (calm, faulty) = (client.calls(&calm)?, client.calls(&faulty)?);
        figures.extend(names.into_iter().zip([
            calm.p99_ms,
            faulty.p99_ms,
            faulty.errors.len() as f64,
        ]));
        if let Some(first) = calm.errors.first() {
            errors.push(format!(
                "before the fault: {first} (errors: {})",
                calm.errors.len()
            ));
        }
        if let Some(first) = faulty.errors.first() {
            eprintln!("first error during the fault: {first}");
        }
    }
    Ok(Run { figures, errors })
}
