//! The packed versions of all keys in one leaf of the index's B+tree.
//!
//! Each key has a [`Head`] for its current version, and a record. The record holds the fields of
//! that version that do not fit into the head, and then the chain of older versions. All records of
//! a leaf are in one buffer. So there is no allocation, pointer or reference count per key, and
//! copying a leaf for a snapshot is a copy of bytes. A chain that grows too long moves to a
//! [`History`] as a whole, and a new one begins.

use super::history::{CHUNK_BYTES_MAX, History, Run, chain_garbage_at, prune_chain, size_class};
use super::keys::{CAPACITY, preload};
use super::packed::{Chain, Head, LINK_BYTES_MAX, Scratch};
use super::version::{Version, garbage_at};
use crate::Revision;
use std::ops::Range;

/// The maximum length of a chain in the buffer: some fourteen versions at four bytes each. A change
/// moves all bytes after it in the buffer, on average half of at most 3 KB.
pub(super) const CHAIN_BYTES_MAX: usize = if cfg!(test) { 12 } else { 48 };
const _: () = assert!(
    CHAIN_BYTES_MAX + LINK_BYTES_MAX <= u8::MAX as usize
        && CHAIN_BYTES_MAX + LINK_BYTES_MAX <= CHUNK_BYTES_MAX
);

/// Extra capacity when the records grow: enough for a few versions, even if the records are small.
const SPARE_BYTES: usize = 32;

/// The versions of a leaf's keys, addressed by the position of the key in the leaf.
#[derive(Clone, Debug)]
pub(super) struct Entries {
    heads: Vec<Head>,
    /// The length of each record. Records are short, so adding up the lengths before one costs less
    /// than storing the sums.
    lengths: [u8; CAPACITY],
    records: Vec<u8>,
    /// The versions older than those in the buffer, for the few keys that have more; ascending by
    /// position.
    histories: Vec<(u16, History)>,
}

/// The location of a record, and its current version.
struct Record {
    current: Version,
    /// The fields of the current version that do not fit into its head.
    extra_fields: Range<usize>,
    /// The chain of older versions, which follows the extra fields.
    chain: Range<usize>,
}

