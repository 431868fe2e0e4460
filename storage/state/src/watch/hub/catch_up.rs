//! Catch-up: feeds watches that are behind from the store.
//!
//! A watch is behind if it starts in the past, if its stream was full, or if its events were
//! dropped from a queue. Each *round* reads a bounded part of the history once, for all watches
//! that need it. When a watch has reached the events in the inbox, fan-out serves it again.

use super::fan_out::deliver;
use super::round::Outcome;
use super::shard::{CHANGE_NANOS, Shard, WatchState};
use crate::watch::permission::UNREADABLE;
use crate::watch::{CancelReason, memory_of_event};
use bytes::Bytes;

/// Maximum watches served by one catch-up round (etcd's limit).
const CATCH_UP_WATCHES: usize = 512;

impl Shard {
    /// One round: serves the watch that has waited longest, and those that need the same part of
    /// the history.
    pub(super) fn catch_up(&mut self) {
        let mut chosen = self.choose_watches();
        let compacted = self.history.compacted(self.tenant);
        chosen.retain(|index| self.is_ready(*index, compacted));
        // The memory that a stream has reserved for a watch goes to the stream's next delivery.
        chosen.sort_by_key(|index| self.watches.get(*index).map(|it| it.blocked_bytes == 0));
        let watches = Vec::from_iter(chosen.iter().filter_map(|index| self.watches.get(*index)));
        let round = self.read_round(&watches);
        self.rows_read += round.rows;
        self.cost += round.cost;
        // A compaction during the round may have removed rows before they were read.
        let compacted = self.history.compacted(self.tenant);
        for (index, outcome) in chosen.into_iter().zip(round.outcomes) {
            match outcome {
                _ if self.end_if_compacted(index, compacted) => {}
                Outcome::Events(events, through) => self.deliver_through(index, events, through),
                Outcome::TooLong(revision) => self.end_too_long(index, revision),
                Outcome::Unreadable => self.end(index, 0, 0, UNREADABLE),
            }
        }
    }

    fn end_if_compacted(&mut self, index: u32, compacted: i64) -> bool {
        let watch = self.watches.get(index);
        let is_compacted = watch.is_some_and(|watch| watch.next < compacted);
        if is_compacted {
            self.end(index, 0, compacted, CancelReason::Final(String::new()));
        }
        is_compacted
    }

    /// Whether it is worth reading for a watch. If not, it is ended or stalled.
    fn is_ready(&mut self, index: u32, compacted: i64) -> bool {
        self.end_if_compacted(index, compacted);
        let Some(watch) = self.watches.get_mut(index) else {
            return false;
        };
        // Do not encode a response again for which the stream still has no room.
        let has_room = watch.sink.has_room()
            && (watch.blocked_bytes == 0 || watch.sink.has_room_for(watch.blocked_bytes));
        if !has_room {
            watch.state = WatchState::Stalled;
        }
        has_room
    }

    /// Delivers all events of a watch up to the revision `through`.
    fn deliver_through(&mut self, index: u32, events: Vec<Bytes>, through: i64) {
        // Events after this revision come from the inbox, so a watch that passes it has caught up.
        let fed_after = self.fanned_out.max(self.gap_end);
        let Some(watch) = self.watches.get_mut(index) else {
            return;
        };
        if through < watch.next && watch.next <= fed_after {
            // The round has ended before the watch's position, so the watch keeps its turn.
            self.behind.insert((watch.next, index));
            self.turns.insert((watch.turn, index));
            return;
        }
        self.cost += CHANGE_NANOS;
        let bytes = events.iter().map(memory_of_event).sum();
        // Other watches of the stream may have taken its room.
        if !watch.sink.has_room() || !watch.sink.has_room_for(bytes) {
            watch.state = WatchState::Stalled;
            watch.blocked_bytes = bytes;
            return;
        }
        watch.blocked_bytes = 0;
        watch.next = watch.next.max(through + 1);
        if !events.is_empty() {
            deliver(watch, events, self.readable, self.limits.fragment_bytes);
        }
        // Later events are still in the inbox.
        if watch.next > fed_after {
            watch.state = WatchState::Current;
        } else {
            let next = watch.next;
            self.fall_behind(index, next);
        }
    }

    /// Takes the watches for a round out of the queue.
    fn choose_watches(&mut self) -> Vec<u32> {
        let Some((_, first)) = self.turns.first() else {
            return Vec::new();
        };
        let from = self
            .watches
            .get(*first)
            .map_or(i64::MIN, |watch| watch.next);
        let taken: Vec<(i64, u32)> = self
            .behind
            .range((from, *first)..)
            .take(CATCH_UP_WATCHES)
            .copied()
            .collect();
        let mut chosen: Vec<u32> = Vec::with_capacity(taken.len());
        for behind in taken {
            let index = behind.1;
            self.behind.remove(&behind);
            if let Some(watch) = self.watches.get(index) {
                self.turns.remove(&(watch.turn, index));
            }
            chosen.push(index);
        }
        chosen
    }
}
