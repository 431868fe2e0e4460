//! `holdfast-bench tenants`: many Kubernetes control planes, as tenants of one Holdfast cluster and
//! with an etcd cluster for each.

use super::comparison::{Comparison, ComparisonArguments};
use crate::{
    arguments::count,
    client::{grpc::frame, operations::send_all, requests::PUT},
    load::{
        Class, Job, Measurement,
        Operation::{self, Compact, CreateAndDelete, CreateExpiring, Get, List, Update},
        Pace::{InFlight, PerSecond},
        Timing, Watches, Workload, measure,
    },
    report::Run,
    servers::{Deployment, Program},
};
use anyhow::Result;
use holdfast_tests::wire;
use std::iter::repeat_n;

/// The requests of a kube-apiserver with 100 nodes, by resource (k8s.io/apiserver,
/// `pkg/storage/etcd3`). They add up to 20 writes and 10 gets a second.
const CONTROL_PLANE: &[(&str, Workload)] = &[
    ("leases", writes(Update, 10.0, 450).stored_keys(100)),
    ("pods", writes(Update, 4.0, 4_000).stored_keys(1_200)),
    ("pods", paced(Get, 4.0).keys(1_200)),
    ("pods", paced(List(500), 0.1).keys(1_200)),
    ("jobs", writes(CreateAndDelete, 0.6, 4_000)),
    ("events", writes(CreateExpiring, 2.0, 800)),
    ("nodes", writes(Update, 0.8, 9_000).stored_keys(100)),
    ("nodes", paced(Get, 2.0).keys(100)),
    ("nodes", paced(List(500), 0.05).keys(100)),
    ("endpoints", writes(Update, 0.8, 2_500).stored_keys(200)),
    ("replicasets", writes(Update, 0.6, 3_000).stored_keys(300)),
    ("configmaps", writes(Update, 0.4, 5_000).stored_keys(300)),
    ("configmaps", paced(Get, 2.0).keys(300)),
    ("configmaps", paced(List(500), 0.05).keys(300)),
    ("secrets", writes(Update, 0.2, 4_500).stored_keys(300)),
    ("secrets", paced(Get, 2.0).keys(300)),
    ("secrets", paced(List(500), 0.05).keys(300)),
    ("others", UNCHANGING),
];

/// Most resources never change, but each has a connection and a watch.
const UNCHANGING: Workload = Workload::new(Get, InFlight(0))
    .stored_keys(250)
    .value_bytes(1_250)
    .connections(50)
    .watches(Watches::Kubernetes);

/// Kubernetes compacts every five minutes, which would have no effect in a short run.
const COMPACTOR: Workload = paced(Compact, 0.2);

/// The difference between the revisions of two tenants. It exceeds what a compaction keeps, so a
/// compaction that affected another tenant would cause errors there.
const REVISION_OFFSET: usize = 300;

const fn paced(operation: Operation, per_second: f64) -> Workload {
    Workload::new(operation, PerSecond(per_second)).connections(1)
}

const fn writes(operation: Operation, per_second: f64, value_bytes: usize) -> Workload {
    paced(operation, per_second)
        .value_bytes(value_bytes)
        .watches(Watches::Kubernetes)
}

#[derive(clap::Args)]
#[command(mut_arg("seconds", |seconds| seconds.default_value("120")))]
pub(crate) struct Arguments {
    /// Number of control planes
    #[arg(long, default_value = "10", value_parser = count)]
    tenants: usize,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let comparison = Comparison::new(&arguments.comparison)?;
    let title = format!("{} tenants", arguments.tenants);
    let outcome = comparison.run(&title, |program, _| run_once(arguments, program))?;
    Ok(outcome.passed())
}

fn run_once(arguments: &Arguments, program: &Program) -> Result<Run> {
    let clusters = if program.is_etcd {
        arguments.tenants
    } else {
        1
    };
    let start = |_| Deployment::start(program, &kubeadm_flags(program));
    let deployments: Vec<_> = (0..clusters).map(start).collect::<Result<_>>()?;
    let mut jobs = Vec::new();
    for (number, deployment) in (0..arguments.tenants).zip(deployments.iter().cycle()) {
        jobs.extend(create_control_plane(deployment, number)?);
    }
    let pids: Vec<_> = deployments.iter().flat_map(Deployment::pids).collect();
    Ok(figures(&measure(vec![jobs], &pids, arguments.timing)?))
}

/// The flags that kubeadm sets for etcd. Holdfast has the same ones.
fn kubeadm_flags(program: &Program) -> [String; 2] {
    let prefix = if program.is_etcd_before((3, 6)) {
        "experimental-"
    } else {
        ""
    };
    [
        "--snapshot-count=10000".to_owned(),
        format!("--{prefix}watch-progress-notify-interval=5s"),
    ]
}

/// Creates a tenant with its objects, and returns its jobs.
fn create_control_plane(deployment: &Deployment, number: usize) -> Result<Vec<Job>> {
    let tenant = deployment.create_tenant(&format!("tenant-{number}"))?;
    let put = (PUT, frame(&wire::put("offset", "")));
    send_all(
        tenant.root.dialer(),
        16,
        repeat_n(put, number % 10 * REVISION_OFFSET),
    )?;
    let mut dialers = deployment.add_user(&tenant, "registry", None)?.dialers;
    // Each tenant and each job begins with another member, so that all have the same load.
    let first_member = number % dialers.len();
    dialers.rotate_left(first_member);
    let mut jobs = vec![Job::new(COMPACTOR, &tenant.root.dialers, "compact_rev_key")];
    for (resource, workload) in CONTROL_PLANE {
        let job = Job::new(*workload, &dialers, &format!("/registry/{resource}/"));
        job.store()?;
        jobs.push(job);
        dialers.rotate_left(1);
    }
    Ok(jobs)
}

fn figures(measurement: &Measurement) -> Run {
    let latency = |class, percent| measurement.total.latency_ms(&[class], percent);
    let server_cpu = measurement.server_cpu_micros(Class::REQUESTS);
    Run {
        figures: vec![
            ("requests/s", measurement.total.rate(Class::REQUESTS)),
            ("server CPU % of a core", measurement.server_cores * 100.0),
            ("server CPU µs/request", server_cpu),
            ("client CPU µs/request", measurement.client_cpu_micros()),
            ("server memory MiB", measurement.server_memory_mib),
            ("write p50 ms", latency(Class::Write, 50.0)),
            ("write p99 ms", latency(Class::Write, 99.0)),
            ("get p50 ms", latency(Class::Get, 50.0)),
            ("get p99 ms", latency(Class::Get, 99.0)),
            ("list p50 ms", latency(Class::List, 50.0)),
            ("list p99 ms", latency(Class::List, 99.0)),
            ("event p50 ms", latency(Class::Event, 50.0)),
            ("event p99 ms", latency(Class::Event, 99.0)),
        ],
        errors: measurement.errors(),
    }
}
