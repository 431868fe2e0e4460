//! Appends batches to the newest segment, and begins a new segment when that is full.

use super::LogError;
use super::format::{
    BATCH_HEADER_BYTES, BatchHeader, FrameLocation, Record, SegmentHeader, TERMINATOR_BYTES,
    batch_bytes, encode_batch,
};
use super::segment::{FreshSegment, Segment, begin_segment, measure};
use super::spares::SparePool;
use super::state::LogState;
use super::sync_note::{SyncedFile, SyncedPosition};
use crate::disk::{Disk, DiskFile, Purpose};
use crate::keyring::Keyring;
use std::io;
use std::sync::Arc;

/// Reserved at a segment's end for a compaction mark or the record of an installed snapshot. These
/// must fit even when the disk is full, because they free space.
const MARK_RESERVE_BYTES: u32 = 1024;
/// Shorter segments, which only tests use, have no reserve.
const MARK_RESERVE_CAPACITY_MIN: u32 = 8 * 1024;

/// The encode buffer is freed if a large batch made it longer than this.
const KEPT_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The newest segment, and where the next batch goes.
#[derive(Debug)]
pub(super) struct Writer<D: Disk> {
    pub(super) disk: Arc<D>,
    pub(super) spares: Arc<SparePool<D>>,
    pub(super) segment_bytes: u32,
    pub(super) seeds: SeedGenerator,
    pub(super) keyring: Option<Arc<Keyring>>,
    pub(super) newest: Arc<Segment<D::File>>,
    /// Where the next batch goes, in the newest segment. All older segments are synced to their
    /// end.
    pub(super) position: u32,
    /// The chain (the running checksum of all frames) at `position`.
    pub(super) chain: u32,
    /// The newest segment is synced up to here.
    pub(super) synced: u32,
    /// Records that position on disk.
    pub(super) note: SyncedFile<D::File>,
    /// A write or sync failed: see [`LogError::Poisoned`].
    pub(super) poisoned: bool,
    /// The last batch written, kept for its allocation.
    pub(super) buffer: Vec<u8>,
    /// Where the entries of the last batch lie in the newest segment.
    pub(super) placed: Vec<FrameLocation>,
}

/// Generates a unique seed for each use of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeedGenerator(pub(super) u64);

