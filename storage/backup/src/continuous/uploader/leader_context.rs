//! The state that a leader shares with its upload, verification and cleanup tasks.

use super::Uploader;
use super::readings::Reading;
use crate::continuous::clock::{ClockAlignment, Period, READING_INTERVAL_MS, Stamp, unix_ms};
use crate::continuous::stream::Section;
use crate::continuous::{Manifest, Part};
use holdfast_state::Cut;
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use prost::Message;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The sections of one object are in memory. Beyond this, increments get objects of their own.
const SECTIONS_BYTES_MAX: usize = 32 << 20;

/// The sections that wait for the next object.
#[derive(Default)]
pub(super) struct PendingSections {
    /// Each with the number of its tenant.
    pub(super) encoded: Vec<(u32, Vec<u8>)>,
    total_bytes: usize,
    /// What the journal may release when the object is written.
    pub(super) covered: Vec<Covered>,
}

/// A manifest has a tenant's changes up to this cut and revision.
#[derive(Clone, Copy)]
pub(super) struct Covered {
    pub(super) tenant: TenantId,
    pub(super) cut: Cut,
    pub(super) revision: i64,
}

/// What the tasks of a leader share.
pub(super) struct LeaderContext {
    pub(super) uploader: Arc<Uploader>,
    pub(super) timeline: String,
    pub(super) term: u64,
    pub(super) alignment: ClockAlignment,
    /// The manifest of the next object of the stream.
    pub(super) manifest: Mutex<Manifest>,
    /// The sections of that object. They change only while `manifest` is locked.
    pub(super) sections: Mutex<PendingSections>,
    /// Whether the verification could not read the newest manifest.
    pub(super) needs_checkpoint: AtomicBool,
    /// By UID: when a tenant was last found in a rollback, which discards its earlier changes.
    pub(super) replaced_at: Mutex<HashMap<String, Stamp>>,
    /// `Tenants::installations` when this leader began; see [`Self::is_outdated`].
    pub(super) installations: u64,
    /// The log index of the previous leader's last manifest.
    pub(super) inherited_index: u64,
    /// The time and the applied index at the beginning of that manifest's round.
    pub(super) inherited_round: (Stamp, u64),
}

impl LeaderContext {
    /// The time of the applied state. A former leader may be cut off, and lack later writes.
    pub(super) fn now(&self) -> Stamp {
        let mut now = self.uploader.tick();
        if self.uploader.member.leading_term() != Some(self.term) {
            let read_at = self.uploader.readings.lock().last_time();
            now = now.min(read_at.unwrap_or(0) + READING_INTERVAL_MS);
        }
        self.alignment.convert(now)
    }

    /// This member's readings after a time, both with the stamps of the manifest.
    pub(super) fn readings_after(&self, time: Stamp) -> Vec<Reading> {
        let convert = |reading: &Reading| Reading {
            time: self.alignment.convert(reading.time),
            ..*reading
        };
        let readings = self.uploader.readings.lock();
        let later = readings.after(self.alignment.to_local(time));
        later.map(convert).collect()
    }

    /// The log index up to which the last part of a chain has its tenant's changes.
    pub(super) fn index_of(&self, last: &Part) -> u64 {
        let (time, index) = self.inherited_round;
        if (last.time..=last.until).contains(&time) {
            last.index.max(index)
        } else {
            last.index
        }
    }

    /// Lets the journal release a tenant's changes when the next object is written.
    pub(super) fn cover(&self, covered: Covered) {
        self.sections.lock().covered.push(covered);
    }

    /// Whether a snapshot or a repair has replaced rows, with compactions that were not reported.
    pub(super) fn is_outdated(&self) -> bool {
        self.uploader.tenants.installations() != self.installations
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

    pub(super) fn has_room_for_section(&self) -> bool {
        self.sections.lock().total_bytes < SECTIONS_BYTES_MAX
    }

    /// Adds an increment of this size to the next object, and to the tenant's newest chain.
    pub(super) fn append_section(
        &self,
        uid: &str,
        section: Section,
        bytes: u64,
        gaps: Vec<Period>,
    ) {
        let (encoded, mut manifest) = (section.encode_to_vec(), self.manifest.lock());
        let number = manifest.number;
        let Some(chain) = manifest.newest_chain(uid) else {
            return;
        };
        if chain.increments == 0 {
            chain.stream_start = number;
        }
        (chain.stream_end, chain.increments) = (number + 1, chain.increments + 1);
        chain.bytes = chain.bytes.saturating_add(bytes);
        chain.add_gaps(gaps);
        chain.last = Part {
            object: None,
            skipped: Vec::new(),
            ..section.part
        };
        let mut sections = self.sections.lock();
        sections.total_bytes += encoded.len();
        sections.encoded.push((chain.tenant_id, encoded));
    }

    /// Deletes what a written manifest no longer needs.
    pub(super) async fn clean_up(&self, written: &Manifest) {
        let (archive, retention) = (&self.uploader.archive, self.uploader.options.retention);
        let failure = archive
            .delete_expired(&self.timeline, written, retention)
            .await
            .err();
        failure
            .iter()
            .for_each(|error| self.uploader.record_failure("all", error));
        let text = |error| format!("expired backups cannot be deleted: {error}");
        *self.uploader.cleanup_failure.lock() = failure.map(text);
    }
}
