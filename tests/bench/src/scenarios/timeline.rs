//! `holdfast-bench timeline`: the latency of one large Kubernetes control plane over time.

use super::{
    comparison::{Comparison, ComparisonArguments},
    kubernetes::{Kubernetes, RESOURCES},
    nodes::API_SERVERS,
};
use crate::{
    arguments::{count, seconds},
    chart::{Chart, Line},
    client::{
        grpc::{Connection, frame},
        requests::SNAPSHOT,
        thread::runtime,
    },
    load::{Class, Record, Timing},
    report::{Run, number},
    servers::{Program, Tenant},
};
use anyhow::{Context, Result};
use holdfast_proto::etcdserverpb::SnapshotRequest;
use std::{
    cell::RefCell,
    collections::BTreeMap,
    fs,
    ops::Range,
    path::PathBuf,
    thread::{available_parallelism, sleep},
    time::{Duration, Instant},
};
use tokio::time::timeout;

/// A snapshot of some hundred megabytes takes seconds. This only ends a download that hangs.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(clap::Args)]
#[command(mut_arg("seconds", |seconds| seconds.default_value("300")))]
#[command(mut_arg("warmup", |warmup| warmup.default_value("60")))]
#[command(mut_arg("rounds", |rounds| rounds.default_value("1")))]
pub(crate) struct Arguments {
    /// The SVG file to write
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// Nodes of the Kubernetes cluster; 13,000 cause about 1,500 writes a second
    #[arg(long, default_value = "13000", value_parser = count)]
    nodes: usize,
    /// Time between compactions; Kubernetes has 300, which needs a --warmup of 300
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds(1.0))]
    compaction_interval: Duration,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all requests succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let kubernetes = Kubernetes {
        nodes: arguments.nodes,
        api_servers: API_SERVERS,
        connections: RESOURCES,
        compaction_interval: arguments.compaction_interval,
    };
    let comparison = Comparison::new(&arguments.comparison)?;
    let lines = RefCell::new(BTreeMap::new());
    let outcome = comparison.run("timeline", |program, _| {
        let (served, snapshot) =
            kubernetes.measure_while(program, 1, arguments.timing, download_snapshot)?;
        let total = &served.measurement.total;
        let line = line(program, total, snapshot?);
        lines.borrow_mut().insert(program.name, line);
        let mut figures = served.figures().to_vec();
        figures.extend([
            ("request p99.9 ms", total.latency_ms(Class::REQUESTS, 99.9)),
            ("slowest ms", total.latency_ms(Class::REQUESTS, 100.0)),
        ]);
        let errors = served.measurement.errors();
        Ok(Run { figures, errors })
    })?;
    let chart = Chart {
        title: format!(
            "One Kubernetes control plane: {} nodes, {:.0} writes a second",
            kubernetes.nodes,
            kubernetes.writes_per_second()
        ),
        notes: conditions(arguments, comparison.holdfast())?,
        period: arguments.timing.seconds,
        lines: lines.into_inner().into_values().collect(),
    };
    let path = &arguments.output;
    fs::write(path, chart.to_svg()).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(outcome.passed())
}

/// Downloads a snapshot from a follower in the middle of the period, and discards it. Returns the
/// time of the download, from the start of the period.
fn download_snapshot(tenant: &Tenant, period: &Range<Instant>) -> Result<Range<Duration>> {
    sleep((period.end - period.start) / 2);
    let follower = tenant.root.dialers.last().context("there is no member")?;
    let download = async {
        let mut connection = Connection::open(follower).await?;
        let call = connection.execute(SNAPSHOT, frame(&SnapshotRequest {}));
        timeout(SNAPSHOT_TIMEOUT, call).await?
    };
    let start = period.start.elapsed();
    let downloaded = runtime()?.block_on(download);
    downloaded.context("cannot download a snapshot")?;
    Ok(start..period.start.elapsed())
}

fn line(program: &Program, record: &Record, snapshot: Range<Duration>) -> Line {
    let percentile = |percent| {
        let latency = number(record.latency_ms(Class::REQUESTS, percent));
        format!("p{percent}: {latency} ms")
    };
    let mut figures = [50.0, 99.0, 99.9].map(percentile).to_vec();
    // A failed request has no latency, so the line alone would hide it.
    if record.errors > 0 {
        figures.push(format!("errors: {}", record.errors));
    }
    let is_version = |word: &&str| word.starts_with(|first: char| first.is_ascii_digit());
    let version = program.version.split(' ').find(is_version);
    Line {
        name: program.name,
        version: version.unwrap_or_default().to_owned(),
        figures,
        slowest_by_second: record.slowest_by_second.clone(),
        compactions: record.compactions.clone(),
        snapshot,
    }
}

/// What a reader must know to judge the chart.
fn conditions(arguments: &Arguments, holdfast: &Program) -> Result<Vec<String>> {
    let (members, cores) = (holdfast.members, available_parallelism()?);
    let interval = arguments.compaction_interval.as_secs_f64();
    let [sync, round_trip] = [holdfast.delays.sync, holdfast.delays.round_trip]
        .map(|delay| delay.unwrap_or_default().as_micros() as f64 / 1e3);
    let encryption = if holdfast.is_unencrypted {
        ""
    } else {
        "encryption at rest, "
    };
    Ok(vec![
        format!(
            "{members} members and the open-loop client share {cores} cores. \
             Added delays: {sync} ms for each sync, {round_trip} ms between members."
        ),
        format!(
            "Each server has mTLS, a compaction every {interval} s (Kubernetes: 300 s), \
             and one snapshot download from a follower."
        ),
        format!(
            "Only Holdfast also has permissions, an audit log, {encryption}and a continuous backup."
        ),
    ])
}
