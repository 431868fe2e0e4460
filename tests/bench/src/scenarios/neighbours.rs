//! `holdfast-bench neighbours`: what a busy and a quiet client, both honest, cost each other.

use super::{
    comparison::{Comparison, ComparisonArguments},
    scenario::{Scenario, names},
};
use crate::{
    arguments::{Mode, is_selected},
    load::{
        Class, Job, Measurement,
        Operation::{GuardedPut, List, Put, Update},
        Pace::{InFlight, PerSecond},
        Timing, Workload, measure,
    },
    report::{Outcome, Run, print_summary},
    servers::{Deployment, Program},
};
use anyhow::Result;

/// What the busy client does.
const CASES: &[Scenario] = &[
    Scenario {
        name: "list",
        about: "lists of 500 keys, 8 in flight",
        workload: Workload::new(List(500), InFlight(8))
            .stored_keys(500)
            .value_bytes(100),
    },
    Scenario {
        name: "scan",
        about: "lists of 50,000 keys in pages of 10,000, one at a time",
        workload: Workload::new(List(10_000), InFlight(1)).stored_keys(50_000),
    },
    Scenario {
        name: "guard-1900",
        about: "puts that compare the revisions of 1,900 keys, one at a time",
        workload: Workload::new(GuardedPut, InFlight(1)).stored_keys(1_900),
    },
    Scenario {
        name: "guard-2100",
        about: "the same with 2,100 keys",
        workload: Workload::new(GuardedPut, InFlight(1)).stored_keys(2_100),
    },
    Scenario {
        name: "update-800k",
        about: "four compare-and-puts of 800 KiB a second",
        workload: Workload::new(Update, PerSecond(4.0))
            .keys(40)
            .value_bytes(800 << 10),
    },
    Scenario {
        name: "put",
        about: "puts of 256 bytes, 100 in flight",
        workload: Workload::new(Put, InFlight(100)).keys(10_000),
    },
    Scenario {
        name: "update-4k",
        about: "compare-and-puts of 4 KiB, 50 in flight",
        workload: Workload::new(Update, InFlight(50))
            .keys(1_000)
            .value_bytes(4 << 10),
    },
];

const QUIET: Workload = Workload::new(Put, PerSecond(20.0)).value_bytes(64);

const BUSY_RATE: &str = "busy requests/s";
const BUSY_SHARE: &str = "share of its rate alone";
const QUIET_P50: &str = "quiet p50 ms";
const QUIET_P99: &str = "quiet p99 ms";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// What the busy client does [default: all]
    #[arg(value_parser = names(CASES))]
    cases: Vec<String>,
    /// What the two clients are, separated by commas; on etcd, they are always users
    #[arg(long, value_delimiter = ',', default_value = "tenants")]
    mode: Vec<Mode>,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let comparison = Comparison::new(&arguments.comparison)?;
    let mut outcomes = Vec::new();
    for mode in &arguments.mode {
        for Scenario { name, workload, .. } in CASES {
            if is_selected(&arguments.cases, name) {
                let title = format!("{name} ({})", mode.name());
                outcomes.push(comparison.run(&title, |program, round| {
                    run_once(program, round, *mode, *workload, arguments.timing)
                })?);
            }
        }
    }
    print_summary(&outcomes, &[BUSY_RATE, BUSY_SHARE, QUIET_P50, QUIET_P99]);
    Ok(outcomes.iter().all(Outcome::passed))
}

fn run_once(
    program: &Program,
    round: usize,
    mode: Mode,
    workload: Workload,
    timing: Timing,
) -> Result<Run> {
    let deployment = Deployment::start(program, &[])?;
    let mut tenant = deployment.create_tenant("a")?;
    let user = deployment.add_user(&tenant, "busy", None)?;
    let busy = Job::new(workload, &user.dialers, "/busy/");
    busy.store()?;
    if mode == Mode::Tenants {
        tenant = deployment.create_tenant("b")?;
    }
    let user = deployment.add_user(&tenant, "quiet", None)?;
    let quiet = Job::new(QUIET, &user.dialers, "/quiet/");

    let pids = deployment.pids();
    let alone = || measure(vec![vec![busy.clone()]], &pids, timing);
    let both = || measure(vec![vec![busy.clone()], vec![quiet]], &pids, timing);
    // The second measurement finds more data, so the order alternates.
    if round.is_multiple_of(2) {
        let both = both()?;
        Ok(figures(&alone()?, &both))
    } else {
        Ok(figures(&alone()?, &both()?))
    }
}

fn figures(alone: &Measurement, both: &Measurement) -> Run {
    let (busy, quiet, requests) = (&both.clients[0], &both.clients[1], Class::REQUESTS);
    Run {
        figures: vec![
            (BUSY_RATE, busy.rate(requests)),
            (BUSY_SHARE, busy.rate(requests) / alone.total.rate(requests)),
            ("busy p50 ms", busy.latency_ms(requests, 50.0)),
            ("busy p99 ms", busy.latency_ms(requests, 99.0)),
            (QUIET_P50, quiet.latency_ms(requests, 50.0)),
            (QUIET_P99, quiet.latency_ms(requests, 99.0)),
            ("quiet slowest ms", quiet.latency_ms(requests, 100.0)),
            ("server CPU µs/request", both.server_cpu_micros(requests)),
        ],
        errors: [alone.errors(), both.errors()].concat(),
    }
}