impl Default for Entries {
    fn default() -> Entries {
        Entries {
            heads: Vec::new(),
            lengths: [0; CAPACITY],
            records: Vec::new(),
            histories: Vec::new(),
        }
    }
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.heads.len()
    }

    /// Begins to fetch what reading a current version needs.
    #[inline]
    pub(super) fn preload_heads(&self) {
        preload(&self.heads);
    }

    /// Begins to fetch what a change needs besides the heads.
    #[inline]
    pub(super) fn preload_records(&self) {
        preload(&self.lengths);
        preload(&self.records);
    }

    /// Whether the current version is not a tombstone.
    pub(super) fn is_live(&self, position: usize) -> bool {
        self.heads[position].is_live()
    }

    /// The main revision (etcd's `mod_revision`) of the key's current version.
    pub(super) fn newest(&self, position: usize) -> i64 {
        self.heads[position].main()
    }

    #[inline]
    pub(super) fn current(&self, position: usize) -> Version {
        self.complete(self.heads[position], position)
    }

    /// Builds the key's current version from its head and, if it has any, its extra fields.
    #[inline]
    fn complete(&self, head: Head, position: usize) -> Version {
        if head.has_extra_fields() {
            self.record(position).current
        } else {
            head.plain()
        }
    }

    /// The version that a reader at revision `at` sees.
    #[inline]
    pub(super) fn at(&self, position: usize, at: i64) -> Option<Version> {
        let head = self.heads[position];
        if head.main() <= at {
            head.is_live().then(|| self.complete(head, position))
        } else {
            self.superseded_at(position, at).and_then(Version::if_live)
        }
    }

    /// The newest version written at or before revision `at`, tombstones included.
    pub(super) fn newest_at(&self, position: usize, at: i64) -> Option<Version> {
        if self.heads[position].main() <= at {
            return Some(self.current(position));
        }
        self.superseded_at(position, at)
    }

    /// Like [`Entries::newest_at`], but without the current version.
    fn superseded_at(&self, position: usize, at: i64) -> Option<Version> {
        self.chain(&self.record(position))
            .find(|version| version.modified.main <= at)
            .or_else(|| self.history(position)?.newest_at(at))
    }

    /// Fills `found`, newest first, with versions written after `revision`, tombstones included. If
    /// there are many, it gets only the oldest of them. It stays empty only if there are none.
    pub(super) fn after(&self, position: usize, revision: Revision, found: &mut Vec<Version>) {
        found.clear();
        if let Some(history) = self.history(position) {
            history.after(revision, found);
        }
        if found.is_empty() {
            let record = self.record(position);
            found.extend(
                std::iter::once(record.current)
                    .chain(self.chain(&record))
                    .take_while(|version| version.modified > revision),
            );
        }
    }

    /// The lowest compaction mark at which the oldest version is garbage ([`garbage_at`]),
    /// `i64::MAX` if there is no such mark.
    pub(super) fn garbage_at(&self, position: usize) -> i64 {
        if self.lengths[position] == 0 && self.histories.is_empty() {
            return garbage_at(&self.heads[position].plain(), i64::MAX);
        }
        let record = self.record(position);
        let chain = self.chain(&record);
        match self.history(position) {
            Some(history) => history.garbage_at(
                chain
                    .last()
                    .map_or(self.heads[position].main(), |oldest| oldest.modified.main),
            ),
            None => chain_garbage_at(chain, self.heads[position].main())
                .unwrap_or_else(|| garbage_at(&record.current, i64::MAX)),
        }
    }

    /// Replaces the key's current version `old` by `new`. If `old` was the key's only version,
    /// returns the new [`Entries::garbage_at`]. Otherwise that value is unchanged, and the result
    /// is `i64::MAX`. So the caller updates its sums by taking the minimum.
    pub(super) fn supersede(&mut self, position: usize, old: &Version, new: &Version) -> i64 {
        let Record {
            extra_fields,
            chain,
            ..
        } = self.record(position);
        let first = chain.is_empty() && self.history(position).is_none();
        // The new beginning of the record: the extra fields of `new`, and then the link to `old`.
        let mut front = Scratch::new();
        self.heads[position] = Head::pack(new, &mut front);
        let extra_len = front.len();
        front.link(new, old);
        // If that link makes the chain too long, `old` and the chain move to the history instead.
        if chain.len() + front.len() - extra_len > CHAIN_BYTES_MAX {
            front.truncate(extra_len);
            self.spill(position, old, chain.clone());
            self.replace(position, extra_fields.start..chain.end, front.as_slice());
        } else {
            self.replace(position, extra_fields, front.as_slice());
        }
        if first {
            garbage_at(old, new.modified.main)
        } else {
            i64::MAX
        }
    }

    /// Copies `newest` and the chain after it to the history.
    fn spill(&mut self, position: usize, newest: &Version, chain: Range<usize>) {
        let run = Run {
            newest: *newest,
            older: &self.records[chain],
        };
        match self.histories.binary_search_by_key(&position, key_position) {
            Ok(at) => self.histories[at].1.push(run),
            Err(at) => {
                let history = History::of(run);
                if self.histories.len() == self.histories.capacity() {
                    self.histories.reserve_exact(1 + self.histories.len() / 4);
                }
                self.histories.insert(at, (position as u16, history));
            }
        }
    }

    /// Removes versions that are garbage at `mark`, oldest first, until `dropped` holds `limit` of
    /// them. Returns true if nothing of the key remains.
    pub(super) fn prune(
        &mut self,
        position: usize,
        mark: i64,
        limit: usize,
        dropped: &mut Vec<Revision>,
    ) -> bool {
        if dropped.len() >= limit || self.garbage_at(position) > mark {
            return false;
        }
        let newest = self.heads[position].main();
        let record = self.record(position);
        // The oldest versions are in the history, so the chain is pruned only once the history is
        // empty.
        if let Ok(at) = self.histories.binary_search_by_key(&position, key_position) {
            let next = self.chain(&record).last();
            let next = next.map_or(newest, |oldest| oldest.modified.main);
            if !self.histories[at].1.prune(next, mark, limit, dropped) {
                return false;
            }
            self.histories.remove(at);
        }
        let kept = prune_chain(self.chain(&record), newest, mark, limit, dropped);
        let pruned = record.chain.start + kept..record.chain.end;
        self.replace(position, pruned, &[]);
        // The current version can be garbage too, if it is a tombstone. Then the key goes.
        let is_key_removed =
            kept == 0 && dropped.len() < limit && garbage_at(&record.current, i64::MAX) <= mark;
        if is_key_removed {
            dropped.push(record.current.modified);
        }
        is_key_removed
    }

    /// Inserts a new key. There must be room: see [`CAPACITY`].
    pub(super) fn insert(&mut self, position: usize, version: &Version) {
        let mut extra_fields = Scratch::new();
        let head = Head::pack(version, &mut extra_fields);
        let len = self.len();
        if len == self.heads.capacity() {
            self.heads.reserve_exact(head_capacity(len + 1) - len);
        }
        self.heads.insert(position, head);
        self.lengths.copy_within(position..len, position + 1);
        self.lengths[position] = 0;
        for (other, _) in &mut self.histories {
            if usize::from(*other) >= position {
                *other += 1;
            }
        }
        if extra_fields.len() > 0 {
            let start = self.start(position);
            self.replace(position, start..start, extra_fields.as_slice());
        }
    }

    pub(super) fn remove(&mut self, position: usize) {
        let record = self.bounds(position);
        self.replace(position, record, &[]);
        self.heads.remove(position);
        self.lengths.copy_within(position + 1.., position);
        self.histories
            .retain(|(other, _)| usize::from(*other) != position);
        for (other, _) in &mut self.histories {
            if usize::from(*other) > position {
                *other -= 1;
            }
        }
    }

    /// Splits off the entries from `position` on.
    pub(super) fn split_off(&mut self, position: usize) -> Entries {
        let start = self.start(position);
        let mut right = Entries {
            records: self.records.split_off(start),
            histories: self.histories.split_off(
                self.histories
                    .partition_point(|(other, _)| usize::from(*other) < position),
            ),
            ..Entries::default()
        };
        let count = self.len() - position;
        right.lengths[..count].copy_from_slice(&self.lengths[position..self.len()]);
        right.heads = self.heads.split_off(position);
        for (other, _) in &mut right.histories {
            *other -= position as u16;
        }
        self.shrink();
        right
    }

    /// Moves all entries of `other`, which follow these, to the end.
    pub(super) fn append(&mut self, other: &mut Entries) {
        let (ours, theirs) = (self.len(), other.len());
        self.lengths[ours..ours + theirs].copy_from_slice(&other.lengths[..theirs]);
        self.heads.append(&mut other.heads);
        self.records.append(&mut other.records);
        self.histories.extend(
            other
                .histories
                .drain(..)
                .map(|(position, history)| (ours as u16 + position, history)),
        );
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.heads.shrink_to(head_capacity(self.len()));
        self.records
            .shrink_to(size_class(self.records.len() + SPARE_BYTES));
        self.histories.shrink_to_fit();
    }

    fn history(&self, position: usize) -> Option<&History> {
        if self.histories.is_empty() {
            return None;
        }
        let at = self
            .histories
            .binary_search_by_key(&position, key_position)
            .ok()?;
        Some(&self.histories[at].1)
    }

    /// Where the record at `position` starts in the buffer.
    fn start(&self, position: usize) -> usize {
        let before = self.lengths[..position].iter();
        before.map(|length| u32::from(*length)).sum::<u32>() as usize
    }

    fn bounds(&self, position: usize) -> Range<usize> {
        let start = self.start(position);
        start..start + usize::from(self.lengths[position])
    }

    fn record(&self, position: usize) -> Record {
        let Range { start, end } = self.bounds(position);
        // `unpack` returns the length of the extra fields in bytes.
        let (current, extra_bytes) = self.heads[position].unpack(&self.records[start..end]);
        Record {
            current,
            extra_fields: start..start + extra_bytes,
            chain: start + extra_bytes..end,
        }
    }

    fn chain(&self, record: &Record) -> Chain<'_> {
        Chain::new(record.current, &self.records[record.chain.clone()])
    }

    /// Replaces a part of the record at `position` by `new`.
    fn replace(&mut self, position: usize, part: Range<usize>, new: &[u8]) {
        let len = self.records.len();
        // The length of the buffer after the replacement.
        let changed = len - part.len() + new.len();
        self.lengths[position] =
            (usize::from(self.lengths[position]) + new.len() - part.len()) as u8;
        if changed > self.records.capacity() {
            self.records
                .reserve_exact(size_class(changed + SPARE_BYTES) - len);
        }
        if changed > len {
            self.records.resize(changed, 0);
        }
        let end = part.start + new.len();
        self.records.copy_within(part.end..len, end);
        self.records.truncate(changed);
        self.records[part.start..end].copy_from_slice(new);
    }
}

