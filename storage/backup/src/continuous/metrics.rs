//! The metrics of the continuous backup. They exist only if it is configured.

use crate::continuous::BackupHealth;
use holdfast_runtime::metrics::{Gauge, IntCounter, IntCounterVec, Registry};
use std::time::Duration;

/// What the leader's uploads have achieved.
pub struct BackupMetrics {
    age: Gauge,
    verified_age: Gauge,
    failures: IntCounter,
    files: IntCounterVec,
    bytes: IntCounter,
}

impl BackupMetrics {
    /// Registers the metrics.
    pub fn new(r: &Registry) -> BackupMetrics {
        let files = r.counters(
            "holdfast_backup_uploaded_files_total",
            "Objects that were uploaded: full backups, and objects with increments.",
            &["kind"],
        );
        for kind in ["full", "increment"] {
            files.with_label_values(&[kind]);
        }
        let metrics = BackupMetrics {
            age: r.float_gauge(
                "holdfast_backup_age_seconds",
                "The backups have all changes that are older than this. NaN unless this member is the leader, and infinite if it knows no complete backup.",
            ),
            verified_age: r.float_gauge(
                "holdfast_backup_verified_age_seconds",
                "Each tenant's backup was read back and found intact within this time. NaN unless this member is the leader, and infinite if one never was.",
            ),
            failures: r.counter(
                "holdfast_backup_failures_total",
                "Failed attempts to upload or verify a backup, or to delete old ones.",
            ),
            files,
            bytes: r.counter(
                "holdfast_backup_uploaded_bytes_total",
                "Bytes of the objects that were uploaded.",
            ),
        };
        metrics.report(None);
        metrics
    }

    /// Counts an uploaded file.
    pub fn record_upload(&self, is_full: bool, bytes: u64) {
        let kind = if is_full { "full" } else { "increment" };
        self.files.with_label_values(&[kind]).inc();
        self.bytes.inc_by(bytes);
    }

    /// Counts a failure.
    pub fn record_failure(&self) {
        self.failures.inc();
    }

    /// Sets the two ages. A follower has no `health` and reports NaN, because any number would
    /// claim that a backup exists.
    pub fn report(&self, health: Option<&BackupHealth>) {
        let seconds = |age: Option<Duration>| age.map_or(f64::INFINITY, |age| age.as_secs_f64());
        self.age.set(health.map_or(f64::NAN, |it| seconds(it.age)));
        self.verified_age
            .set(health.map_or(f64::NAN, |it| seconds(it.verified_age)));
    }
}
