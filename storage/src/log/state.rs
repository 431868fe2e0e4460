//! The state that results from the log's records. The same rules apply to records just written and
//! to records read back.

use super::HardState;
use super::format::{FrameLocation, Record, SegmentHeader};
use crate::LogPosition;
use crate::keyring::KeyId;
use crate::planted::{Defect, is_planted};
use bytes::Bytes;
use std::collections::VecDeque;

/// The location and the term of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryLocation {
    pub(super) term: u64,
    pub(super) sequence: u64,
    /// `None` in a plain log. Later entries never have older keys.
    pub(super) key: Option<KeyId>,
    pub(super) placement: FrameLocation,
}

/// The properties that consecutive entries share. There may be millions of entries, but few runs.
#[derive(Clone, Copy, Debug)]
struct EntryRun {
    /// The index of the first one.
    first: u64,
    term: u64,
    sequence: u64,
    key: Option<KeyId>,
}

/// The log without the entries' content.
#[derive(Debug)]
pub(super) struct LogState {
    /// The *mark*: the last entry that a log cut or a snapshot has removed.
    pub(super) mark: LogPosition,
    pub(super) conf_state: Bytes,
    pub(super) hard_state: HardState,
    /// The index of `frames[0]`, normally `mark.index + 1`. It may be higher while segments are
    /// read back, until a later mark shows that the missing entries were compacted.
    first: u64,
    frames: VecDeque<FrameLocation>,
    /// In order of their indexes, without gaps: each ends where the next one begins. Empty if
    /// `frames` is.
    runs: VecDeque<EntryRun>,
}

impl LogState {
    /// An empty log whose next entry is `first`.
    pub(super) fn starting_at(first: u64) -> LogState {
        LogState {
            mark: LogPosition::default(),
            conf_state: Bytes::new(),
            hard_state: HardState::default(),
            first,
            frames: VecDeque::new(),
            runs: VecDeque::new(),
        }
    }

    /// The index after the last entry.
    pub(super) fn next_index(&self) -> u64 {
        self.first + self.frames.len() as u64
    }

    pub(super) fn len(&self) -> u64 {
        self.frames.len() as u64
    }

    pub(super) fn location(&self, index: u64) -> Option<EntryLocation> {
        let offset = usize::try_from(index.checked_sub(self.first)?).ok()?;
        let placement = *self.frames.get(offset)?;
        // Most callers ask for the newest entries.
        let run = match self.runs.back() {
            Some(newest) if newest.first <= index => newest,
            _ => {
                let next_run = self.runs.partition_point(|run| run.first <= index);
                self.runs.get(next_run.checked_sub(1)?)?
            }
        };
        Some(EntryLocation {
            term: run.term,
            sequence: run.sequence,
            key: run.key,
            placement,
        })
    }

    /// The first entry that is in the segment `sequence` or a later one.
    pub(super) fn first_from(&self, sequence: u64) -> Option<u64> {
        let at = self.runs.partition_point(|run| run.sequence < sequence);
        self.runs.get(at).map(|run| run.first.max(self.first))
    }

