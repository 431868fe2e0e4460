//! Metrics of the store. The storage crate has none, because the simulator runs it.

use holdfast_runtime::metrics::{Gauge, Histogram, IntCounter, Registry, doubling, unix_seconds};
use std::time::{Duration, SystemTime};

/// Durations of writes to the store, and of work on all its rows.
pub struct StoreMetrics {
    backend_commit: Histogram,
    backend_defrag: Histogram,
    backend_snapshot: Histogram,
    compaction: Histogram,
    compaction_batch: Histogram,
    compacted_rows: IntCounter,
    last_compaction: Gauge,
    hash: Histogram,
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
            compaction: r.histogram(
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "Time to remove a tenant's compacted rows, including pauses.",
                doubling(100.0, 14),
            ),
            compaction_batch: r.histogram(
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "Time to remove one batch of compacted rows.",
                doubling(1.0, 13),
            ),
            compacted_rows: r.counter(
                "etcd_debugging_mvcc_db_compaction_keys_total",
                "Rows removed by compactions.",
            ),
            last_compaction: r.float_gauge(
                "etcd_debugging_mvcc_db_compaction_last",
                "When the last compaction ended, in seconds since 1970; 0 after a start.",
            ),
            hash: r.histogram(
                "etcd_mvcc_hash_duration_seconds",
                "Duration of the RPC Hash.",
                doubling(0.01, 15),
            ),
            hash_kv: r.histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "Time to hash the keys and values of a revision.",
                doubling(0.01, 15),
            ),
        }
    }

    /// Records the time to write a batch of rows to the store.
    pub fn record_persist(&self, took: Duration) {
        self.backend_commit.observe(took.as_secs_f64());
    }

    /// Records the duration of a defragmentation.
    pub fn record_defragmentation(&self, took: Duration) {
        self.backend_defrag.observe(took.as_secs_f64());
    }

    /// Records the time to stream a snapshot.
    pub fn record_snapshot(&self, took: Duration) {
        self.backend_snapshot.observe(took.as_secs_f64());
    }

    /// Records the removal of a batch of compacted rows.
    pub fn record_compaction_batch(&self, rows: usize, took: Duration) {
        self.compacted_rows.inc_by(rows as u64);
        self.compaction_batch.observe(took.as_secs_f64() * 1e3);
    }

    /// Records the end of a tenant's compaction.
    pub fn record_compaction(&self, took: Duration) {
        self.compaction.observe(took.as_secs_f64() * 1e3);
        self.last_compaction.set(unix_seconds(SystemTime::now()));
    }

    /// Records the duration of the RPC Hash.
    pub fn record_hash(&self, took: Duration) {
        self.hash.observe(took.as_secs_f64());
    }

    /// Records the time to hash the keys and values of a revision.
    pub fn record_hash_kv(&self, took: Duration) {
        self.hash_kv.observe(took.as_secs_f64());
    }
}
