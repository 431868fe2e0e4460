//! Metrics of the store. The storage crate has none, because the simulator runs it.

use holdfast_metrics::{Histogram, Registry, doubling};
use std::time::Duration;

/// Durations of writes to the store, and of work on all its rows.
pub struct StoreMetrics {
    backend_commit: Histogram,
    backend_defrag: Histogram,
    backend_snapshot: Histogram,
    hash_kv: Histogram,
}

impl StoreMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> StoreMetrics {
        StoreMetrics {
            backend_commit: r.histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Time to write a batch of rows to the store.",
                doubling(0.001, 14),
            ),
            backend_defrag: r.histogram(
                "etcd_disk_backend_defrag_duration_seconds",
                "Duration of a defragmentation.",
                doubling(0.1, 13),
            ),
            backend_snapshot: r.histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "Time to stream a snapshot.",
                doubling(0.01, 17),
            ),
            hash_kv: r.histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "Time to hash the keys and values of a revision.",
                doubling(0.01, 15),
            ),
        }
    }

    /// Records the time to write a batch of rows to the store.
    pub fn persisted(&self, took: Duration) {
        self.backend_commit.observe(took.as_secs_f64());
    }

    /// Records the duration of a defragmentation.
    pub fn defragmented(&self, took: Duration) {
        self.backend_defrag.observe(took.as_secs_f64());
    }

    /// Records the time to stream a snapshot.
    pub fn snapshot_sent(&self, took: Duration) {
        self.backend_snapshot.observe(took.as_secs_f64());
    }

    /// Records the time to hash the keys and values of a revision.
    pub fn hashed(&self, took: Duration) {
        self.hash_kv.observe(took.as_secs_f64());
    }
}
