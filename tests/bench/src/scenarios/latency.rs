//! `holdfast-bench latency`: how much one tenant's puts delay another tenant's single requests.

use super::comparison::{Comparison, ComparisonArguments};
use crate::{
    arguments::positive,
    load::{
        Class, Job,
        Operation::{self, Get, Put},
        Pace::PerSecond,
        Timing, Workload, measure,
    },
    report::Run,
    servers::{Deployment, Program, Role},
};
use anyhow::{Result, ensure};

/// Requests whose median is measured.
struct Probe {
    operation: Operation,
    member: Role,
    /// Low, so that the cluster stays almost idle, and prime, so that probes seldom coincide.
    per_second: f64,
    /// The names of the idle median, the median beside the puts, and their ratio.
    figures: [&'static str; 3],
}

const PROBES: [Probe; 3] = [
    Probe {
        operation: Get,
        member: Role::Leader,
        per_second: 19.0,
        figures: [
            "get on leader, idle ms",
            "get on leader, busy ms",
            "get on leader, busy/idle",
        ],
    },
    Probe {
        operation: Get,
        member: Role::Follower,
        per_second: 17.0,
        figures: [
            "get on follower, idle ms",
            "get on follower, busy ms",
            "get on follower, busy/idle",
        ],
    },
    Probe {
        operation: Put,
        member: Role::Leader,
        per_second: 13.0,
        figures: [
            "put on leader, idle ms",
            "put on leader, busy ms",
            "put on leader, busy/idle",
        ],
    },
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Puts per second of the other tenant, spread over the members
    #[arg(long, default_value = "1000", value_parser = positive)]
    rate: f64,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let comparison = Comparison::new(&arguments.comparison)?;
    let outcome = comparison.run("median latency", |program, _| run_once(arguments, program))?;
    Ok(outcome.passed())
}

fn run_once(arguments: &Arguments, program: &Program) -> Result<Run> {
    ensure!(
        program.members >= 2,
        "a follower needs --members of at least 2"
    );
    let deployment = Deployment::start(program, &[])?;
    let writer = deployment.add_user(&deployment.create_tenant("a")?, "busy", None)?;
    let user = deployment.add_user(&deployment.create_tenant("b")?, "probe", None)?;
    let mut clients = Vec::new();
    for (number, probe) in PROBES.iter().enumerate() {
        let workload = Workload::new(probe.operation, PerSecond(probe.per_second))
            .stored_keys(10)
            .connections(1);
        let dialers = &user.dialers[probe.member as usize..];
        let job = Job::new(workload, dialers, &format!("/probe/{number}/"));
        job.store()?;
        clients.push(vec![job]);
    }
    let idle = measure(clients.clone(), &deployment.pids(), arguments.timing)?;
    let puts = Workload::new(Put, PerSecond(arguments.rate));
    clients.push(vec![Job::new(puts, &writer.dialers, "/busy/")]);
    let busy = measure(clients, &deployment.pids(), arguments.timing)?;

    let mut figures = Vec::new();
    for (number, probe) in PROBES.iter().enumerate() {
        let [idle, busy] =
            [&idle, &busy].map(|phase| phase.clients[number].latency_ms(Class::REQUESTS, 50.0));
        figures.extend(probe.figures.into_iter().zip([idle, busy, busy / idle]));
    }
    figures.extend([
        (
            "busy puts/s",
            busy.clients[PROBES.len()].rate(Class::REQUESTS),
        ),
        ("busy server cores", busy.server_cores),
    ]);
    Ok(Run {
        figures,
        errors: [idle.errors(), busy.errors()].concat(),
    })
}