    /// The term of the entry, or of the mark.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index == self.mark.index {
            return Some(self.mark.term);
        }
        self.location(index).map(|location| location.term)
    }

    /// The oldest segment that still holds an entry.
    pub(super) fn oldest_sequence(&self) -> Option<u64> {
        self.runs.front().map(|run| run.sequence)
    }

    /// The encryption keys of the entries, in order, each with the first index that uses it. A key
    /// may be repeated.
    pub(super) fn keys(&self) -> impl Iterator<Item = (KeyId, u64)> {
        self.runs
            .iter()
            .filter_map(|run| Some((run.key?, run.first.max(self.first))))
    }

    pub(super) fn oldest_key(&self) -> Option<KeyId> {
        self.runs.front()?.key
    }

    /// The range of entries that is missing between the mark and the first known entry, if any.
    pub(super) fn missing(&self) -> Option<(u64, u64)> {
        (self.mark.index + 1 < self.first).then(|| (self.mark.index + 1, self.first - 1))
    }

    /// A copy with only what a new segment begins with.
    pub(super) fn without_entries(&self) -> LogState {
        LogState {
            mark: self.mark,
            conf_state: self.conf_state.clone(),
            hard_state: self.hard_state,
            ..LogState::starting_at(self.next_index())
        }
    }

    /// The records that a new segment begins with.
    pub(super) fn initial_records(&self) -> [Record<'_>; 2] {
        let mark = Record::Mark {
            position: self.mark,
            conf_state: &self.conf_state,
        };
        [mark, Record::HardState(self.hard_state)]
    }

    /// Replaces the entry of that index and all after it. The index is above the mark and at most
    /// [`Self::next_index`].
    pub(super) fn put_entry(&mut self, index: u64, location: EntryLocation) {
        match usize::try_from(index.saturating_sub(self.first)) {
            Ok(offset) if offset < self.frames.len() && is_planted(Defect::TailNotReplaced) => {
                self.frames[offset] = location.placement;
                return;
            }
            Ok(offset) if index >= self.first => self.frames.truncate(offset),
            _ => {
                self.frames.clear();
                self.first = index;
            }
        }
        if self.frames.is_empty() {
            self.runs.clear();
        }
        while self.runs.pop_back_if(|run| run.first >= index).is_some() {}
        self.frames.push_back(location.placement);
        let (term, sequence, key) = (location.term, location.sequence, location.key);
        let last = self
            .runs
            .back()
            .map(|run| (run.term, run.sequence, run.key));
        if last != Some((term, sequence, key)) {
            self.runs.push_back(EntryRun {
                first: index,
                term,
                sequence,
                key,
            });
        }
    }

    /// Forgets the entries up to the position, which is at least the mark.
    pub(super) fn put_mark(&mut self, position: LogPosition, conf_state: Bytes) {
        while self.first <= position.index && self.frames.pop_front().is_some() {
            self.first += 1;
        }
        if self.frames.is_empty() {
            self.runs.clear();
        }
        while self.runs.get(1).is_some_and(|run| run.first <= self.first) {
            self.runs.pop_front();
        }
        self.mark = position;
        self.conf_state = conf_state;
    }

    /// Forgets all entries; the log goes on after the position.
    pub(super) fn put_snapshot(
        &mut self,
        position: LogPosition,
        hard_state: HardState,
        conf_state: Bytes,
    ) {
        self.frames.clear();
        self.runs.clear();
        self.first = position.index + 1;
        self.mark = position;
        self.conf_state = conf_state;
        self.hard_state = hard_state;
    }

    /// Applies a record read from a segment. Returns an error text if the record
    /// contradicts the log.
    pub(super) fn replay(
        &mut self,
        record: Record<'_>,
        segment: &SegmentHeader,
        placement: FrameLocation,
    ) -> Result<(), String> {
        match record {
            Record::Entry {
                index, term, data, ..
            } => {
                let next = self.next_index();
                if index <= self.mark.index || index > next || index == u64::MAX {
                    return Err(format!(
                        "entry {index} is out of order: expected an index from {} to {next}",
                        self.mark.index + 1
                    ));
                }
                // If the entry before is not known, the mark's term is a lower bound.
                let previous = self.term(index - 1).unwrap_or(self.mark.term);
                if term < previous {
                    return Err(format!(
                        "entry {index} has term {term}, lower than term {previous} before it"
                    ));
                }
                self.put_entry(
                    index,
                    EntryLocation {
                        term,
                        sequence: segment.sequence,
                        key: segment.fingerprint.and(KeyId::of(data)),
                        placement,
                    },
                );
            }
            Record::HardState(hard_state) => self.hard_state = hard_state,
            Record::Mark {
                position,
                conf_state,
            } => {
                if position.index < self.mark.index || position.index >= self.next_index() {
                    return Err(format!(
                        "the compaction mark at entry {} is outside the log",
                        position.index
                    ));
                }
                let fits = match self.location(position.index) {
                    Some(location) => location.term == position.term,
                    // The first remaining segment begins with a copy of the mark.
                    None if position.index == self.mark.index && self.mark.index > 0 => {
                        position.term == self.mark.term
                    }
                    None => self
                        .runs
                        .front()
                        .is_none_or(|first| position.term <= first.term),
                };
                if !fits {
                    return Err(format!(
                        "the compaction mark at entry {} has term {}, which differs from the log",
                        position.index, position.term
                    ));
                }
                self.put_mark(position, Bytes::copy_from_slice(conf_state));
            }
            Record::Snapshot {
                position,
                hard_state,
                conf_state,
            } => {
                if position.index < self.mark.index || position.index == u64::MAX {
                    return Err(format!(
                        "the snapshot at entry {} is older than the compaction mark",
                        position.index
                    ));
                }
                self.put_snapshot(position, hard_state, Bytes::copy_from_slice(conf_state));
            }
        }
        Ok(())
    }
}
