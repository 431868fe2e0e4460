//! Takes a reading for each second (`readings.rs`), and keeps the buffers of a member bounded.

use super::Uploader;
use super::readings::{Reading, Unconfirmed};
use crate::continuous::ArchiveError;
use crate::continuous::clock::READING_INTERVAL_MS;
use holdfast_state::Cut;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// States are read this long before each second, so that a mark has no later writes.
const READING_LEAD_MS: u64 = 20;
/// Shorter than the interval, so that no reading is skipped without a quorum.
const READING_TIMEOUT: Duration = Duration::from_millis(READING_INTERVAL_MS - 100);
/// The memory of the journal: ten minutes of 1,000 tenants that write all the time.
const JOURNAL_BYTES_MAX: usize = 64 << 20;
/// A follower keeps what it would have to upload for this long, and for three intervals. It is less
/// than the five minutes of history that Kubernetes keeps, so those compactions need no spool.
const FOLLOWER_BUFFER: Duration = Duration::from_secs(240);

impl Uploader {
    /// Takes a reading for each second, and reports the age of the backup, until the member stops.
    /// Needs a thread of its own with normal priority: a second that it misses cannot be restored.
    pub async fn record_marks(&self) {
        while !self.is_stopping.load(Relaxed) {
            self.mark().await;
            self.member.report(self.health());
            let elapsed = (self.member.time_ms() + READING_LEAD_MS) % READING_INTERVAL_MS;
            sleep(Duration::from_millis(READING_INTERVAL_MS - elapsed)).await;
        }
    }

    /// Takes one reading, and limits the buffers.
    pub(crate) async fn mark(&self) {
        // Other members may serve later states of a tenant that is in quarantine here.
        for tenant in self.tenants.quarantined() {
            let index = self.tenants.store().staged_position().index;
            self.tenants.journal().forget(Some(tenant.id), index);
        }
        let leading_term = self.member.leading_term();
        if leading_term.is_some() || self.readings.lock().lacks_quorum {
            let waiting = Unconfirmed {
                last_index: self.member.last_index(),
                reading: self.read(),
                leading_term,
            };
            self.readings.lock().add_unconfirmed(waiting);
        }
        let started_at = self.tick();
        let has_quorum = self.confirm_quorum_within(READING_TIMEOUT).await.is_ok();
        let reading = self.read();
        let mut readings = self.readings.lock();
        readings.lacks_quorum = !has_quorum;
        if has_quorum && reading.time - started_at <= READING_INTERVAL_MS {
            readings.add(reading);
        }
        let now_ms = self.member.monotonic_ms();
        let age_max_ms = FOLLOWER_BUFFER.max(3 * self.options.interval).as_millis() as u64;
        readings.buffered.push_back((now_ms, reading.cut));
        let is_old = |(at_ms, _): &mut (u64, Cut)| now_ms - *at_ms > age_max_ms;
        let old = std::iter::from_fn(|| readings.buffered.pop_front_if(is_old)).last();
        drop(readings);
        // A leader releases what it has uploaded.
        if let (Some((_, cut)), None) = (old, leading_term) {
            self.tenants.journal().release_all(cut);
        }
        let bytes_max = JOURNAL_BYTES_MAX.min(self.options.memory_bytes);
        self.tenants.journal().trim(bytes_max);
        self.release_spools();
    }

    fn read(&self) -> Reading {
        let cut = self.tenants.journal().cut();
        Reading {
            time: self.tick(),
            cut,
        }
    }

    /// Waits until this member has applied all that was committed before the call.
    pub(super) async fn confirm_quorum_within(&self, limit: Duration) -> Result<(), ArchiveError> {
        let started_at = self.tick();
        let term = self.member.leading_term();
        timeout(limit, self.member.linearize())
            .await
            .unwrap_or_else(|_| Err("no quorum answers".to_owned()))
            .map_err(ArchiveError::Cluster)?;
        // A member that has just been elected decides at the next attempt.
        if term == self.member.leading_term() {
            let led = term.and_then(|term| Some((term, self.tenants.journal().start_of(term)?)));
            self.readings.lock().confirm(started_at, led);
        }
        Ok(())
    }
}
