//! Metrics of the state machine. The state crate has none, because the simulator runs it.

use super::apply_metrics::ApplyMetrics;
use holdfast_runtime::metrics::{Histogram, IntCounter, IntGauge, Registry, doubling};
use holdfast_state::Applied;
use std::time::Duration;

/// Counts applied commands, reads, watch events and leases.
pub struct StateMetrics {
    applies: ApplyMetrics,
    slow_applies: IntCounter,
    installing: IntGauge,
    ranges: IntCounter,
    /// For failed and successful ranges. Resolved once, because every read updates it.
    range_duration: [Histogram; 2],
    events: IntCounter,
    leases_renewed: IntCounter,
    leases_expired: IntCounter,
}

impl StateMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> StateMetrics {
        StateMetrics {
            applies: ApplyMetrics::new(r),
            slow_applies: r.counter(
                "etcd_server_slow_apply_total",
                "Raft entries and queued commands that took longer than --warning-apply-duration to apply.",
            ),
            installing: r.gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "1 while a received snapshot replaces this member's state.",
            ),
            ranges: r.counter(
                "etcd_mvcc_range_total",
                "Ranges read by this member, including those in transactions.",
            ),
            range_duration: {
                let all = r.histograms(
                    "etcd_server_range_duration_seconds",
                    "Time to read a range.",
                    &["success"],
                    doubling(0.0001, 20),
                );
                ["false", "true"].map(|success| all.with_label_values(&[success]))
            },
            events: r.counter(
                "etcd_debugging_mvcc_events_total",
                "Events sent to watchers.",
            ),
            leases_renewed: r.counter(
                "etcd_debugging_lease_renewed_total",
                "Lease keep-alive requests that this member has answered.",
            ),
            leases_expired: r.counter(
                "etcd_debugging_server_lease_expired_total",
                "Leases that expired.",
            ),
        }
    }

    /// Counts commands that were applied together.
    pub fn record_applied<'a>(
        &self,
        duration: Duration,
        outcomes: impl Iterator<Item = &'a Applied> + Clone,
    ) {
        let ranges = self.applies.count(duration, outcomes);
        if ranges > 0 {
            self.ranges.inc_by(ranges);
        }
    }

    /// Counts an entry that took longer than `--warning-apply-duration` to apply.
    pub fn count_slow_apply(&self) {
        self.slow_applies.inc();
    }

    /// Records that installing a received snapshot begins or has ended.
    pub fn set_installing(&self, is_installing: bool) {
        self.installing.set(i64::from(is_installing));
    }

    /// Counts a range that was read without a Raft entry.
    pub fn record_range(&self, took: Duration, success: bool) {
        self.ranges.inc();
        self.range_duration[usize::from(success)].observe(took.as_secs_f64());
    }

    /// Counts events sent to watchers.
    pub fn count_sent_events(&self, events: u64) {
        self.events.inc_by(events);
    }

    /// Counts a lease renewal.
    pub fn count_lease_renewal(&self) {
        self.leases_renewed.inc();
    }

    /// Counts a lease that expired.
    pub fn count_lease_expiry(&self) {
        self.leases_expired.inc();
    }
}
