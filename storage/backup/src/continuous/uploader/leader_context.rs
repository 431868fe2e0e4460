//! The state that a leader shares with its upload, verification and cleanup tasks.

use super::Uploader;
use crate::continuous::clock::{ClockAlignment, READING_INTERVAL_MS, Stamp, unix_ms};
use crate::continuous::{ArchiveError, Manifest};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// What the tasks of a leader share.
pub(super) struct LeaderContext {
    pub(super) uploader: Arc<Uploader>,
    pub(super) timeline: String,
    pub(super) term: u64,
    pub(super) alignment: ClockAlignment,
    /// The next manifest. All its objects are uploaded.
    pub(super) manifest: Mutex<Manifest>,
    /// By UID: when a tenant was last found in a rollback, which discards its earlier changes.
    pub(super) replaced_at: Mutex<HashMap<String, Stamp>>,
    /// `Tenants::installed_at` when this leader began; see [`Self::is_outdated`].
    pub(super) installed_at: u64,
    /// The log index of the previous leader's last manifest.
    pub(super) inherited_index: u64,
}

impl LeaderContext {
    /// The time of the applied state. A former leader may be cut off, and lack later writes.
    pub(super) fn now(&self) -> Stamp {
        let mut now = self.uploader.tick();
        if self.uploader.member.leading_term() != Some(self.term) {
            now = now.min(self.uploader.clock.lock().last_marked_at + READING_INTERVAL_MS);
        }
        self.alignment.convert(now)
    }

    /// Whether a snapshot or a repair has replaced rows, with compactions that were not reported.
    pub(super) fn is_outdated(&self) -> bool {
        self.uploader.tenants.installed_at() != self.installed_at
    }

    /// Records up to which time a written manifest has the changes of all tenants. The reported age
    /// of the backup counts from there.
    pub(super) fn record_complete_time(&self, written: &Manifest) {
        let member = &self.uploader.member;
        let (time_ms, now) = (member.time_ms(), member.monotonic_ms() as i64);
        let times = written.present().map(|(uid, history)| {
            let intact = history.chains.iter().rfind(|chain| !chain.is_damaged);
            let replaced_at = self.replaced_at.lock().get(uid).copied();
            let until = intact.map(|chain| chain.last.until).max(replaced_at);
            // The registry and `default` have no time of creation.
            let created_ms = Some(history.created_at.saturating_mul(1_000)).filter(|at| *at > 0);
            Some(now - time_ms.abs_diff(until.map(unix_ms).or(created_ms)?) as i64)
        });
        let oldest = times.min().flatten();
        *self.uploader.complete_at_ms.lock() = oldest.map(|at| (self.term, at));
        let backup_times = written.present().filter_map(|(uid, history)| {
            let intact = history.chains.iter().rfind(|chain| !chain.is_damaged)?;
            Some((uid.to_owned(), unix_ms(intact.last.until)))
        });
        member.report_backup_times(backup_times.collect());
    }

    /// See [`crate::continuous::Chain::is_interrupted`].
    pub(super) fn interrupt_chain(&self, uid: &str) {
        if let Some(chain) = self.manifest.lock().newest_chain(uid) {
            chain.is_interrupted = true;
        }
    }

    /// Marks all newest chains as damaged. An archive that has lost a manifest may be empty.
    pub(super) fn abandon_chains(&self, missing: &str) {
        let error = ArchiveError::object(missing, "it is missing, so all tenants get full backups");
        self.uploader.record_failure("all", &error);
        for history in self.manifest.lock().histories.values_mut() {
            if let Some(chain) = history.chains.last_mut() {
                chain.is_damaged = true;
            }
        }
    }

    /// Deletes what the written manifest with this number no longer needs.
    pub(super) async fn clean_up(&self, written: Manifest, number: u64) {
        let (archive, retention) = (&self.uploader.archive, self.uploader.options.retention);
        let chains = archive
            .delete_unlisted(&self.timeline, &written, retention)
            .await;
        let manifests = archive.delete_old_manifests(&self.timeline, number).await;
        if let Err(error) = chains.and(manifests) {
            self.uploader.record_failure("all", &error);
        }
    }
}
