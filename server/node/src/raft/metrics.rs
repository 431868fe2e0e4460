//! Metrics of the raft group. The consensus crate has none, because the simulator runs it.

use holdfast_runtime::metrics::{
    Histogram, IntCounter, IntCounterVec, IntGauge, Registry, doubling,
};
use std::time::Duration;

/// etcd retries a ReadIndex after this time, and counts the read as slow.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// Counts writes of the log, proposals, reads and promotions.
pub struct RaftMetrics {
    wal_fsync: Histogram,
    wal_write: Histogram,
    late_heartbeats: IntCounter,
    wal_written_bytes: IntGauge,
    proposals_failed: IntCounter,
    read_indexes_failed: IntCounter,
    slow_read_indexes: IntCounter,
    promotions: IntCounter,
    promotion_failures: IntCounterVec,
}

impl RaftMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> RaftMetrics {
        RaftMetrics {
            wal_fsync: r.histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Time to sync the Raft log to disk.",
                doubling(0.001, 14),
            ),
            wal_write: r.histogram(
                "etcd_disk_wal_write_duration_seconds",
                "Time to write to the Raft log, without the sync.",
                doubling(0.001, 14),
            ),
            late_heartbeats: r.counter(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that the leader sent over two intervals late, usually because of a slow disk.",
            ),
            wal_written_bytes: r.gauge(
                "etcd_disk_wal_write_bytes_total",
                "Bytes appended to the raft log.",
            ),
            proposals_failed: r.counter(
                "etcd_server_proposals_failed_total",
                "Proposals that were rejected, lost or timed out.",
            ),
            read_indexes_failed: r.counter(
                "etcd_server_read_indexes_failed_total",
                "Linearizable reads that failed to get the read index from the leader.",
            ),
            slow_read_indexes: r.counter(
                "etcd_server_slow_read_indexes_total",
                "Linearizable reads that waited more than 0.5 s for the read index, including failed ones.",
            ),
            promotions: r.counter(
                "etcd_server_learner_promote_successes",
                "Learner promotions requested through this member that succeeded.",
            ),
            promotion_failures: r.counters(
                "etcd_server_learner_promote_failures",
                "Learner promotions requested through this member that failed, by reason.",
                &["Reason"],
            ),
        }
    }

    /// Records the time to sync the log.
    pub fn record_sync(&self, duration: Duration) {
        self.wal_fsync.observe(duration.as_secs_f64());
    }

    /// Records the time to write to the log.
    pub fn record_write(&self, duration: Duration) {
        self.wal_write.observe(duration.as_secs_f64());
    }

    /// Counts one late heartbeat for each of `members` followers.
    pub fn count_late_heartbeats(&self, members: usize) {
        self.late_heartbeats.inc_by(members as u64);
    }

    /// Counts bytes appended to the log.
    pub fn count_appended_bytes(&self, bytes: usize) {
        self.wal_written_bytes.add(bytes as i64);
    }

    /// Counts a proposal that was lost, rejected by Raft, or timed out. A command refused by the
    /// state machine is not a failed proposal.
    pub fn count_failed_proposal(&self) {
        self.proposals_failed.inc();
    }

    /// Records a ReadIndex request, and whether it returned an index.
    pub fn record_read_index(&self, took: Duration, has_index: bool) {
        if took > SLOW_READ_INDEX {
            self.slow_read_indexes.inc();
        }
        if !has_index {
            self.read_indexes_failed.inc();
        }
    }

    /// Counts a learner promotion requested through this member. `failure` is one of a fixed set of
    /// texts.
    pub fn count_promotion(&self, failure: Option<&'static str>) {
        match failure {
            None => self.promotions.inc(),
            Some(reason) => self.promotion_failures.with_label_values(&[reason]).inc(),
        }
    }
}
