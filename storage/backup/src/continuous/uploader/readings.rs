//! Finds out at which times the cuts of the journal were the cluster's state.
//!
//! A member's own state may be outdated, so a *reading* counts only if a quorum confirms it. All
//! members take readings, so that a new leader can upload the seconds that its predecessor has not.

use crate::continuous::clock::Stamp;
use holdfast_state::{Cut, TermStart};
use std::collections::VecDeque;

/// The readings of more than two hours.
const READINGS_MAX: usize = 16_384;

/// The cluster had the state of `cut` at `time`.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    pub(super) time: Stamp,
    pub(super) cut: Cut,
}

/// A reading that no quorum has confirmed yet.
pub(super) struct Unconfirmed {
    pub(super) reading: Reading,
    /// The term in which this member was leading, and the end of its log.
    pub(super) leading_term: Option<u64>,
    pub(super) last_index: u64,
}

/// What one member has read, the oldest first.
#[derive(Default)]
pub(super) struct Readings {
    confirmed: VecDeque<Reading>,
    unconfirmed: VecDeque<Unconfirmed>,
    /// Whether the last attempt has found no quorum.
    pub(super) lacks_quorum: bool,
    /// A cut for each attempt that a follower's buffer has, with its monotonic time.
    pub(super) buffered: VecDeque<(u64, Cut)>,
}

impl Readings {
    /// The confirmed readings after a time.
    pub(super) fn after(&self, time: Stamp) -> impl Iterator<Item = &Reading> {
        let first = self.confirmed.partition_point(|it| it.time <= time);
        self.confirmed.range(first..)
    }

    /// Whether a confirmed reading is from before the cut with this number.
    pub(super) fn has_one_before(&self, cut: u64) -> bool {
        self.confirmed.front().is_some_and(|it| it.cut.number < cut)
    }

    /// The time of the last confirmed reading.
    pub(super) fn last_time(&self) -> Option<Stamp> {
        self.confirmed.back().map(|it| it.time)
    }

    pub(super) fn add(&mut self, reading: Reading) {
        let is_later = |last: &Reading| last.cut.number <= reading.cut.number;
        if self.confirmed.back().is_none_or(is_later) {
            self.confirmed.push_back(reading);
        }
        if self.confirmed.len() > READINGS_MAX {
            self.confirmed.pop_front();
        }
    }

    pub(super) fn add_unconfirmed(&mut self, reading: Unconfirmed) {
        self.unconfirmed.push_back(reading);
        if self.unconfirmed.len() > READINGS_MAX {
            self.unconfirmed.pop_front();
        }
    }

    /// Decides about the readings up to `time`, after which a quorum has answered. Only a leader
    /// knows that no other member has accepted writes meanwhile.
    pub(super) fn confirm(&mut self, time: Stamp, led: Option<(u64, TermStart)>) {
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
                readings.add_unconfirmed(Unconfirmed {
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