impl SeedGenerator {
    /// SplitMix64 of base and sequence: sequence numbers are never used twice, so neither are
    /// seeds.
    pub(super) fn seed(self, sequence: u64) -> u64 {
        let mut z = self
            .0
            .wrapping_add(sequence.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

impl<D: Disk> Writer<D> {
    pub(super) fn check(&self) -> Result<(), LogError> {
        if self.poisoned {
            return Err(LogError::Poisoned);
        }
        Ok(())
    }

    /// Writes the records as one batch. If they do not fit, begins a new segment with `state`.
    /// Stores the locations of the entries in `placed`.
    pub(super) fn write<'a, R>(
        &mut self,
        records: R,
        state: &LogState,
        purpose: Purpose,
    ) -> Result<(), LogError>
    where
        R: Iterator<Item = Record<'a>> + Clone,
    {
        self.check()?;
        let (body, count) = measure(records.clone());
        let bytes = batch_bytes(body);
        let left = self.newest.capacity - self.position;
        let for_marks = match purpose {
            Purpose::Reclaim => 0,
            _ if self.newest.capacity < MARK_RESERVE_CAPACITY_MIN => 0,
            _ => MARK_RESERVE_BYTES,
        };
        if bytes > left.saturating_sub(for_marks) as usize {
            self.begin_segment((purpose, bytes), state)?;
        }
        let header = BatchHeader {
            seed: self.newest.seed,
            offset: self.position,
            synced: self.synced,
            previous: self.chain,
            // It fits the segment, so it fits 32 bits.
            body_bytes: body as u32,
            count,
        };
        self.placed.clear();
        self.buffer.clear();
        self.buffer.reserve(bytes + TERMINATOR_BYTES);
        let chain = encode_batch(&mut self.buffer, &header, records, &mut self.placed);
        let end = self.position + bytes as u32;
        // Capacity and batches are multiples of eight: there is room for all of the terminator or
        // for none.
        if end < self.newest.capacity {
            self.buffer.extend_from_slice(&[0; TERMINATOR_BYTES]);
        }
        let written = self
            .newest
            .file
            .write_at(&self.buffer, u64::from(self.position));
        if self.buffer.capacity() > KEPT_BUFFER_BYTES {
            self.buffer = Vec::new();
        }
        if let Err(source) = written {
            return Err(self.after_failed_write(source));
        }
        self.position = end;
        self.chain = chain;
        Ok(())
    }

    /// Makes everything written durable.
    pub(super) fn sync(&mut self) -> Result<(), LogError> {
        self.check()?;
        if self.synced == self.position {
            return Ok(());
        }
        if let Err(source) = self.newest.file.sync_data() {
            self.poisoned = true;
            let file = self.disk.path(&self.newest.name);
            // Even a full disk is reported as `Io`: callers retry after `NoSpace`, and a repeated
            // sync proves nothing.
            return Err(LogError::Io {
                file,
                operation: "sync",
                source,
            });
        }
        self.synced = self.position;
        self.record_synced_position();
        Ok(())
    }

    /// Records how far the newest segment is synced.
    pub(super) fn record_synced_position(&self) {
        self.note.write(&SyncedPosition {
            sequence: self.newest.sequence,
            seed: self.newest.seed,
            offset: self.synced,
        });
    }

    fn begin_segment(&mut self, room: (Purpose, usize), state: &LogState) -> Result<(), LogError> {
        self.sync()?;
        let sequence = self.newest.sequence + 1;
        let header = SegmentHeader {
            capacity: 0,
            sequence,
            first_index: state.next_index(),
            seed: self.seeds.seed(sequence),
            previous_end: self.position,
            previous_chain: self.chain,
            fingerprint: self.keyring.as_deref().map(Keyring::fingerprint),
            chain: 0,
        };
        let created = begin_segment(
            &*self.disk,
            &self.spares,
            self.segment_bytes,
            header,
            state,
            room,
        );
        let FreshSegment {
            segment,
            position,
            chain,
        } = created.inspect_err(|error| {
            // Space can be freed, and a batch can be made smaller. After any other failure, only a
            // restart shows what is on disk.
            self.poisoned = !matches!(error, LogError::NoSpace { .. } | LogError::TooLarge { .. });
        })?;
        self.newest = Arc::new(segment);
        self.position = position;
        self.chain = chain;
        self.synced = position;
        self.record_synced_position();
        Ok(())
    }

    /// Handles a failed write at `position`. On a full disk the log can go on, but only if nothing
    /// of the batch remains valid on disk. After any other failure, only a restart shows what is
    /// there.
    fn after_failed_write(&mut self, source: io::Error) -> LogError {
        let file = self.disk.path(&self.newest.name);
        let error = LogError::io(&file, "write", source);
        self.poisoned = match error {
            // Copy-on-write file systems accept no barrier either on a full disk. None is needed,
            // since nothing was written.
            LogError::NoSpace { .. } if self.is_end_untouched() => false,
            LogError::NoSpace { .. } => {
                // Part of the batch was written. It may even be complete, if the rest is zeros that
                // the file held already.
                if let Err(source) = self.write_barrier() {
                    self.poisoned = true;
                    // Not NoSpace: the batch may have been kept.
                    return LogError::Io {
                        file,
                        operation: "write",
                        source,
                    };
                }
                false
            }
            _ => true,
        };
        error
    }

    /// Whether nothing was written after the last batch: the first word of a batch is never zero.
    fn is_end_untouched(&self) -> bool {
        let mut word = [0xff; TERMINATOR_BYTES];
        let read = self
            .newest
            .file
            .read_at(&mut word, u64::from(self.position));
        read.is_ok() && word == [0; TERMINATOR_BYTES]
    }

    /// Durably writes a batch without records at `position`, where there must be room for it. The
    /// parent module explains these barriers.
    fn write_barrier(&mut self) -> io::Result<()> {
        let barrier =
            BatchHeader::barrier(self.newest.seed, self.position, self.synced, self.chain);
        let mut bytes = Vec::with_capacity(BATCH_HEADER_BYTES + TERMINATOR_BYTES);
        let chain = encode_batch(&mut bytes, &barrier, std::iter::empty(), &mut Vec::new());
        let end = self.position + bytes.len() as u32;
        if end < self.newest.capacity {
            bytes.extend_from_slice(&[0; TERMINATOR_BYTES]);
        }
        self.newest
            .file
            .write_at(&bytes, u64::from(self.position))?;
        self.newest.file.sync_data()?;
        self.position = end;
        self.chain = chain;
        self.synced = end;
        self.record_synced_position();
        Ok(())
    }
}
