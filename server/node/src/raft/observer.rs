//! Measures the raft log.

use super::metrics::RaftMetrics;
use holdfast_consensus::Observer;
use holdfast_traces::Activity;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Reports writes and syncs of the log to the metrics, and to the calls that wait for them.
pub struct LogObserver {
    /// Counts them.
    pub metrics: Arc<RaftMetrics>,
    /// Adds up their time.
    pub activity: Arc<Activity>,
}

impl Observer for LogObserver {
    fn writing(&self, is_writing: bool) {
        match is_writing {
            true => self.activity.log_sync.start(Instant::now()),
            false => self.activity.log_sync.stop(Instant::now()),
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
