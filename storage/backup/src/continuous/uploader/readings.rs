//! Finds out at which times the cuts of the journal were the cluster's state.
//!
//! A member's own state may be outdated, so a *reading* counts only if a quorum confirms it. All
//! members take readings, so that a new leader can upload the seconds that its predecessor has not.

use super::Uploader;
use crate::continuous::ArchiveError;
use crate::continuous::clock::{READING_INTERVAL_MS, Stamp};
use holdfast_state::{Cut, TermStart};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// States are read this long before each second, so that a mark has no later writes.
const READING_LEAD_MS: u64 = 20;
/// Shorter than the interval, so that no reading is skipped without a quorum.
const READING_TIMEOUT: Duration = Duration::from_millis(READING_INTERVAL_MS - 100);
/// The readings of more than two hours.
const READINGS_MAX: usize = 16_384;
/// The memory of the journal: ten minutes of 1,000 tenants that write all the time.
const JOURNAL_BYTES_MAX: usize = 64 << 20;
/// A follower keeps what it would have to upload for this long, and for three intervals. It is less
/// than the five minutes of history that Kubernetes keeps, so those compactions need no spool.
const FOLLOWER_BUFFER: Duration = Duration::from_secs(240);

/// The cluster had the state of `cut` at `time`.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub(super) time: Stamp,
    pub(super) cut: Cut,
}

/// A reading that no quorum has confirmed yet.
struct Unconfirmed {
    reading: Reading,
    /// The term in which this member was leading, and the end of its log.
    leading_term: Option<u64>,
    last_index: u64,
}

/// What one member has read, the oldest first.
#[derive(Default)]
pub(super) struct Readings {
    confirmed: VecDeque<Reading>,
    unconfirmed: VecDeque<Unconfirmed>,
    /// Whether the last attempt has found no quorum.
    lacks_quorum: bool,
    /// A cut for each attempt that a follower's buffer has, with its monotonic time.
    buffered: VecDeque<(u64, Cut)>,
}

impl Readings {
    /// The confirmed readings after a time.
    pub(super) fn after(&self, time: Stamp) -> impl Iterator<Item = &Reading> {
        let first = self.confirmed.partition_point(|it| it.time <= time);
        self.confirmed.range(first..)
    }

    /// The time of the last confirmed reading before the cut with this number.
    pub(super) fn last_before(&self, cut: u64) -> Option<Stamp> {
        let found = self.confirmed.iter().rfind(|it| it.cut.number < cut);
        found.map(|it| it.time)
    }

    fn add(&mut self, reading: Reading) {
        let is_later = |last: &Reading| last.cut.number <= reading.cut.number;
        if self.confirmed.back().is_none_or(is_later) {
            self.confirmed.push_back(reading);
        }
        if self.confirmed.len() > READINGS_MAX {
            self.confirmed.pop_front();
        }
    }

    /// Decides about the readings up to `time`, after which a quorum has answered. Only a leader
    /// knows that no other member has accepted writes meanwhile.
    fn confirm(&mut self, time: Stamp, led: Option<(u64, TermStart)>) {
        while let Some(waiting) = self.unconfirmed.pop_front_if(|it| it.reading.time <= time) {
            let (Some((term, start)), Reading { time, cut }) = (led, waiting.reading) else {
                continue;
            };
            let is_earlier_term = cut.number <= start.cut.number;
            let own_term = if is_earlier_term {
                start.previous_term
            } else {
                term
            };
            if waiting.leading_term == Some(own_term) {
                self.add(waiting.reading);
            } else if is_earlier_term && waiting.last_index >= start.cut.index {
                // During the election, this member had the previous leader's last entries, which
                // it has applied only since.
                let cut = start.cut;
                self.add(Reading { time, cut });
            }
        }
    }
}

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
            let unconfirmed = &mut self.readings.lock().unconfirmed;
            unconfirmed.push_back(waiting);
            unconfirmed.drain(..unconfirmed.len().saturating_sub(READINGS_MAX));
        }
        let started_at = self.tick();
        let has_quorum = self.confirm_quorum_within(READING_TIMEOUT).await.is_ok();
        let (reading, mut readings) = (self.read(), self.readings.lock());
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
        self.tenants.journal().trim(JOURNAL_BYTES_MAX);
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
        let (started_at, term) = (self.tick(), self.member.leading_term());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_confirms_the_readings_at_which_it_had_its_predecessors_entries() {
        let cut = |number, index| Cut { number, index };
        let start = TermStart {
            cut: cut(4, 12),
            previous_term: 1,
        };
        for (led, expected) in [(Some((2, start)), vec![(200, 4), (400, 5)]), (None, vec![])] {
            let mut readings = Readings::default();
            // The member lags, then has all entries, and then leads.
            let taken = [
                (100, 1, 11, None),
                (200, 2, 12, None),
                (400, 5, 13, Some(2)),
            ];
            for (time, number, last_index, leading_term) in taken {
                readings.unconfirmed.push_back(Unconfirmed {
                    reading: Reading {
                        time,
                        cut: cut(number, 10),
                    },
                    leading_term,
                    last_index,
                });
            }
            readings.confirm(400, led);
            let confirmed = readings.after(0).map(|it| (it.time, it.cut.number));
            assert_eq!(Vec::from_iter(confirmed), expected);
        }
    }
}
