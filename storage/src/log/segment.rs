//! Segment files: their names and their creation.

use super::format::{
    BatchHeader, Record, SEGMENT_HEADER_BYTES, SegmentHeader, TERMINATOR_BYTES, batch_bytes,
    encode_batch,
};
use super::spares::{SparePool, temporary_name};
use super::state::LogState;
use super::{LogError, MAX_SEGMENT_BYTES};
use crate::disk::{Disk, DiskFile, Purpose};
use std::io;

pub(super) const SPARE_SUFFIX: &str = ".log";
pub(super) const TEMPORARY_SUFFIX: &str = ".tmp";

/// The length of every segment is a multiple of this.
pub(super) const PAGE_BYTES: u64 = 4096;

/// The length of a segment when no spare one is ready.
const SHORT_SEGMENT_BYTES: u64 = 1 << 20;

/// An open segment.
#[derive(Debug)]
pub(super) struct Segment<F> {
    pub(super) sequence: u64,
    pub(super) capacity: u32,
    pub(super) seed: u64,
    pub(super) name: String,
    pub(super) file: F,
}

/// A new segment that has only its initial records, all of them synced.
pub(super) struct FreshSegment<F> {
    pub(super) segment: Segment<F>,
    pub(super) position: u32,
    pub(super) chain: u32,
}

pub(super) fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}.log")
}

/// The sequence number in a segment's name, `None` for other names.
pub(crate) fn segment_sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log")?;
    let sequence = u64::from_str_radix(digits, 16).ok()?;
    (sequence != 0 && segment_name(sequence) == name).then_some(sequence)
}

pub(super) fn spare_name(number: u64) -> String {
    format!("spare-{number:08x}{SPARE_SUFFIX}")
}

/// Zeros are written in steps of this size, which delay a sync of the log by only a fraction of a
/// millisecond.
const ZERO_STEP_BYTES: u64 = 128 << 10;

/// Creates a file of `bytes` zeros and syncs it. Removes the file if that fails. It is written in
/// small steps as long as `pause`, which is called before each, returns `true`.
pub(super) fn zeroed_file<D: Disk>(
    disk: &D,
    name: &str,
    bytes: u32,
    mut pause: impl FnMut() -> bool,
) -> Result<D::File, LogError> {
    let failed = |operation, source| LogError::io(disk.path(name), operation, source);
    let file = disk
        .create(name)
        .map_err(|source| failed("create", source))?;
    let (mut at, end, mut made) = (0, u64::from(bytes), Ok(()));
    while at < end && made.is_ok() {
        let to = if pause() {
            end.min(at + ZERO_STEP_BYTES)
        } else {
            end
        };
        made = file
            .write_zeros(at, to)
            .map_err(|source| failed("write", source))
            .and_then(|()| file.sync_data().map_err(|source| failed("sync", source)));
        at = to;
    }
    match made {
        Ok(()) => Ok(file),
        Err(error) => {
            // The first error is the one to report. A file left over is removed at the next
            // startup.
            let _ = disk.remove(name);
            Err(error)
        }
    }
}

/// The total size of the frames and their number.
pub(super) fn measure<'a>(records: impl Iterator<Item = Record<'a>>) -> (usize, u32) {
    records.fold((0_usize, 0), |(bytes, count), record| {
        (bytes.saturating_add(record.frame_bytes()), count + 1)
    })
}

/// Creates the segment that `header` describes, and chooses its capacity. It begins with the
/// current state and has room for a batch of `room` bytes. On return the file is durable under its
/// name.
pub(super) fn begin_segment<D: Disk>(
    disk: &D,
    spares: &SparePool<D>,
    segment_bytes: u32,
    mut header: SegmentHeader,
    state: &LogState,
    (purpose, room): (Purpose, usize),
) -> Result<FreshSegment<D::File>, LogError> {
    let (body, count) = measure(state.initial_records().into_iter());
    let position = SEGMENT_HEADER_BYTES + batch_bytes(body);
    let needed = position
        .saturating_add(room)
        .saturating_add(TERMINATOR_BYTES) as u64;
    if needed > MAX_SEGMENT_BYTES {
        return Err(LogError::TooLarge {
            bytes: room as u64,
            limit: MAX_SEGMENT_BYTES - (position + TERMINATOR_BYTES) as u64,
        });
    }
    let spare = if needed <= u64::from(segment_bytes) {
        spares.take()?
    } else {
        None
    };
    let (spare, file) = match spare {
        Some(spare) => {
            let opened = disk.open(&spare);
            let file = opened.map_err(|source| LogError::io(disk.path(&spare), "open", source))?;
            header.capacity = segment_bytes;
            (spare, file)
        }
        None => {
            let spare = temporary_name(spares.next_number());
            header.capacity = affordable_capacity(disk, &spare, segment_bytes, purpose, needed)?;
            let file = zeroed_file(disk, &spare, header.capacity, || false)?;
            (spare, file)
        }
    };
    let mut bytes = header.encode().to_vec();
    let batch = BatchHeader {
        seed: header.seed,
        offset: SEGMENT_HEADER_BYTES as u32,
        synced: SEGMENT_HEADER_BYTES as u32,
        previous: header.chain,
        body_bytes: body as u32,
        count,
    };
    let records = state.initial_records().into_iter();
    let chain = encode_batch(&mut bytes, &batch, records, &mut Vec::new());
    bytes.extend_from_slice(&[0; TERMINATOR_BYTES]);
    let written = file
        .write_at(&bytes, 0)
        .map_err(|source| LogError::io(disk.path(&spare), "write", source))
        .and_then(|()| {
            let synced = file.sync_data();
            synced.map_err(|source| LogError::io(disk.path(&spare), "sync", source))
        });
    if let Err(error) = written {
        let _ = disk.remove(&spare);
        return Err(error);
    }
    let name = segment_name(header.sequence);
    disk.rename(&spare, &name)
        .map_err(|source| LogError::io(disk.path(&name), "rename", source))?;
    // Never NoSpace: the new name may be durable now, and then no record may be added to the
    // segment before it.
    disk.sync_dir().map_err(|source| LogError::Io {
        file: disk.path(""),
        operation: "sync",
        source,
    })?;
    Ok(FreshSegment {
        segment: Segment {
            sequence: header.sequence,
            capacity: header.capacity,
            seed: header.seed,
            name,
            file,
        },
        position: position as u32,
        chain,
    })
}

/// The length of a segment that is made while an append waits. All writes stop until its zeros are
/// on disk, so it is short, and as short as possible if the disk is nearly full. The space is
/// checked before anything is written, so that a log without room takes none from others.
fn affordable_capacity<D: Disk>(
    disk: &D,
    name: &str,
    segment_bytes: u32,
    purpose: Purpose,
    needed: u64,
) -> Result<u32, LogError> {
    let space = disk
        .space()
        .map_err(|source| LogError::io(disk.path(name), "determine the free disk space", source))?;
    let short = SHORT_SEGMENT_BYTES.min(segment_bytes.into());
    let bytes = match purpose {
        Purpose::Reclaim if !space.has_room(purpose, short) => needed,
        _ => needed.max(short),
    };
    let bytes = bytes.next_multiple_of(PAGE_BYTES);
    if !space.has_room(purpose, bytes) {
        return Err(LogError::NoSpace {
            file: disk.path(name),
            source: io::ErrorKind::StorageFull.into(),
        });
    }
    // At most MAX_SEGMENT_BYTES, as is everything that lies inside a segment: it fits 32 bits.
    Ok(bytes as u32)
}
