//! The series of the continuous backup. They exist only if it is configured.

use holdfast_metrics::{Gauge, IntCounter, IntCounterVec, Registry};
use std::time::Duration;

/// What the leader's uploads have achieved.
pub struct BackupMetrics {
    age: Gauge,
    failures: IntCounter,
    files: IntCounterVec,
    bytes: IntCounter,
}

impl BackupMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> BackupMetrics {
        let files = r.counters(
            "holdfast_backup_uploaded_files_total",
            "Backups of tenants that were uploaded.",
            &["kind"],
        );
        for kind in ["full", "increment"] {
            files.with_label_values(&[kind]);
        }
        BackupMetrics {
            age: r.float_gauge(
                "holdfast_backup_age_seconds",
                "The backups have all changes that are older than this. 0 unless this member is the leader, and infinite if it knows no complete backup.",
            ),
            failures: r.counter(
                "holdfast_backup_failures_total",
                "Failed attempts to upload a backup or to delete old ones.",
            ),
            files,
            bytes: r.counter(
                "holdfast_backup_uploaded_bytes_total",
                "Bytes of the backups of tenants that were uploaded.",
            ),
        }
    }

    /// Counts an uploaded file.
    pub fn uploaded(&self, is_full: bool, bytes: u64) {
        let kind = if is_full { "full" } else { "increment" };
        self.files.with_label_values(&[kind]).inc();
        self.bytes.inc_by(bytes);
    }

    /// Counts a failure.
    pub fn failed(&self) {
        self.failures.inc();
    }

    /// Sets the age of the oldest change that may have no backup; `None` if it is unknown.
    pub fn set_age(&self, age: Option<Duration>) {
        self.age
            .set(age.map_or(f64::INFINITY, |age| age.as_secs_f64()));
    }
}
