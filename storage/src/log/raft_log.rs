//! The raft log's operations: append, sync, compact, read.

use super::cache::EntryCache;
use super::format::{Record, decode_frame};
use super::log_write::{Change, LogWrite};
use super::sealed_entry;
use super::segments::Segments;
use super::spares::SparePool;
use super::state::{EntryLocation, LogState};
use super::writer::Writer;
use super::{Entry, HardState, LogBatch, LogError, MAX_CONF_STATE_BYTES};
use crate::LogPosition;
use crate::disk::{Disk, DiskFile, RealDisk};
use crate::keyring::{KeyId, KeyOwner, Keyring};
use bytes::Bytes;
use std::sync::Arc;

/// The maximum length of one read from a segment. An entry returned may keep that much in memory.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// A raft log in a directory of its own. Entries are readable as soon as they are appended, durable
/// after the next [`RaftLog::sync`].
///
/// After an error other than `NoSpace` from a write or sync all further calls fail with
/// [`LogError::Poisoned`]: the process must stop.
#[derive(Debug)]
pub struct RaftLog<D: Disk = RealDisk> {
    pub(super) state: LogState,
    pub(super) cache: EntryCache,
    pub(super) segments: Segments<D>,
    pub(super) keyring: Option<Arc<Keyring>>,
    /// `None` while a [`LogWrite`] has it.
    pub(super) writer: Option<Box<Writer<D>>>,
    pub(super) sync: bool,
    /// The oldest encryption key of any entry that recovery could find. It rises only with a synced
    /// cut, because a crash can bring back replaced entries.
    pub(super) oldest_key: Option<KeyId>,
}

impl<D: Disk> RaftLog<D> {
    /// Appends entries and hard state with one write, without waiting for the disk. The entries
    /// must be consecutive, begin above the compaction mark and at most one after the end, and
    /// have terms that never decrease. The first one replaces the entry of its index and all after
    /// it.
    pub fn append(&mut self, batch: LogBatch<'_>) -> Result<(), LogError> {
        let write = self.begin_append(batch.entries.to_vec(), batch.hard_state)?;
        self.finish(write)
    }

    /// Begins an [append](RaftLog::append), without using the disk.
    pub fn begin_append(
        &mut self,
        entries: Vec<Entry>,
        hard_state: Option<HardState>,
    ) -> Result<LogWrite<D>, LogError> {
        self.check()?;
        self.check_entries(&entries)?;
        self.begin(Change::Append(entries, hard_state))
    }

    fn begin(&mut self, change: Change) -> Result<LogWrite<D>, LogError> {
        Ok(LogWrite {
            writer: self.writer.take().ok_or(LogError::Busy)?,
            state: self.state.without_entries(),
            change,
            syncs_appends: self.sync,
            key: None,
            result: None,
        })
    }

    /// Whether a write has begun, and is not finished. No other one can begin until then.
    pub fn is_busy(&self) -> bool {
        self.writer.is_none()
    }

    /// Makes a write visible, or returns its error. After [`LogWrite::sync`], it does not use the
    /// disk. Otherwise it first does what is missing, except for the sync of an append.
    pub fn finish(&mut self, mut write: LogWrite<D>) -> Result<(), LogError> {
        if write.write() && !matches!(write.change, Change::Append(..)) {
            write.sync();
        }
        let (writer, key) = (self.writer.insert(write.writer), write.key);
        self.segments.update_newest(&writer.newest);
        self.oldest_key = self.oldest_key.or(key);
        write.result.transpose()?;
        match write.change {
            Change::Append(entries, hard_state) => {
                self.state.hard_state = hard_state.unwrap_or(self.state.hard_state);
                if let Some(first) = entries.first() {
                    self.cache.truncate(first.index);
                }
                let sequence = writer.newest.sequence;
                for (entry, &placement) in entries.into_iter().zip(&writer.placed) {
                    let location = EntryLocation {
                        term: entry.term,
                        sequence,
                        key,
                        placement,
                    };
                    self.state.put_entry(entry.index, location);
                    self.cache.push(entry);
                }
            }
            Change::Snapshot(position, conf_state, hard_state) => {
                self.cache.truncate(0);
                self.state.put_snapshot(position, hard_state, conf_state);
                self.retire_segments();
            }
            Change::Mark(position, conf_state) => {
                self.cache.drop_to(position.index);
                self.state.put_mark(position, conf_state);
                self.retire_segments();
            }
        }
        Ok(())
    }

