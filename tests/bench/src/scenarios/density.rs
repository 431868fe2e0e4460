//! `holdfast-bench density`: what a small control plane costs as a tenant, and with its own etcd.

use super::{
    comparison::{Comparison, ComparisonArguments},
    kubernetes::{BUSY_CONNECTIONS, Kubernetes, RESOURCES},
};
use crate::{
    arguments::{count, seconds},
    load::Timing,
    report::Run,
};
use anyhow::{Result, ensure};
use rustix::process::{Resource, getrlimit};
use std::time::Duration;

/// The descriptors that this process needs for other things than the measured connections.
const RESERVED_FILES: u64 = 500;

#[derive(clap::Args)]
#[command(mut_arg("seconds", |seconds| seconds.default_value("600")))]
#[command(mut_arg("warmup", |warmup| warmup.default_value("60")))]
#[command(mut_arg("rounds", |rounds| rounds.default_value("1")))]
pub(crate) struct Arguments {
    /// Control planes that share one Holdfast cluster
    #[arg(long, default_value = "1000", value_parser = count)]
    tenants: usize,
    /// Control planes that each have an etcd cluster
    #[arg(long, default_value = "20", value_parser = count)]
    etcd_clusters: usize,
    /// Nodes of each control plane
    #[arg(long, default_value = "10", value_parser = count)]
    nodes: usize,
    /// Connections of each control plane [default: 60, or as many as `ulimit -Hn` permits]
    #[arg(long)]
    connections: Option<usize>,
    /// Time between a control plane's compactions
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = seconds(1.0))]
    compaction_interval: Duration,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let most_planes = arguments.tenants.max(arguments.etcd_clusters);
    let permitted = files.saturating_sub(RESERVED_FILES) as usize / most_planes;
    let connections = arguments.connections.unwrap_or(permitted.min(RESOURCES));
    ensure!(
        connections > BUSY_CONNECTIONS,
        "each control plane would have {connections} connections, but needs more than \
         {BUSY_CONNECTIONS}: raise --connections or `ulimit -Hn`"
    );
    let kubernetes = Kubernetes {
        nodes: arguments.nodes,
        api_servers: 1,
        connections,
        compaction_interval: arguments.compaction_interval,
    };
    let outcome = Comparison::new(&arguments.comparison)?.run("density", |program, _| {
        let planes = if program.is_etcd {
            arguments.etcd_clusters
        } else {
            arguments.tenants
        };
        let served = kubernetes.measure(program, planes, arguments.timing)?;
        let (all, planes) = (&served.measurement, planes as f64);
        let mut figures = vec![
            ("control planes", planes),
            ("each: connections", connections as f64),
            ("each: memory MiB", all.server_memory_mib / planes),
            ("each: millicores", all.server_cores * 1e3 / planes),
        ];
        figures.extend(served.figures());
        let errors = all.errors();
        Ok(Run { figures, errors })
    })?;
    Ok(outcome.passed())
}
