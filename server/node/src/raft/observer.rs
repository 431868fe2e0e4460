//! Measures the raft log.

use super::metrics::RaftMetrics;
use holdfast_consensus::Observer;
use holdfast_peer::health::Stopwatch;
use holdfast_runtime::traces::MemberActivity;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Reports writes and syncs of the log to the metrics, and to the calls that wait for them.
pub struct LogObserver {
    /// Counts writes and syncs.
    pub metrics: Arc<RaftMetrics>,
    /// Adds up the time of writes and syncs, for the reports of slow calls.
    pub activity: Arc<MemberActivity>,
    /// Times each write for the member's health verdict.
    pub log_writes: Arc<Stopwatch>,
}

impl Observer for LogObserver {
    fn writing(&self, is_writing: bool) {
        let now = Instant::now();
        if is_writing {
            self.activity.log_sync.start(now);
            self.log_writes.start(now);
        } else {
            self.activity.log_sync.stop(now);
            self.log_writes.stop();
        }
    }

    fn synced(&self, duration: Duration) {
        self.metrics.record_sync(duration);
    }

    fn written(&self, duration: Duration) {
        self.metrics.record_write(duration);
    }

    fn heartbeats_late(&self, members: usize) {
        self.metrics.count_late_heartbeats(members);
    }

    fn appended(&self, bytes: usize) {
        self.metrics.count_appended_bytes(bytes);
    }
}