    /// Fails after a write or sync has failed.
    fn check(&self) -> Result<(), LogError> {
        self.writer.as_deref().map_or(Ok(()), Writer::check)
    }

    /// Makes all appends durable with one `fdatasync` (none if nothing was appended since). Does
    /// nothing with [`super::LogOptions::sync`] off.
    pub fn sync(&mut self) -> Result<(), LogError> {
        if self.sync {
            self.writer.as_mut().ok_or(LogError::Busy)?.sync()
        } else {
            self.check()
        }
    }

    /// Replaces the whole log by a snapshot installed at `position`. Hard state, mark and cut are
    /// one record with one sync, durable on return. A new group gets its first configuration this
    /// way, too. Fails with `Compacted` for a position before the mark.
    pub fn install_snapshot(
        &mut self,
        position: LogPosition,
        conf_state: Bytes,
        hard_state: HardState,
    ) -> Result<(), LogError> {
        self.check()?;
        check_conf_state(&conf_state)?;
        if position.index < self.state.mark.index {
            return Err(self.compacted(position.index));
        }
        check_index(position.index)?;
        let write = self.begin(Change::Snapshot(position, conf_state, hard_state))?;
        self.finish(write)
    }

    /// Removes the entries up to `position`, but records its term and the configuration there. The
    /// mark is durable on return; only then do unneeded segments go to the [`SparePool`]. A
    /// position before the mark changes nothing.
    pub fn compact_to(&mut self, position: LogPosition, conf_state: Bytes) -> Result<(), LogError> {
        let write = self.begin_compaction(position, conf_state)?;
        write.map_or(Ok(()), |write| self.finish(write))
    }

    /// Begins [`RaftLog::compact_to`], without using the disk. `None` if it would change nothing.
    pub fn begin_compaction(
        &mut self,
        position: LogPosition,
        conf_state: Bytes,
    ) -> Result<Option<LogWrite<D>>, LogError> {
        self.check()?;
        check_conf_state(&conf_state)?;
        if position.index < self.state.mark.index {
            return Ok(None);
        }
        match self.state.term(position.index) {
            Some(term) if term == position.term => {}
            Some(term) => {
                return Err(LogError::TermMismatch {
                    index: position.index,
                    term,
                    found: position.term,
                });
            }
            None => return Err(self.unavailable(position.index)),
        }
        if position == self.state.mark && conf_state == self.state.conf_state {
            return Ok(None);
        }
        self.begin(Change::Mark(position, conf_state)).map(Some)
    }

    /// Syncs everything, including the file `synced`, even if [`super::LogOptions::sync`] is off.
    pub fn close(mut self) -> Result<(), LogError> {
        self.seal()
    }

    /// Like [`RaftLog::close`], for callers that only have a reference.
    pub fn seal(&mut self) -> Result<(), LogError> {
        let writer = self.writer.as_mut().ok_or(LogError::Busy)?;
        writer.sync()?;
        writer.note.sync(&*writer.disk)
    }

    /// The oldest encryption key that the log may need, even after a crash. `None` in a plain log,
    /// and during a write, whose key is not known yet.
    pub fn oldest_needed_key(&self) -> Option<KeyId> {
        let newest = self
            .writer
            .as_ref()?
            .keyring
            .as_ref()?
            .key_of(KeyOwner::Log)
            .ok()?;
        Some(self.oldest_key.unwrap_or(newest.id()))
    }

    /// The position for a cut that removes the entries of all keys before `key`.
    pub fn last_index_before_key(&self, key: KeyId) -> u64 {
        let first_kept = self.state.keys().find(|(used, _)| *used >= key);
        first_kept.map_or(self.last_index(), |(_, index)| index - 1)
    }

    /// The pool of spare segments, for the thread that maintains it.
    pub fn spares(&self) -> Arc<SparePool<D>> {
        Arc::clone(&self.segments.spares)
    }

