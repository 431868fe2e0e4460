//! Recovers the log from its segments, or reports why it cannot. The parent module documents the
//! rules.

use super::cache::EntryCache;
use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, HeaderFault, SEGMENT_HEADER_BYTES, SegmentHeader,
    TERMINATOR_BYTES, decode_frame, encode_batch,
};
use super::scan::{Scan, Tail, scan_segment};
use super::sealed_entry;
use super::segment::{FreshSegment, Segment, begin_segment, segment_name, segment_sequence};
use super::segments::Segments;
use super::spares::SparePool;
use super::state::LogState;
use super::sync_note::{self, SyncedFile, SyncedPosition};
use super::writer::{SeedGenerator, Writer};
use super::{FORMAT_VERSION, LogError, LogOptions, MAX_SEGMENT_BYTES, RaftLog, Recovered, TailCut};
use crate::disk::{Disk, DiskFile, Purpose};
use crate::keyring::{CipherError, Keyring, check_fingerprint};
use crate::types::LogPosition;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// The smallest segment: one page.
const MIN_SEGMENT_BYTES: u64 = 4096;

/// A segment that was read back. The newest one keeps its bytes, because its end is rewritten.
struct ScannedSegment<F> {
    segment: Segment<F>,
    scan: Scan,
    bytes: Vec<u8>,
}

/// Makes the first segment of a log.
fn begin_log<D: Disk>(
    disk: &D,
    spares: &SparePool<D>,
    segment_bytes: u32,
    seeds: &SeedGenerator,
    keyring: Option<&Keyring>,
    state: &LogState,
) -> Result<FreshSegment<D::File>, LogError> {
    let header = SegmentHeader {
        capacity: 0,
        sequence: 1,
        first_index: state.next_index(),
        seed: seeds.seed(1),
        previous_end: 0,
        previous_chain: 0,
        fingerprint: keyring.map(Keyring::fingerprint),
        chain: 0,
    };
    let purpose = (Purpose::Accepted, 0);
    begin_segment(disk, spares, segment_bytes, header, state, purpose)
}

impl<D: Disk> RaftLog<D> {
    /// Opens the log in the directory of `disk`, or creates an empty one. Reads all segments.
    ///
    /// Cuts off a torn tail and reports it. If synced data could be lost, returns
    /// [`LogError::Damaged`] or [`LogError::Newer`] and leaves all segments unchanged. The caller
    /// must make sure that no second process uses the directory.
    pub fn open(disk: D, options: LogOptions) -> Result<(RaftLog<D>, Recovered), LogError> {
        let size = options.segment_bytes;
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&size)
            || !size.is_multiple_of(MIN_SEGMENT_BYTES)
        {
            return Err(LogError::SegmentSize(size));
        }
        let segment_bytes = size as u32;
        let disk = Arc::new(disk);
        let names = list(&*disk)?;
        let (sequences, run) = sequences(&names);
        let keyring = options.keyring.as_deref();
        let found = Recovery::run(&*disk, &sequences[run.clone()])?;
        found.check_keys(keyring)?;
        let (older, newest) = (found.older, found.newest);
        let state = found.state.unwrap_or_else(|| LogState::starting_at(1));

