//! Repairs a damaged log by cutting it at the store's checkpoint. The store has all entries up to
//! there, so damage to them loses nothing.
//!
//! Damaged bytes could have held any record, so only the records after the last damage are trusted.
//! They suffice on two conditions. They must include a hard state, or a vote could be lost. And
//! their entries must begin no later than directly after the checkpoint: an entry replaces all
//! entries from its index on, so no lost entry is then still needed.
//!
//! The trusted records are copied to one new segment. Its sequence number leaves a gap, so that
//! recovery reads only this segment, and retires the others. The rename of the new file is the
//! commit.

use super::format::{
    BatchHeader, Record, SEGMENT_HEADER_BYTES, SegmentHeader, batch_bytes, encode_batch,
};
use super::recovery::{list, sequences};
use super::scan::{Scan, Tail, scan_from, scan_segment};
use super::segment::{PAGE_BYTES, measure, segment_name, zeroed_file};
use super::spares::temporary_name;
use super::writer::SeedGenerator;
use super::{Entry, HardState, LogError, MAX_SEGMENT_BYTES, RaftLog, sync_note};
use crate::LogPosition;
use crate::disk::{Disk, DiskFile};
use bytes::Bytes;

/// The entries after the checkpoint are copied in memory. A checkpoint is due after half of this.
const KEPT_BYTES_MAX: usize = 256 << 20;

impl<D: Disk> RaftLog<D> {
    /// Cuts a log that [`RaftLog::open`] has refused as damaged, up to the durable `checkpoint` of
    /// its store. Returns `false` and changes nothing if a vote or a later entry may be lost.
    ///
    /// # Errors
    /// A file cannot be read or written. The log is then unchanged, or completely cut.
    pub fn cut_damage(disk: &D, checkpoint: LogPosition) -> Result<bool, LogError> {
        let (sequences, run) = sequences(&list(disk)?);
        let mut kept = KeptRecords {
            checkpoint,
            ..KeptRecords::default()
        };
        let mut newest = None;
        for &sequence in &sequences[run] {
            newest = kept.read(&read_segment(disk, sequence)?, sequence, newest);
        }
        let Some(Scan { header, end, .. }) = newest else {
            return Ok(false);
        };
        // If the file `synced` shows that records are missing at the end, a vote or an entry may be
        // lost.
        let lacks_end = sync_note::read(disk)?
            .is_some_and(|synced| (synced.sequence, synced.offset) > (header.sequence, end));
        let is_complete = !lacks_end
            && kept.next_index > Some(checkpoint.index)
            && !kept.contradicts_checkpoint
            && !kept.conf_state.is_empty();
        let (true, Some(hard_state), Some(sequence)) =
            (is_complete, kept.hard_state, header.sequence.checked_add(2))
        else {
            return Ok(false);
        };
        let header = SegmentHeader {
            sequence,
            first_index: checkpoint.index + 1,
            seed: SeedGenerator(header.seed).seed(sequence),
            previous_end: 0,
            previous_chain: 0,
            ..header
        };
        kept.write(disk, header, hard_state).map(|()| true)
    }
}

fn read_segment<D: Disk>(disk: &D, sequence: u64) -> Result<Vec<u8>, LogError> {
    let name = segment_name(sequence);
    let read = disk.open(&name).and_then(|file| {
        let length = Some(file.len()?).filter(|length| *length <= MAX_SEGMENT_BYTES);
        let mut bytes = vec![0; length.unwrap_or(0) as usize];
        file.read_at(&mut bytes, 0).map(|()| bytes)
    });
    read.map_err(|source| LogError::io(disk.path(&name), "read", source))
}

/// What the records since the last damage say about the log after the checkpoint.
#[derive(Default)]
struct KeptRecords {
    checkpoint: LogPosition,
    hard_state: Option<HardState>,
    /// The index after the last entry; `None` if `entries` may be incomplete.
    next_index: Option<u64>,
    /// The entries after the checkpoint, as they are stored, so possibly encrypted.
    entries: Vec<Entry>,
    /// The size of the batches of `entries`, including entries that were replaced later.
    entry_bytes: usize,
    /// The log has another entry at the checkpoint, or was cut after it.
    contradicts_checkpoint: bool,
    /// The last configuration found. One from before the damage will do, because the members are
    /// taken from the store.
    conf_state: Bytes,
}

