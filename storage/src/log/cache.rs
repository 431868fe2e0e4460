//! Keeps the newest log entries in memory, because raft mostly sends and applies these.

use super::Entry;
use std::collections::VecDeque;

/// The memory cost of an entry besides its bytes.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<Entry>();

/// Consecutive entries up to the log's end, limited by their total size. The buffers are shared
/// with the caller.
#[derive(Debug)]
pub(super) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    limit_bytes: usize,
}

impl EntryCache {
    pub(super) fn new(limit_bytes: usize) -> EntryCache {
        EntryCache {
            entries: VecDeque::new(),
            bytes: 0,
            limit_bytes,
        }
    }

    /// Adds the entry after the last one, dropping the oldest ones where room is needed.
    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += cost(&entry);
        self.entries.push_back(entry);
        while self.bytes > self.limit_bytes && self.pop(VecDeque::pop_front) {}
    }

    /// Drops the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        while self.entries.back().is_some_and(|last| last.index >= index)
            && self.pop(VecDeque::pop_back)
        {}
    }

    /// Drops the entries up to `index`.
    pub(super) fn drop_to(&mut self, index: u64) {
        while self
            .entries
            .front()
            .is_some_and(|first| first.index <= index)
            && self.pop(VecDeque::pop_front)
        {}
    }

    /// The lowest cached index.
    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|first| first.index)
    }

    /// The cached entries in `low..high`; older entries are left out.
    pub(super) fn range(&self, low: u64, high: u64) -> impl Iterator<Item = &Entry> {
        let first = self.first_index().unwrap_or(high);
        let position = |index: u64| (index.saturating_sub(first) as usize).min(self.entries.len());
        self.entries.range(position(low)..position(high.max(low)))
    }

    fn pop(&mut self, side: fn(&mut VecDeque<Entry>) -> Option<Entry>) -> bool {
        let popped = side(&mut self.entries);
        self.bytes -= popped.as_ref().map_or(0, cost);
        popped.is_some()
    }
}

fn cost(entry: &Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + entry.data.len() + entry.context.len()
}
