//! Reads the few series that the overview needs from a member's `/metrics`.

use std::time::SystemTime;

use axum::http::StatusCode;
use holdfast_certs::{Target, TlsConnector};

use crate::{cluster::Cluster, http_client::http_get};

/// A page with the series of ten thousand tenants has about 8 MiB.
const MAX_PAGE_BYTES: usize = 32 << 20;
const MAX_BUCKETS: usize = 64;

/// Cumulative counts by upper bound in seconds, in ascending order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Histogram(Vec<(f64, f64)>);

impl Histogram {
    fn add(&mut self, bound: f64, count: f64) {
        match self.0.binary_search_by(|(b, _)| b.total_cmp(&bound)) {
            Ok(at) => self.0[at].1 += count,
            Err(at) if self.0.len() < MAX_BUCKETS => self.0.insert(at, (bound, count)),
            Err(_) => {}
        }
    }

    pub(crate) fn exists(&self) -> bool {
        !self.0.is_empty()
    }

    /// Adds what `now` has counted since `before`. Counts that fell belong to a new process.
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
    pub(crate) fn p99(&self) -> Option<f64> {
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
pub(crate) struct Metrics {
    pub(crate) holdfast_version: Option<String>,
    pub(crate) started_at: Option<f64>,
    pub(crate) quota_bytes: Option<f64>,
    pub(crate) is_disk_low: bool,
    pub(crate) denied: Option<f64>,
    pub(crate) sync: Histogram,
    pub(crate) requests: Histogram,
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(found, _)| *found == name)?;
    Some(value.trim_end_matches('}').trim_matches('"'))
}

impl Metrics {
    fn parse(page: &str) -> Self {
        let mut metrics = Self::default();
        for line in page.lines().filter(|line| !line.starts_with('#')) {
            // Lines that are not understood are ignored.
            let _ = metrics.read_line(line);
        }
        metrics
    }

    fn read_line(&mut self, line: &str) -> Option<()> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let value = value.parse().ok().filter(|v: &f64| v.is_finite())?;
        let bound = || label(labels, "le")?.parse::<f64>().ok();
        match name {
            "holdfast_build_info" => {
                self.holdfast_version = Some(label(labels, "version")?.chars().take(40).collect());
            }
            "process_start_time_seconds" => self.started_at = Some(value),
            "etcd_server_quota_backend_bytes" => self.quota_bytes = Some(value),
            "holdfast_disk_low" => self.is_disk_low = value > 0.0,
            "grpc_server_handled_total" => {
                let is_denied = value > 0.0
                    && ["PermissionDenied", "Unauthenticated"]
                        .contains(&label(labels, "grpc_code")?);
                *self.denied.get_or_insert(0.0) += if is_denied { value } else { 0.0 };
            }
            "etcd_disk_wal_fsync_duration_seconds_bucket" => self.sync.add(bound()?, value),
            // Other services have calls that wait by design, and those of the console itself.
            "grpc_server_handling_seconds_bucket" if labels.contains("\"etcdserverpb.KV\"") => {
                self.requests.add(bound()?, value);
            }
            _ => {}
        }
        Some(())
    }
}

/// Gets the page with the user's certificate and token. Sets `certificate_end` from the handshake.
pub(crate) async fn fetch(
    cluster: &Cluster,
    target: &Target,
    certificate_end: &mut Option<SystemTime>,
) -> Result<Metrics, Box<dyn std::error::Error + Send + Sync>> {
    let connector = TlsConnector::new(cluster.settings.tls.clone());
    let stream = connector.connect(target).await?;
    *certificate_end = stream.server_not_after();
    let token = cluster.token().await;
    let token = token.as_ref().map(|token| token.as_encoded_bytes());
    let (status, page) = http_get(stream, target, "/metrics", token, MAX_PAGE_BYTES).await?;
    if status != StatusCode::OK {
        return Err(format!("the answer is {status}").into());
    }
    Ok(Metrics::parse(&page))
}