        let spares = Arc::new(SparePool::new(
            Arc::clone(&disk),
            segment_bytes,
            options.recycle,
        ));
        for name in names.iter().filter(|name| segment_sequence(name).is_none()) {
            spares.adopt(name)?;
        }
        let seeds = SeedGenerator(
            options
                .seed
                .unwrap_or_else(|| RandomState::new().hash_one(segment_bytes)),
        );
        let note = SyncedFile::open(&*disk)?;
        // The rename of a segment may be in memory only since the crash. It must be durable before
        // any batch, or the barrier, follows.
        disk.sync_dir()
            .map_err(|source| LogError::io(disk.path(""), "sync", source))?;
        let (newest, position, chain, tail_cut) = match newest {
            Some(newest) => {
                let RepairedEnd {
                    position,
                    chain,
                    tail_cut,
                } = repair_end(&*disk, &newest)?;
                (newest.segment, position, chain, tail_cut)
            }
            None => {
                let FreshSegment {
                    segment,
                    position,
                    chain,
                } = begin_log(&*disk, &spares, segment_bytes, &seeds, keyring, &state)?;
                (segment, position, chain, None)
            }
        };
        // The segments before a gap in the numbers are no longer needed.
        for &sequence in &sequences[..run.start] {
            let name = segment_name(sequence);
            let bytes = disk
                .len(&name)
                .map_err(|source| LogError::io(disk.path(&name), "read", source))?;
            spares.retire(name, bytes);
        }
        let newest = Arc::new(newest);
        let mut segments = Segments {
            disk: disk.clone(),
            spares: spares.clone(),
            older: older.into_iter().map(Arc::new).collect(),
            newest: newest.clone(),
        };
        let writer = Writer {
            disk,
            spares,
            segment_bytes,
            seeds,
            keyring: options.keyring.clone(),
            newest,
            position,
            chain,
            synced: position,
            note,
            poisoned: false,
            buffer: Vec::new(),
            placed: Vec::new(),
        };
        writer.record_synced_position();
        segments.retire_before(state.oldest_sequence().unwrap_or(writer.newest.sequence));
        let recovered = Recovered {
            tail_cut,
            segments: segments.older.len() + 1,
            entries: state.len(),
        };
        let log = RaftLog {
            oldest_key: state.oldest_key(),
            state,
            cache: EntryCache::new(options.cache_bytes),
            segments,
            keyring: options.keyring,
            writer: Some(Box::new(writer)),
            sync: options.sync,
        };
        Ok((log, recovered))
    }

    /// The end of the log in the directory of `disk`, as [`RaftLog::open`] would find it. Changes
    /// nothing, and needs no key.
    ///
    /// # Errors
    /// As for [`RaftLog::open`].
    pub fn end_of(disk: &D) -> Result<LogPosition, LogError> {
        let names = list(disk)?;
        let (sequences, run) = sequences(&names);
        let state = Recovery::run(disk, &sequences[run])?.state;
        let state = state.unwrap_or_else(|| LogState::starting_at(1));
        let index = state.next_index() - 1;
        // The last entry, or the mark if there is none, has a term.
        let term = state.term(index).unwrap_or_default();
        Ok(LogPosition { term, index })
    }
}

pub(super) fn list<D: Disk>(disk: &D) -> Result<Vec<String>, LogError> {
    let names = disk.list();
    names.map_err(|source| LogError::io(disk.path(""), "list", source))
}

/// The sorted numbers of the segments, and which of them belong to the log.
pub(super) fn sequences(names: &[String]) -> (Vec<u64>, std::ops::Range<usize>) {
    let found = names.iter().filter_map(|name| segment_sequence(name));
    let mut sequences: Vec<u64> = found.collect();
    sequences.sort_unstable();
    let run = last_run(&sequences);
    (sequences, run)
}

/// The range of the sorted numbers that belongs to the log: the consecutive ones at the end.
/// Reading these shows whether the segments before a gap are needed.
fn last_run(sequences: &[u64]) -> std::ops::Range<usize> {
    let gap = sequences
        .windows(2)
        .rposition(|pair| pair[0] + 1 != pair[1]);
    gap.map_or(0, |gap| gap + 1)..sequences.len()
}

fn damaged<D: Disk>(disk: &D, name: &str, offset: u64, reason: impl Into<String>) -> LogError {
    LogError::Damaged {
        file: disk.path(name),
        offset,
        reason: reason.into(),
    }
}

/// The segments read so far.
struct Recovery<'a, D: Disk> {
    disk: &'a D,
    state: Option<LogState>,
    older: VecDeque<Segment<D::File>>,
    newest: Option<ScannedSegment<D::File>>,
}

