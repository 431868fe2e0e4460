//! Reads the few series that a sample needs from a member's `/metrics`.

use crate::http::{Series, parse_metrics};

const MAX_BUCKETS: usize = 64;

/// Cumulative counts by upper bound in seconds, in ascending order.
#[derive(Debug, Clone, Default)]
pub struct Histogram(Vec<(f64, f64)>);

impl Histogram {
    fn add(&mut self, bound: f64, count: f64) {
        match self.0.binary_search_by(|(b, _)| b.total_cmp(&bound)) {
            Ok(at) => self.0[at].1 += count,
            Err(at) if self.0.len() < MAX_BUCKETS => self.0.insert(at, (bound, count)),
            Err(_) => {}
        }
    }

    /// Whether the member exports this histogram.
    pub fn exists(&self) -> bool {
        !self.0.is_empty()
    }

    /// Adds the increase from `before` to `now`. A count that has fallen means that the member has
    /// restarted.
    pub(crate) fn add_increase(&mut self, before: &Self, now: &Self) {
        let is_continued = before.0.len() == now.0.len() && before.total() <= now.total();
        for (index, (bound, count)) in now.0.iter().enumerate() {
            let earlier = if is_continued { before.0[index].1 } else { 0.0 };
            self.add(*bound, count - earlier);
        }
    }

    fn total(&self) -> f64 {
        self.0.last().map_or(0.0, |(_, count)| *count)
    }

    /// The 99th percentile, interpolated in its bucket as Prometheus does.
    pub fn p99(&self) -> Option<f64> {
        let rank = Some(0.99 * self.total()).filter(|rank| *rank > 0.0)?;
        let at = self.0.iter().position(|(_, count)| *count >= rank)?;
        let (low, below) = at.checked_sub(1).map_or((0.0, 0.0), |at| self.0[at]);
        let (high, count) = self.0[at];
        let inside = low + (high - low) * (rank - below) / (count - below);
        Some(if inside.is_finite() { inside } else { low })
    }
}

/// What one member reports. A series that it lacks is `None` or empty.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    /// `None` for etcd.
    pub holdfast_version: Option<String>,
    /// The start of the process, in seconds since 1970.
    pub started_at: Option<f64>,
    pub(crate) quota_bytes: Option<f64>,
    /// The requests that were denied since that start.
    pub denied: Option<f64>,
    /// The durations of the syncs of the Raft log.
    pub sync: Histogram,
    pub(crate) requests: Histogram,
}

impl Metrics {
    pub(crate) fn parse(page: &str) -> Self {
        let mut metrics = Self::default();
        for series in parse_metrics(page) {
            // Series that lack an expected label are ignored.
            let _ = metrics.add(&series);
        }
        metrics
    }

    fn add(&mut self, series: &Series<'_>) -> Option<()> {
        let Series { name, value, .. } = *series;
        let bound = || series.label("le")?.parse::<f64>().ok();
        match name {
            "holdfast_build_info" => {
                self.holdfast_version = Some(series.label("version")?.chars().take(40).collect());
            }
            "process_start_time_seconds" => self.started_at = Some(value),
            "etcd_server_quota_backend_bytes" => self.quota_bytes = Some(value),
            "grpc_server_handled_total" => {
                let is_denied = value > 0.0
                    && ["PermissionDenied", "Unauthenticated"]
                        .contains(&series.label("grpc_code")?);
                *self.denied.get_or_insert(0.0) += if is_denied { value } else { 0.0 };
            }
            "etcd_disk_wal_fsync_duration_seconds_bucket" => self.sync.add(bound()?, value),
            // Other services have calls that wait by design, and those of the console itself.
            "grpc_server_handling_seconds_bucket"
                if series.label("grpc_service")? == "etcdserverpb.KV" =>
            {
                self.requests.add(bound()?, value);
            }
            _ => {}
        }
        Some(())
    }
}