    /// The disk space of the log in bytes, without spare segments.
    pub fn disk_bytes(&self) -> u64 {
        self.segments.disk_bytes_from(0)
    }

    /// Bytes of the segments that hold the entries after `index`.
    pub fn disk_bytes_after(&self, index: u64) -> u64 {
        match self.state.location(index.saturating_add(1)) {
            Some(location) => self.segments.disk_bytes_from(location.sequence),
            None => 0,
        }
    }

    /// The position for a cut that keeps as many entries as fit in segments of `bytes` in total.
    /// The newest segment is always kept, since it exists anyway. Returns the last index for 0.
    pub fn cut_index_for_disk_bytes(&self, bytes: u64) -> u64 {
        if bytes == 0 {
            return self.last_index();
        }
        let sequence = self.segments.first_sequence_within(bytes);
        match self.state.first_from(sequence) {
            Some(first) => first - 1,
            None => self.last_index(),
        }
    }

    /// The last compacted position. A snapshot must reach at least that far.
    pub fn mark(&self) -> LogPosition {
        self.state.mark
    }

    /// The configuration given with the last mark or snapshot; empty in a new log.
    pub fn conf_state(&self) -> &Bytes {
        &self.state.conf_state
    }

    /// The newest hard state appended.
    pub fn hard_state(&self) -> HardState {
        self.state.hard_state
    }

    /// The index of the first entry: the mark's index plus one, whether it exists yet or not.
    pub fn first_index(&self) -> u64 {
        self.state.mark.index + 1
    }

    /// The index of the last entry, or of the mark if there is none.
    pub fn last_index(&self) -> u64 {
        self.state.next_index() - 1
    }

    /// The term of an entry, or of the mark. `None` after the last entry, `Compacted` before the
    /// mark.
    pub fn term(&self, index: u64) -> Result<Option<u64>, LogError> {
        self.check()?;
        if index < self.state.mark.index {
            return Err(self.compacted(index));
        }
        Ok(self.state.term(index))
    }

    /// The position for a cut that keeps the last entries up to `index`: at most `entries` of them,
    /// with at most `bytes` in total.
    pub fn cut_index_keeping(&self, index: u64, entries: u64, bytes: u64) -> u64 {
        let mut at = index;
        let mut total = 0;
        while index - at < entries
            && let Some(location) = self.state.location(at)
        {
            total += u64::from(location.placement.bytes);
            if total > bytes {
                break;
            }
            at -= 1;
        }
        at
    }