impl<'a, D: Disk> Recovery<'a, D> {
    fn new(disk: &'a D) -> Recovery<'a, D> {
        Recovery {
            disk,
            state: None,
            older: VecDeque::new(),
            newest: None,
        }
    }

    /// Reads the segments of a log, oldest first.
    fn run(disk: &'a D, sequences: &[u64]) -> Result<Recovery<'a, D>, LogError> {
        let mut recovery = Recovery::new(disk);
        for &sequence in sequences {
            recovery.read(sequence)?;
        }
        recovery.check_synced_position(sync_note::read(disk)?)?;
        let missing = recovery.state.as_ref().and_then(LogState::missing);
        if let (Some((first, last)), Some(&sequence)) = (missing, sequences.first()) {
            let reason = format!(
                "entries {first} to {last} are missing: there is no segment before this one"
            );
            return Err(damaged(disk, &segment_name(sequence), 0, reason));
        }
        Ok(recovery)
    }

    /// Reads the next segment of the log.
    fn read(&mut self, sequence: u64) -> Result<(), LogError> {
        let name = segment_name(sequence);
        let damaged = |offset: u64, reason: String| damaged(self.disk, &name, offset, reason);
        let refused = |fault| match fault {
            HeaderFault::Damaged(reason) => damaged(0, reason.to_owned()),
            HeaderFault::Newer(found) => LogError::Newer {
                file: self.disk.path(&name),
                found,
                supported: FORMAT_VERSION,
            },
        };
        let failed = |operation, source| LogError::io(self.disk.path(&name), operation, source);
        let file = self
            .disk
            .open(&name)
            .map_err(|source| failed("open", source))?;
        let length = file.len().map_err(|source| failed("read", source))?;
        let mut start = [0; SEGMENT_HEADER_BYTES];
        if length < start.len() as u64 {
            return Err(damaged(length, "the segment header is cut off".to_owned()));
        }
        file.read_at(&mut start, 0)
            .map_err(|source| failed("read", source))?;
        let header = SegmentHeader::decode(&start).map_err(refused)?;
        if u64::from(header.capacity) != length || length > MAX_SEGMENT_BYTES {
            let reason = format!(
                "the file has {length} bytes, its header says {}",
                header.capacity
            );
            return Err(damaged(length.min(header.capacity.into()), reason));
        }
        // The offsets in the following errors are those of the header's fields.
        if header.sequence != sequence || sequence == u64::MAX || header.first_index == 0 {
            let reason = format!(
                "the header names segment {} with first entry {}",
                header.sequence, header.first_index
            );
            return Err(damaged(16, reason));
        }
        if let Some(previous) = self.newest.take() {
            self.check_end_of(&previous, &header)?;
            if previous.scan.header.fingerprint != header.fingerprint {
                return Err(damaged(
                    48,
                    "the segment before it has another keyring".to_owned(),
                ));
            }
            self.older.push_back(previous.segment);
        }
        let state = self
            .state
            .get_or_insert_with(|| LogState::starting_at(header.first_index));
        if header.first_index != state.next_index() {
            let reason = format!(
                "the segment begins at entry {}, but entry {} is expected after the segment before it",
                header.first_index,
                state.next_index()
            );
            return Err(damaged(24, reason));
        }

        let mut bytes = vec![0; length as usize];
        file.read_at(&mut bytes, 0)
            .map_err(|source| failed("read", source))?;
        let mut replay_error = None;
        let scan = scan_segment(&bytes, |placed| {
            if replay_error.is_none()
                && let Err(reason) = state.replay(placed.record, &header, placed.placement)
            {
                replay_error = Some(damaged(placed.placement.offset.into(), reason));
            }
        })
        .map_err(refused)?;
        if let Some(replay_error) = replay_error {
            return Err(replay_error);
        }
        if let Tail::Damaged { offset, reason } = scan.tail {
            return Err(damaged(offset.into(), reason.to_owned()));
        }
        self.newest = Some(ScannedSegment {
            segment: Segment {
                sequence,
                capacity: header.capacity,
                seed: header.seed,
                name,
                file,
            },
            scan,
            bytes,
        });
        Ok(())
    }

    /// Checks the keyring, and tries each key on an entry. Removed entries need no key.
    fn check_keys(&self, keyring: Option<&Keyring>) -> Result<(), LogError> {
        let (Some(state), Some(newest)) = (&self.state, &self.newest) else {
            return Ok(());
        };
        let refused = |name: &str, reason| LogError::Key {
            file: self.disk.path(name),
            reason,
        };
        check_fingerprint(keyring, newest.scan.header.fingerprint)
            .map_err(|reason| refused(&newest.segment.name, reason))?;
        let Some(keyring) = keyring else {
            return Ok(());
        };
        for location in state.keys().filter_map(|(_, index)| state.location(index)) {
            let older = self
                .older
                .iter()
                .find(|segment| segment.sequence == location.sequence);
            let Segment { name, file, .. } = older.unwrap_or(&newest.segment);
            let mut frame = vec![0; location.placement.bytes as usize];
            file.read_at(&mut frame, location.placement.offset.into())
                .map_err(|source| LogError::io(self.disk.path(name), "read", source))?;
            decode_frame(&frame, location.placement.seed)
                .map_err(|_| CipherError::NotAuthentic)
                .and_then(|(record, ..)| sealed_entry::open(keyring, record))
                .map_err(|error| refused(name, error.reason()))?;
        }
        Ok(())
    }

    /// Checks that the data recorded as synced is there.
    fn check_synced_position(&mut self, note: Option<SyncedPosition>) -> Result<(), LogError> {
        let Some(synced) = note else {
            return Ok(());
        };
        let newest = self.newest.as_mut();
        match newest.filter(|newest| newest.segment.sequence >= synced.sequence) {
            None => {
                let reason = "the segment is missing, although it was synced up to this offset";
                let name = segment_name(synced.sequence);
                Err(damaged(self.disk, &name, synced.offset.into(), reason))
            }
            // An older segment is checked against the header of the next one. Another seed means
            // another use of the file, about which the record says nothing.
            Some(ScannedSegment { segment, .. })
                if (segment.sequence, segment.seed) != (synced.sequence, synced.seed) =>
            {
                Ok(())
            }
            Some(ScannedSegment { segment, scan, .. }) if scan.end < synced.offset => {
                let reason = match scan.tail {
                    Tail::Torn { reason, .. } | Tail::Damaged { reason, .. } => reason,
                    Tail::Clean => "records are missing",
                };
                let reason = format!(
                    "{reason}; the file was synced up to offset {}",
                    synced.offset
                );
                Err(damaged(self.disk, &segment.name, scan.end.into(), reason))
            }
            Some(ScannedSegment { scan, .. }) => {
                scan.proven_synced = scan.proven_synced.max(synced.offset);
                Ok(())
            }
        }
    }

    /// Checks that a segment ends where the header of the next one says. It was synced up to there.
    fn check_end_of(
        &self,
        previous: &ScannedSegment<D::File>,
        next: &SegmentHeader,
    ) -> Result<(), LogError> {
        let Scan {
            end, chain, tail, ..
        } = &previous.scan;
        if (*end, *chain) == (next.previous_end, next.previous_chain) {
            return Ok(());
        }
        let reason = match tail {
            Tail::Torn { reason, .. } | Tail::Damaged { reason, .. } => reason,
            Tail::Clean => "records are missing",
        };
        let reason = format!(
            "{reason}; the next segment follows offset {}",
            next.previous_end
        );
        Err(damaged(
            self.disk,
            &previous.segment.name,
            u64::from(*end),
            reason,
        ))
    }
}

/// Where new batches continue after [`repair_end`].
struct RepairedEnd {
    position: u32,
    chain: u32,
    tail_cut: Option<TailCut>,
}

/// Cuts off a torn tail, makes the rest durable, and writes a barrier after it.
fn repair_end<D: Disk>(
    disk: &D,
    newest: &ScannedSegment<D::File>,
) -> Result<RepairedEnd, LogError> {
    let ScannedSegment {
        segment,
        scan,
        bytes,
    } = newest;
    let file = disk.path(&segment.name);
    let tail_cut = match scan.tail {
        Tail::Torn { bytes, reason } => Some(TailCut {
            file: file.clone(),
            offset: scan.end.into(),
            bytes: bytes.into(),
            reason,
        }),
        Tail::Clean | Tail::Damaged { .. } => None,
    };
    // Bytes after the last proven sync may be only in the page cache, so they are written again.
    let proven_synced = scan.proven_synced.min(scan.end);
    let mut last = bytes
        .get(proven_synced as usize..scan.end as usize)
        .unwrap_or_default()
        .to_vec();
    let mut chain = scan.chain;
    // If there is no room for a barrier, there was none for any other batch.
    if scan.end as usize + BATCH_HEADER_BYTES <= bytes.len() {
        // The barrier is written together with the data before it, so it must not claim that this
        // data was synced.
        let barrier = BatchHeader::barrier(segment.seed, scan.end, proven_synced, scan.chain);
        chain = encode_batch(&mut last, &barrier, std::iter::empty(), &mut Vec::new());
    }
    let position = proven_synced + last.len() as u32;
    if position as usize + TERMINATOR_BYTES <= bytes.len() {
        last.extend_from_slice(&[0; TERMINATOR_BYTES]);
    }
    let write = || {
        if tail_cut.is_some() {
            let (end, capacity) = (scan.end.into(), segment.capacity.into());
            segment.file.write_zeros(end, capacity)?;
        }
        segment.file.write_at(&last, proven_synced.into())
    };
    write().map_err(|source| LogError::io(&file, "write", source))?;
    let synced = segment.file.sync_data();
    synced.map_err(|source| LogError::io(&file, "sync", source))?;
    Ok(RepairedEnd {
        position,
        chain,
        tail_cut,
    })
}
