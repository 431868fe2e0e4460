//! The data and the traffic of Kubernetes control planes (k8s.io/apiserver, `pkg/storage/etcd3`).

use crate::{
    arguments::{count, positive, seconds},
    client::{dialer::Dialer, requests::REQUEST_TIMEOUT},
    load::{
        Job,
        Operation::{self, Compact, CreateAndDelete, CreateExpiring, Get, List, Update},
        Pace::{InFlight, PerSecond},
        Watches, Workload,
    },
    servers::Deployment,
};
use anyhow::Result;
use std::time::Duration;

/// Name, operation, bytes of a value, share of the writes and share of the stored bytes.
const RESOURCES: &[(&str, Operation, usize, f64, f64)] = &[
    ("leases", Update, 450, 0.3, 0.0),
    ("events", CreateExpiring, 800, 0.08, 0.0),
    ("jobs", CreateAndDelete, 4 << 10, 0.018, 0.0),
    ("endpoints", Update, 2 << 10, 0.15, 0.1),
    (READ_RESOURCE, Update, 4 << 10, 0.3, 0.4),
    ("nodes", Update, 8 << 10, 0.15, 0.4),
    ("secrets", Update, 500 << 10, 0.002, 0.1),
];

const READ_RESOURCE: &str = "pods";
const GETS_PER_WRITE: f64 = 0.5;
const LISTS_PER_WRITE: f64 = 0.002;

/// A list reads one namespace, in three pages.
const LISTED_KEYS: usize = 1_200;
const PAGE_KEYS: i64 = 500;

/// Gets, lists and compactions each have a connection without a watch.
const CONNECTIONS_WITHOUT_WATCH: usize = 3;

/// Sizes and rates follow Zipf's law. Of 200 tenants with 20 GB, the largest has 1.7 GB, which is
/// within the default quota, and the smallest has 32 MB.
const ZIPF_EXPONENT: f64 = 0.75;

/// The server's default of `--max-connections`.
const DEFAULT_MAX_CONNECTIONS: usize = 10_000;

#[derive(clap::Args)]
pub(super) struct Traffic {
    /// Number of control planes
    #[arg(long, default_value = "10", value_parser = count)]
    tenants: usize,
    /// Stored values of all tenants, in GB; at least ten seconds of updates are stored
    #[arg(long, default_value = "2", value_parser = positive)]
    data_gb: f64,
    /// Writes per second of all tenants; there are half as many gets
    #[arg(long, default_value = "1000", value_parser = positive)]
    rate: f64,
    /// Time between a tenant's compactions, and the history that each keeps
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = seconds(1.0))]
    compaction_interval: Duration,
    /// Connections of each tenant with a watch, at least 7; it has three more without one
    #[arg(long, default_value = "60")]
    #[arg(value_parser = clap::value_parser!(u16).range(RESOURCES.len() as i64..))]
    connections: u16,
}

pub(super) struct ControlPlane {
    /// 1 for the largest.
    rank: usize,
    /// Its part of all data and requests.
    share: f64,
    root: Vec<Dialer>,
    pub(super) api_server: Vec<Dialer>,
}

impl Traffic {
    pub(super) fn total_connections(&self) -> usize {
        self.tenants * (usize::from(self.connections) + CONNECTIONS_WITHOUT_WATCH)
    }

    /// Creates the tenants and their users, without keys.
    pub(super) fn create_tenants(&self, deployment: &Deployment) -> Result<Vec<ControlPlane>> {
        let weight = |rank: usize| (rank as f64).powf(-ZIPF_EXPONENT);
        let total_weight: f64 = (1..=self.tenants).map(weight).sum();
        let create = |rank| {
            let tenant = deployment.create_tenant(&format!("tenant-{rank}"))?;
            Ok(ControlPlane {
                rank,
                share: weight(rank) / total_weight,
                api_server: deployment.add_user(&tenant, "registry", None)?.dialers,
                root: tenant.root.dialers,
            })
        };
        (1..=self.tenants).map(create).collect()
    }

    /// The jobs of these tenants. They connect only to the first `members` members.
    pub(super) fn jobs(&self, tenants: &[ControlPlane], members: usize) -> Vec<Job> {
        let compactor = paced(Compact, self.compaction_interval.as_secs_f64().recip());
        let mut jobs = Vec::new();
        for tenant in tenants {
            jobs.push(Job::new(
                compactor,
                &tenant.root[..members],
                "compact_rev_key",
            ));
            // Each tenant and each job begins with another member, to spread the load.
            let mut dialers = tenant.api_server[..members].to_vec();
            dialers.rotate_left(tenant.rank % members);
            for (resource, workload) in self.workloads(tenant.share) {
                jobs.push(Job::new(
                    workload,
                    &dialers,
                    &format!("/registry/{resource}/"),
                ));
                dialers.rotate_left(1);
            }
        }
        jobs
    }

    /// The workloads of a tenant with this share of all data and requests, each with the name of
    /// its Kubernetes resource.
    fn workloads(&self, share: f64) -> Vec<(&'static str, Workload)> {
        let (rate, bytes) = (self.rate * share, self.data_gb * 1e9 * share);
        let mut workloads = Vec::new();
        for &(name, operation, value_bytes, write_share, data_share) in RESOURCES {
            // Each update in flight needs its own key, also while the server stalls.
            let max_in_flight = rate * write_share * REQUEST_TIMEOUT.as_secs_f64();
            let keys = max_in_flight
                .max(bytes * data_share / value_bytes as f64)
                .ceil() as usize;
            let writes = Workload {
                keys,
                is_stored: operation == Update,
                value_bytes,
                watches: Watches::Kubernetes(1),
                ..paced(operation, rate * write_share)
            };
            workloads.push((name, writes));
            if name == READ_RESOURCE {
                let lists = paced(List(PAGE_KEYS), rate * LISTS_PER_WRITE);
                workloads.push((name, lists.keys(keys.min(LISTED_KEYS))));
                workloads.push((name, paced(Get, rate * GETS_PER_WRITE).keys(keys)));
            }
        }
        // Most resources never change, but each has a connection and a watch.
        let unchanging = usize::from(self.connections) - RESOURCES.len();
        if unchanging > 0 {
            let idle = Workload::new(Get, InFlight(0)).watches(Watches::Kubernetes(unchanging));
            workloads.push(("others", idle.connections(unchanging)));
        }
        workloads
    }
}

/// Raises the server's limit if necessary. All connections may go to one member.
pub(super) fn max_connections_flag(connections: usize) -> String {
    let limit = DEFAULT_MAX_CONNECTIONS.max(connections * 5 / 4);
    format!("--max-connections={limit}")
}

pub(super) fn paced(operation: Operation, per_second: f64) -> Workload {
    Workload::new(operation, PerSecond(per_second)).connections(1)
}