    /// The entries `low..high`, as many as fit `max_bytes` (context, data and 30 bytes each, or 70
    /// if encrypted) but at least one.
    /// `Compacted` or `Unavailable` if not all of the range is in the log. What is read
    /// from disk is verified again; `Damaged` if it changed.
    pub fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        self.check()?;
        if low < self.first_index() {
            return Err(self.compacted(low));
        }
        if high > self.state.next_index() {
            return Err(self.unavailable(high - 1));
        }
        // Find the end of the entries that fit `max_bytes`.
        let mut end = low;
        let mut bytes = 0;
        while let (true, Some(location)) = (end < high, self.state.location(end)) {
            bytes += u64::from(location.placement.bytes);
            if bytes > max_bytes && end > low {
                break;
            }
            end += 1;
        }
        // Entries before the index `cached` are read from disk, and the others come from the cache.
        let cached = self
            .cache
            .first_index()
            .unwrap_or(end)
            .clamp(low, end.max(low));
        let mut entries = Vec::with_capacity(end.saturating_sub(low) as usize);
        let mut next = low;
        while next < cached {
            self.read_run(next, cached, &mut entries)?;
            next = low + entries.len() as u64;
        }
        entries.extend(self.cache.range(cached, end).cloned());
        Ok(entries)
    }

    /// Reads entry `low`, and the entries after it (before `high`) that the same read covers.
    fn read_run(&self, low: u64, high: u64, entries: &mut Vec<Entry>) -> Result<(), LogError> {
        let Some(EntryLocation {
            sequence,
            placement: first,
            ..
        }) = self.state.location(low)
        else {
            return Err(self.unavailable(low));
        };
        let Some(segment) = self.segments.segment(sequence) else {
            return Err(self.unavailable(low));
        };
        let frames = (low..high).map_while(|index| {
            let location = self.state.location(index)?;
            // Within a segment, entries lie in the order of their indexes.
            let start = location.placement.offset.checked_sub(first.offset)? as usize;
            let frame_end = start + location.placement.bytes as usize;
            let is_in_same_read =
                location.sequence == sequence && (index == low || frame_end <= READ_BYTES_MAX);
            is_in_same_read.then_some((index, location, frame_end))
        });
        let bytes = frames
            .clone()
            .map(|(.., frame_end)| frame_end)
            .max()
            .unwrap_or(0);
        let mut bytes = vec![0; bytes];
        let file = || self.segments.disk.path(&segment.name);
        segment
            .file
            .read_at(&mut bytes, first.offset.into())
            .map_err(|source| LogError::io(file(), "read", source))?;
        let bytes = Bytes::from(bytes);
        for (index, location, frame_end) in frames {
            let start = frame_end - location.placement.bytes as usize;
            let damaged = |reason| LogError::Damaged {
                file: file(),
                offset: location.placement.offset.into(),
                reason,
            };
            match decode_frame(&bytes[start..frame_end], location.placement.seed) {
                Ok((
                    record @ Record::Entry {
                        index: found,
                        term,
                        kind,
                        context,
                        data,
                    },
                    ..,
                )) if found == index && term == location.term => {
                    entries.push(match &self.keyring {
                        Some(keyring) => sealed_entry::open(keyring, record)
                            .map_err(|error| damaged(format!("entry {index}: {error}")))?,
                        None => Entry {
                            index,
                            term,
                            kind,
                            data: bytes.slice_ref(data),
                            context: bytes.slice_ref(context),
                        },
                    });
                }
                _ => {
                    return Err(damaged(format!(
                        "entry {index} does not match its checksum or position"
                    )));
                }
            }
        }
        Ok(())
    }

    fn check_entries(&self, entries: &[Entry]) -> Result<(), LogError> {
        let Some(first) = entries.first() else {
            return Ok(());
        };
        if first.index <= self.state.mark.index {
            return Err(self.compacted(first.index));
        }
        let expected = self.state.next_index().min(first.index);
        let mut previous = self.state.term(expected - 1).unwrap_or(0);
        for (expected, &Entry { index, term, .. }) in (expected..=u64::MAX).zip(entries) {
            if index != expected {
                return Err(LogError::Gap {
                    expected,
                    found: index,
                });
            }
            if term < previous {
                return Err(LogError::TermRegression {
                    index,
                    previous,
                    found: term,
                });
            }
            check_index(index)?;
            previous = term;
        }
        Ok(())
    }

    /// Retires the segments that have no entry left. The mark or snapshot must be synced before.
    fn retire_segments(&mut self) {
        self.oldest_key = self.state.oldest_key();
        let needed = self.state.oldest_sequence();
        self.segments
            .retire_before(needed.unwrap_or(self.segments.newest.sequence));
    }

    fn compacted(&self, index: u64) -> LogError {
        LogError::Compacted {
            index,
            first: self.first_index(),
        }
    }

    fn unavailable(&self, index: u64) -> LogError {
        LogError::Unavailable {
            index,
            last: self.last_index(),
        }
    }
}

impl<'a> From<&'a Entry> for Record<'a> {
    fn from(entry: &'a Entry) -> Record<'a> {
        Record::Entry {
            index: entry.index,
            term: entry.term,
            kind: entry.kind,
            context: &entry.context,
            data: &entry.data,
        }
    }
}

/// Refuses `u64::MAX`, so that the index after the last entry never overflows.
fn check_index(index: u64) -> Result<(), LogError> {
    if index == u64::MAX {
        return Err(LogError::Gap {
            expected: u64::MAX - 1,
            found: index,
        });
    }
    Ok(())
}

fn check_conf_state(conf_state: &Bytes) -> Result<(), LogError> {
    if conf_state.len() > MAX_CONF_STATE_BYTES {
        return Err(LogError::TooLarge {
            bytes: conf_state.len() as u64,
            limit: MAX_CONF_STATE_BYTES as u64,
        });
    }
    Ok(())
}
