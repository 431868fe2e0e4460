//! Measures the raft log.

use super::metrics::RaftMetrics;
use holdfast_consensus::Observer;
use holdfast_health::Stopwatch;
use holdfast_traces::Activity;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Reports writes and syncs of the log to the metrics, and to the calls that wait for them.
pub struct LogObserver {
    /// Counts them.
    pub metrics: Arc<RaftMetrics>,
    /// Adds up their time.
    pub activity: Arc<Activity>,
    /// Times them for the member's health.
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
        self.metrics.synced(duration);
    }

    fn written(&self, duration: Duration) {
        self.metrics.written(duration);
    }

    fn heartbeats_late(&self, members: usize) {
        self.metrics.heartbeats_late(members);
    }

    fn appended(&self, bytes: usize) {
        self.metrics.appended(bytes);
    }
}