/// The capacity for `count` heads, rounded up to an allocator's size class.
fn head_capacity(count: usize) -> usize {
    const SIZE: usize = size_of::<Head>();
    size_class(count * SIZE) / SIZE
}

fn key_position((position, _): &(u16, History)) -> usize {
    usize::from(*position)
}

#[cfg(test)]
impl Entries {
    /// Checks all invariants. Returns the number of superseded versions.
    pub(super) fn check(&self) -> usize {
        assert_eq!(self.start(self.len()), self.records.len());
        assert!(self.histories.is_sorted_by(|a, b| a.0 < b.0));
        assert!(
            self.histories
                .iter()
                .all(|history| key_position(history) < self.len())
        );
        (0..self.len())
            .map(|position| {
                let versions = self.versions(position);
                assert!(versions.is_sorted_by(|a, b| a.modified < b.modified));
                assert!(self.record(position).chain.len() <= CHAIN_BYTES_MAX);
                versions.len() - 1
            })
            .sum()
    }

    /// All versions of a key, oldest first.
    pub(super) fn versions(&self, position: usize) -> Vec<Version> {
        let record = self.record(position);
        let mut chain = self.chain(&record);
        let mut versions: Vec<Version> = chain.by_ref().collect();
        assert!(chain.rest().is_empty(), "no bytes are left over");
        versions.reverse();
        let mut all = self.history(position).map_or(Vec::new(), History::check);
        all.extend(versions);
        all.push(record.current);
        all
    }
}