impl KeptRecords {
    /// Reads the segment after `previous`. Returns `None` if its end is damaged.
    fn read(&mut self, bytes: &[u8], sequence: u64, previous: Option<Scan>) -> Option<Scan> {
        let header = SegmentHeader::decode(bytes)
            .ok()
            .filter(|header| header.sequence == sequence)?;
        let previous_end = previous.map(|scan| (scan.end, scan.chain));
        // Records are missing between the two segments, so the earlier ones are no longer trusted.
        if previous_end != Some((header.previous_end, header.previous_chain)) {
            (self.hard_state, self.next_index) = (None, None);
        }
        self.truncate(header.first_index);
        let mut scan = scan_segment(bytes, |placed| self.replay(placed.record)).ok()?;
        // After damage, continue at the first batch that was written after the damaged bytes were
        // synced.
        while matches!(scan.tail, Tail::Damaged { .. }) {
            (self.hard_state, self.next_index) = (None, None);
            let (next, _) = (scan.end as usize..bytes.len())
                .step_by(8)
                .filter_map(|at| BatchHeader::decode(bytes, at, header.seed))
                .find(|(batch, _)| batch.synced > scan.end && batch.synced <= batch.offset)?;
            scan = scan_from(
                bytes,
                header,
                next.offset as usize,
                next.previous,
                |placed| self.replay(placed.record),
            );
        }
        Some(scan)
    }

    /// Drops the entries from `index` on, so that `index` is the next one.
    fn truncate(&mut self, index: u64) {
        // The entries stay complete if `index` leaves no gap after the checkpoint or the known
        // entries.
        let is_known =
            index.saturating_sub(1) <= self.checkpoint.index || Some(index) <= self.next_index;
        self.next_index = is_known.then_some(index);
        while self.entries.pop_if(|last| last.index >= index).is_some() {}
    }

    fn replay(&mut self, record: Record<'_>) {
        match record {
            Record::Entry {
                index,
                term,
                kind,
                context,
                data,
            } => {
                self.truncate(index);
                self.next_index = self
                    .next_index
                    .and(index.checked_add(1))
                    .filter(|_| self.entry_bytes <= KEPT_BYTES_MAX);
                if index == self.checkpoint.index {
                    self.contradicts_checkpoint = term != self.checkpoint.term;
                } else if index > self.checkpoint.index && self.next_index.is_some() {
                    self.entry_bytes += batch_bytes(record.frame_bytes());
                    let [context, data] = [context, data].map(Bytes::copy_from_slice);
                    self.entries.push(Entry {
                        index,
                        term,
                        kind,
                        data,
                        context,
                    });
                }
            }
            Record::HardState(hard_state) => self.hard_state = Some(hard_state),
            Record::Mark {
                position,
                conf_state,
            } => {
                if position.index >= self.checkpoint.index {
                    self.contradicts_checkpoint = position != self.checkpoint;
                }
                self.conf_state = Bytes::copy_from_slice(conf_state);
            }
            Record::Snapshot {
                position,
                hard_state,
                conf_state,
            } => {
                self.truncate(position.index.saturating_add(1));
                self.hard_state = Some(hard_state);
                self.replay(Record::Mark {
                    position,
                    conf_state,
                });
            }
        }
    }

    /// Durably creates the segment, and chooses its capacity.
    fn write<D: Disk>(
        &self,
        disk: &D,
        mut header: SegmentHeader,
        hard_state: HardState,
    ) -> Result<(), LogError> {
        let first = Record::Snapshot {
            position: self.checkpoint,
            hard_state,
            conf_state: &self.conf_state,
        };
        let bytes = SEGMENT_HEADER_BYTES + batch_bytes(first.frame_bytes()) + self.entry_bytes;
        let bytes = (bytes as u64 + PAGE_BYTES).next_multiple_of(PAGE_BYTES);
        if bytes > MAX_SEGMENT_BYTES {
            return Err(LogError::TooLarge {
                bytes,
                limit: MAX_SEGMENT_BYTES,
            });
        }
        header.capacity = bytes as u32;
        let name = temporary_name(0);
        // An earlier attempt may have left the file. If it stays, its creation reports the error.
        let _ = disk.remove(&name);
        let file = zeroed_file(disk, &name, header.capacity, || false)?;
        let mut write = || {
            file.write_at(&header.encode(), 0)?;
            let (mut offset, mut chain) = (SEGMENT_HEADER_BYTES as u32, header.chain);
            for record in [first]
                .into_iter()
                .chain(self.entries.iter().map(Record::from))
            {
                let (body, count) = measure([record].into_iter());
                // All of the file is synced before it gets its name.
                let batch = BatchHeader {
                    body_bytes: body as u32,
                    count,
                    ..BatchHeader::barrier(header.seed, offset, offset, chain)
                };
                let mut buffer = Vec::new();
                chain = encode_batch(&mut buffer, &batch, [record].into_iter(), &mut Vec::new());
                file.write_at(&buffer, offset.into())?;
                offset += buffer.len() as u32;
            }
            file.sync_data()?;
            disk.rename(&name, &segment_name(header.sequence))?;
            disk.sync_dir()
        };
        write().map_err(|source| LogError::io(disk.path(&name), "write", source))
    }
}
