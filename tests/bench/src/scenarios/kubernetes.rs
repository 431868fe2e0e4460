//! The traffic that a Kubernetes cluster with a given number of nodes causes in its store.
//!
//! Leases and node status have the kubelet's default intervals. The other rates are assumptions.

use super::control_plane::{max_connections_flag, paced};
use crate::{
    load::{
        Class, Job, Measurement,
        Operation::{self, Compact, CreateExpiring, Get, List, Update},
        Pace::InFlight,
        Timing, Watches, Workload, measure_while, store_all,
    },
    servers::{Deployment, Program, Tenant},
};
use anyhow::{Result, ensure};
use std::{
    ops::Range,
    thread::sleep,
    time::{Duration, Instant},
};

/// What each node writes: resource, operation, bytes of a value and seconds between two writes.
const NODE_WRITES: [(&str, Operation, usize, f64); 4] = [
    ("leases", Update, 450, 10.0),
    ("nodes", Update, 8 << 10, 300.0),
    ("pods", Update, 4 << 10, 100.0),
    ("events", CreateExpiring, 800, 300.0),
];
const GETS_PER_NODE_AND_SECOND: f64 = 0.01;

/// Even a cluster without nodes has health checks, and renews the leases of its leader elections
/// about as often as ten nodes would.
const BASE_GETS_PER_SECOND: f64 = 1.0;
const BASE_LEASES: usize = 10;

/// Objects that never change, such as roles. They are listed every five minutes.
const STATIC_KEYS: usize = 500;
const STATIC_VALUE_BYTES: usize = 2 << 10;
const LISTS_PER_SECOND: f64 = 1.0 / 300.0;

/// An API server has a watch for each resource, and normally a connection for each watch.
pub(super) const RESOURCES: usize = 60;

/// Gets, lists and compactions each have a connection, like each resource that changes.
pub(super) const BUSY_CONNECTIONS: usize = NODE_WRITES.len() + 3;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
pub(super) struct Kubernetes {
    pub(super) nodes: usize,
    pub(super) api_servers: usize,
    /// For each API server; more than [`BUSY_CONNECTIONS`].
    pub(super) connections: usize,
    pub(super) compaction_interval: Duration,
}

pub(super) struct Served {
    pub(super) measurement: Measurement,
    /// The completed requests, in percent of those that were due.
    pub(super) completed_percent: f64,
    /// At the end of the period; NaN for etcd.
    pub(super) backup_age_seconds: f64,
}

impl Kubernetes {
    /// Measures `count` such clusters: as tenants of one Holdfast, or each with its own etcd.
    pub(super) fn measure(self, program: &Program, count: usize, timing: Timing) -> Result<Served> {
        Ok(self.measure_while(program, count, timing, |_, _| ())?.0)
    }

    /// Like [`Self::measure`], and calls `action` with the first tenant when the period begins.
    pub(super) fn measure_while<T>(
        self,
        program: &Program,
        count: usize,
        timing: Timing,
        action: impl FnOnce(&Tenant, &Range<Instant>) -> T,
    ) -> Result<(Served, T)> {
        let connections = count * self.api_servers * self.connections;
        let (clusters, flags) = if program.is_etcd {
            (count, Vec::new())
        } else {
            (1, vec![max_connections_flag(connections)])
        };
        let program = program.for_kubernetes();
        let deployments: Vec<_> = (0..clusters)
            .map(|_| Deployment::start(&program, &flags))
            .collect::<Result<_>>()?;
        let (mut tenants, mut jobs) = (Vec::new(), Vec::new());
        for (number, deployment) in deployments.iter().cycle().take(count).enumerate() {
            let tenant = deployment.create_tenant(&format!("tenant-{number}"))?;
            jobs.extend(self.jobs(deployment, &tenant, number)?);
            tenants.push(tenant);
        }
        store_all(&jobs)?;
        wait_for_backup(&deployments[0])?;
        let due_rate: f64 = jobs.iter().filter_map(Job::rate).sum();
        let pids: Vec<_> = deployments.iter().flat_map(Deployment::pids).collect();
        let observe = |period: Range<Instant>| {
            eprintln!("the measured period begins");
            let result = action(&tenants[0], &period);
            sleep(period.end.saturating_duration_since(Instant::now()));
            (deployments[0].backup_age_seconds(), result)
        };
        let (measurement, (age, result)) = measure_while(vec![jobs], &pids, timing, observe)?;
        let served = Served {
            completed_percent: 100.0 * measurement.total.rate(Class::REQUESTS) / due_rate,
            backup_age_seconds: age.unwrap_or(f64::NAN),
            measurement,
        };
        Ok((served, result))
    }

