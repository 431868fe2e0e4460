//! `holdfast-bench compare`: one kind of request at a time, from one user.

use super::{
    comparison::{Comparison, ComparisonArguments},
    scenario::{Overrides, Scenario, names},
};
use crate::{
    arguments::is_selected,
    load::{
        Class, Measurement,
        Operation::{Count, Get, LeaseGrant, LeaseKeepAlive, List, Put, Update},
        Pace::{InFlight, PerSecond},
        Timing, Watches, Workload, measure,
    },
    report::{Outcome, Run, print_summary},
    servers::{Deployment, Program},
};
use anyhow::Result;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "put-1",
        about: "puts of 256 bytes, one at a time",
        workload: Workload::new(Put, InFlight(1)),
    },
    Scenario {
        name: "put",
        about: "puts of 256 bytes, 100 in flight",
        workload: Workload::new(Put, InFlight(100)),
    },
    Scenario {
        name: "txn",
        about: "compare-and-puts of 256 bytes, 100 in flight",
        workload: Workload::new(Update, InFlight(100)).stored_keys(10_000),
    },
    Scenario {
        name: "update-4k",
        about: "compare-and-puts of 4 KiB, 50 in flight",
        workload: Workload::new(Update, InFlight(50))
            .stored_keys(1_000)
            .value_bytes(4 << 10),
    },
    Scenario {
        name: "put-500k",
        about: "puts of 500 KiB, 10 in flight",
        workload: Workload::new(Put, InFlight(10))
            .keys(1_000)
            .value_bytes(500 << 10),
    },
    Scenario {
        name: "get",
        about: "linearizable gets among 100,000 keys, 100 in flight",
        workload: Workload::new(Get, InFlight(100)).stored_keys(100_000),
    },
    Scenario {
        name: "range",
        about: "linearizable lists of 500 keys, 100 in flight",
        workload: Workload::new(List(500), InFlight(100)).stored_keys(500),
    },
    Scenario {
        name: "count",
        about: "counts of a million keys, one at a time",
        workload: Workload::new(Count, InFlight(1)).stored_keys(1_000_000),
    },
    Scenario {
        name: "lease-grant",
        about: "lease grants, 100 in flight",
        workload: Workload::new(LeaseGrant, InFlight(100)),
    },
    Scenario {
        name: "lease-keep-alive",
        about: "lease renewals on 100 streams",
        workload: Workload::new(LeaseKeepAlive, InFlight(100)),
    },
    Scenario {
        name: "watch-prefix",
        about: "one put at a time, with 100 watches of all keys",
        workload: Workload::new(Put, InFlight(1)).watches(Watches::Prefix(100)),
    },
    Scenario {
        name: "watch-prefix-paced",
        about: "200 puts a second, with 100 watches of all keys",
        workload: Workload::new(Put, PerSecond(200.0)).watches(Watches::Prefix(100)),
    },
    Scenario {
        name: "watch-keys",
        about: "one put at a time, with a watch for each of 1,000 keys",
        workload: Workload::new(Put, InFlight(1))
            .keys(1_000)
            .watches(Watches::EachKey),
    },
];

const RATE: &str = "requests/s";
const P99: &str = "p99 ms";
const SERVER_CPU: &str = "server CPU µs/request";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// What to measure [default: all]
    #[arg(value_parser = names(SCENARIOS))]
    scenarios: Vec<String>,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
    /// After the load, restart a member with a cold page cache and measure the time until it is ready
    #[arg(long)]
    restart: bool,
    #[command(flatten)]
    overrides: Overrides,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let comparison = Comparison::new(&arguments.comparison)?;
    let mut outcomes = Vec::new();
    for Scenario { name, workload, .. } in SCENARIOS {
        if is_selected(&arguments.scenarios, name) {
            let round = |program: &Program, _| run_once(arguments, program, *workload);
            outcomes.push(comparison.run(name, round)?);
        }
    }
    print_summary(&outcomes, &[RATE, P99, SERVER_CPU]);
    Ok(outcomes.iter().all(Outcome::passed))
}

fn run_once(arguments: &Arguments, program: &Program, workload: Workload) -> Result<Run> {
    let mut deployment = Deployment::start(program, &[])?;
    let user = deployment.add_user(&deployment.create_tenant("bench")?, "bench", None)?;
    let clients = arguments
        .overrides
        .prepare(workload, &user.dialers, "/bench/")?;
    let measurement = measure(clients, &deployment.pids(), arguments.timing)?;
    let mut run = figures(workload, &measurement);
    if arguments.restart {
        let (until_ready, _) = deployment.restart_last_member()?;
        run.figures.push(("restart s", until_ready.as_secs_f64()));
    }
    Ok(run)
}

pub(super) fn figures(workload: Workload, measurement: &Measurement) -> Run {
    let (total, requests, events) = (&measurement.total, Class::REQUESTS, &[Class::Event]);
    let mut figures = vec![
        (RATE, total.rate(requests)),
        ("p50 ms", total.latency_ms(requests, 50.0)),
        (P99, total.latency_ms(requests, 99.0)),
        ("slowest ms", total.latency_ms(requests, 100.0)),
        (SERVER_CPU, measurement.server_cpu_micros(requests)),
        ("client CPU µs/request", measurement.client_cpu_micros()),
        ("server memory MiB", measurement.server_memory_mib),
    ];
    if workload.watches != Watches::None {
        figures.extend([
            ("events/s", total.rate(events)),
            ("event p99 ms", total.latency_ms(events, 99.0)),
            ("server CPU µs/event", measurement.server_cpu_micros(events)),
        ]);
    }
    Run {
        figures,
        errors: measurement.errors(),
    }
}
