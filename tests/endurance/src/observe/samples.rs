//! Measures the members and the clients' requests.

use crate::{latency::Requests, world::Member};
use holdfast_harness::{anonymous_rss_bytes, security::sample};
use std::{collections::BTreeMap, fs, path::Path, time::Duration};
use tokio::{task::block_in_place, time::timeout};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const MIB: f64 = (1 << 20) as f64;

/// What is measured: the first four for each cluster, and the others for each member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Measure {
    Requests,
    FailedPercent,
    MedianMs,
    P99Ms,
    ProcessId,
    MemoryMib,
    Descriptors,
    Connections,
    /// The descriptors that are not connections of clients.
    OtherDescriptors,
    /// The data directory without the raft log and the audit log.
    StoreMib,
    /// The files of the raft log, including spare segments.
    LogMib,
    AuditMib,
    LiveMib,
    ReclaimableMib,
    LogInUseMib,
    SnapshotsInstalled,
}

/// The measures that come from `/metrics`, with their units.
const METRICS: [(Measure, &str, f64); 5] = [
    (Measure::Connections, "holdfast_connections_open", 1.0),
    (Measure::LiveMib, "holdfast_store_live_bytes", MIB),
    (
        Measure::ReclaimableMib,
        "holdfast_store_reclaimable_bytes",
        MIB,
    ),
    (Measure::LogInUseMib, "holdfast_raft_log_bytes", MIB),
    (
        Measure::SnapshotsInstalled,
        "holdfast_raft_snapshots_installed_total",
        1.0,
    ),
];

/// The values of one cluster or member at one time. Those that could not be measured are missing.
pub(super) struct Sample {
    /// Counted from the start of the run.
    pub(super) at: Duration,
    pub(super) values: BTreeMap<Measure, f64>,
}

/// The samples of each cluster and member, by its name.
pub(super) type Samples = BTreeMap<String, Vec<Sample>>;

impl Sample {
    pub(super) fn of_requests(at: Duration, mut requests: Requests) -> Self {
        let count = requests.latencies.len();
        let mut values = BTreeMap::from([(Measure::Requests, count as f64)]);
        if count > 0 {
            requests.latencies.sort();
            let percentile_ms = |percent: usize| {
                requests.latencies[(count * percent).div_ceil(100) - 1].as_secs_f64() * 1e3
            };
            values.extend([
                (
                    Measure::FailedPercent,
                    100.0 * requests.failed as f64 / count as f64,
                ),
                (Measure::MedianMs, percentile_ms(50)),
                (Measure::P99Ms, percentile_ms(99)),
            ]);
        }
        Self { at, values }
    }

    /// Memory, descriptors and files are measured from outside, so that a leak shows even if the
    /// member's own accounting misses it.
    pub(super) async fn of_member(at: Duration, member: &Member) -> Self {
        let mut values = BTreeMap::new();
        if let Some(pid) = member.pid()
            && let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd"))
        {
            values.extend([
                (Measure::ProcessId, f64::from(pid)),
                (Measure::MemoryMib, anonymous_rss_bytes(pid) as f64 / MIB),
                (Measure::Descriptors, descriptors.count() as f64),
            ]);
        }
        block_in_place(|| {
            for entry in entries(&member.disk().data()) {
                let measure = match entry.file_name().to_str() {
                    Some("log") => Measure::LogMib,
                    Some("audit") => Measure::AuditMib,
                    _ => Measure::StoreMib,
                };
                *values.entry(measure).or_default() += size_bytes(&entry) as f64 / MIB;
            }
        });
        // A paused member must not delay the next sample.
        if let Ok(Ok(page)) = timeout(SAMPLE_INTERVAL / 2, member.page("/metrics")).await {
            for (measure, name, unit) in METRICS {
                values.extend(sample(&page, name).map(|value| (measure, value / unit)));
            }
        }
        if let Some(all) = values.get(&Measure::Descriptors)
            && let Some(connections) = values.get(&Measure::Connections)
        {
            values.insert(Measure::OtherDescriptors, all - connections);
        }
        Self { at, values }
    }

    pub(super) fn get(&self, measure: Measure) -> Option<f64> {
        self.values.get(&measure).copied()
    }
}

/// Ignores errors, because the member removes files and directories at any time.
fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

fn size_bytes(entry: &fs::DirEntry) -> u64 {
    match entry.metadata() {
        Ok(found) if found.is_dir() => entries(&entry.path()).map(|it| size_bytes(&it)).sum(),
        found => found.map_or(0, |file| file.len()),
    }
}