    pub(super) fn writes_per_second(self) -> f64 {
        let each_node: f64 = NODE_WRITES
            .iter()
            .map(|(.., seconds)| seconds.recip())
            .sum();
        each_node * self.nodes as f64
    }

    /// Creates the tenant's user, and returns its jobs.
    fn jobs(self, deployment: &Deployment, tenant: &Tenant, number: usize) -> Result<Vec<Job>> {
        let mut dialers = deployment.add_user(tenant, "registry", None)?.dialers;
        // Each tenant and each job begins with another member, to spread the load.
        let first = number % dialers.len();
        dialers.rotate_left(first);
        let compactor = paced(Compact, self.compaction_interval.as_secs_f64().recip());
        let mut jobs = vec![Job::new(compactor, &tenant.root.dialers, "compact_rev_key")];
        for (resource, workload) in self.workloads() {
            let workload = workload.connections(workload.connections * self.api_servers);
            let prefix = format!("/registry/{resource}/");
            jobs.push(Job::new(workload, &dialers, &prefix));
            dialers.rotate_left(1);
        }
        Ok(jobs)
    }

    fn workloads(self) -> Vec<(&'static str, Workload)> {
        let writes = NODE_WRITES.map(|(resource, operation, value_bytes, seconds)| {
            let keys = self.nodes + if resource == "leases" { BASE_LEASES } else { 0 };
            let workload = Workload {
                keys,
                is_stored: operation == Update,
                value_bytes,
                watches: Watches::Kubernetes(self.api_servers),
                ..paced(operation, keys as f64 / seconds)
            };
            (resource, workload)
        });
        let get_rate = BASE_GETS_PER_SECOND + GETS_PER_NODE_AND_SECOND * self.nodes as f64;
        let gets = paced(Get, get_rate).keys(self.nodes);
        let lists = paced(List(STATIC_KEYS as i64), LISTS_PER_SECOND)
            .stored_keys(STATIC_KEYS)
            .value_bytes(STATIC_VALUE_BYTES);
        let idle_watches = (RESOURCES - NODE_WRITES.len()) * self.api_servers;
        let idle = Workload::new(Get, InFlight(0))
            .watches(Watches::Kubernetes(idle_watches))
            .connections(self.connections - BUSY_CONNECTIONS);
        let reads = [("pods", gets), ("others", lists), ("others", idle)];
        writes.into_iter().chain(reads).collect()
    }
}

/// Waits until the backup has the stored keys. They have arrived within seconds, and their upload
/// would fill most of a short measurement.
fn wait_for_backup(deployment: &Deployment) -> Result<()> {
    let stored_at = Instant::now();
    let is_behind = |age| age > stored_at.elapsed().as_secs_f64();
    while deployment.backup_age_seconds().is_some_and(is_behind) {
        ensure!(
            stored_at.elapsed() < BACKUP_TIMEOUT,
            "the backup does not get the stored keys"
        );
        sleep(Duration::from_secs(1));
    }
    Ok(())
}

impl Served {
    pub(super) fn figures(&self) -> [(&'static str, f64); 11] {
        let (all, total) = (&self.measurement, &self.measurement.total);
        [
            ("requests/s", total.rate(Class::REQUESTS)),
            ("% of due requests", self.completed_percent),
            ("events/s", total.rate(&[Class::Event])),
            ("request p50 ms", total.latency_ms(Class::REQUESTS, 50.0)),
            ("request p99 ms", total.latency_ms(Class::REQUESTS, 99.0)),
            ("event p99 ms", total.latency_ms(&[Class::Event], 99.0)),
            ("server memory MiB", all.server_memory_mib),
            ("server CPU % of a core", all.server_cores * 100.0),
            (
                "server CPU µs/request",
                all.server_cpu_micros(Class::REQUESTS),
            ),
            ("client CPU µs/request", all.client_cpu_micros()),
            ("backup age, seconds", self.backup_age_seconds),
        ]
    }
}
