//! The raft log: entries, hard state and compaction marks, stored in segment files. It is the only
//! point of durability.
//!
//! One thread at a time uses [`RaftLog`]. It can hand a [`LogWrite`] to another thread, and go on
//! reading while that waits for the disk.
//!
//! The log knows only that entries have an index and a term. An
//! entry's kind, data and context, and the bytes of a configuration, are opaque to it. Positions in
//! it are [`LogPosition`]s.
//!
//! # Files
//!
//! `<sequence, 16 hex digits>.log` is a segment, `spare-*.log` an empty one kept for use, `*.tmp` a
//! file being made. `synced` records how far the log was synced (magic "HFSYNC01", sequence u64,
//! seed u64, offset u32, CRC32C u32). All integers are little endian.
//!
//! ```text
//! segment  = header, batch, batch, ..., 8 zero bytes, anything
//! header   = magic "HFRAFTLG", version u32, capacity u32, sequence u64, first index u64, seed u64,
//!            previous end u32, previous chain u32, keyring's fingerprint u64, 4 zeros,
//!            CRC32C of the 60 bytes before: 64 bytes
//! frame    = length u32, CRC32C u32, type u8, payload of that length
//! batch    = one frame of type 1 (40 bytes), frames of other types (none: a barrier),
//!            padding to a multiple of 8
//!   1 batch      seed u64, offset u32, synced u32, previous chain u32, body bytes u32,
//!                frames u32, 3 zeros
//!   2 entry      index u64, term u64, kind u8, context length u32, context, data
//!   3 hard state term u64, vote u64, commit u64
//!   4 mark       index u64, term u64, conf state
//!   5 snapshot   index u64, term u64, hard state, conf state
//! ```
//!
//! A frame's CRC starts from the CRC of the frame before it (the *chain*). A batch header's CRC
//! starts from zero. The header carries the chain, its own offset and the segment's seed, so it can
//! be verified wherever it is found. One append is one batch and one write. A batch is valid as a
//! whole or not at all, so hard state and entries of one append stay together.
//!
//! A segment is filled with zeros to its full length before use. So a sync has no metadata to
//! write, and an append inside a segment cannot run out of space. The file gets its final name
//! last: header and first batch are written and synced under a spare's name, then the file is
//! renamed, then the directory is synced. Only then do records follow. The first batch repeats mark
//! and hard state, so that every segment can be the first one. Recycled files are not zeroed: old
//! data in them carries another seed.
//!
//! # Torn or damaged
//!
//! After a crash, bytes written since the last sync may be present, missing or partial. Bytes
//! synced before are present, unless the disk is faulty. Recovery must cut off the former and never
//! the latter, so it must know what was synced. Every batch header therefore carries *synced*: how
//! far the file had been synced when the batch was written. A header with that value exists only if
//! the sync had succeeded. Let `B` be the end of the chain of valid batches:
//!
//! * A header after `B` has *synced > B*: the missing data at `B` had been synced. **Damage.**
//!   Headers after `B` are found without the chain, by their seed and checksum at each multiple of
//!   8.
//! * The first batch of a segment, its header or its length is wrong: all three were synced before
//!   the file got its name. **Damage.**
//! * The segment is not the last one: a new segment begins only when the one before is synced to
//!   its end. The new header repeats the position and the chain of that end. If they differ, this
//!   is **damage**. So is a gap in the sequence numbers, unless a later mark shows that nothing
//!   before the gap is needed (a crash interrupted a compaction).
//! * A record has a correct checksum and impossible content: a torn write cannot cause this.
//!   **Damage.**
//! * Otherwise nothing proves that the bytes at `B` were ever synced. Zeros without a header after
//!   them are a clean end. Anything else is a torn tail, which is **cut** and reported
//!   ([`Recovered::tail_cut`]).
//!
//! One case remains: damage inside the last synced batches, when no later batch records their sync.
//! It looks like a torn write. The file `synced` covers it: after each sync it records which
//! segment was synced how far. It is written but not synced, which costs a microsecond. After a
//! crash of the process alone it is exact. Damage to synced data, or the loss of the newest
//! segments, is then refused. After a power failure the file may be old or missing, but it never
//! claims too much. Damage that *the same power failure* did to the last batches is then cut off as
//! a torn tail. Disks that honour syncs never cause such damage. [`RaftLog::close`] makes the file
//! durable.
//!
//! Headers that remain after a cut have *synced ≤* the cut, and the end never moves back before a
//! cut. So old remains are never mistaken for evidence; they are zeroed nevertheless.
//!
//! Recovery rewrites the bytes from the last proven sync to the end, and syncs them. They may be in
//! the page cache only: after a failed sync, Linux marks pages as clean that never reached the
//! disk. A sync alone would prove nothing. Rewriting in place is sufficient, since the whole
//! segment was zeroed and synced before its first use: ext4 loses rewritten data only where the
//! first write of a block had failed.
//!
//! # Barriers
//!
//! The space after the end is not always zero. A power failure may have lost the first sector of a
//! batch and kept the others. A write that failed for lack of space may be partial. Such remains
//! must never become valid again. A new batch could do that: with the same length, place and
//! *synced* value it has the same header. Its first sector is then exactly what the remains lacked.
//! A partly written batch that ends in zeros is even complete already, since the file held zeros.
//!
//! Therefore each recovery ends by syncing a *barrier*, a batch without records, in their place.
//! The same is done after a partial write, before the append is refused for lack of space. Every
//! batch after the barrier has a *synced* value that no earlier header has. So no new header
//! equals an old one, and no old frame continues the chain of a new one.

mod cache;
mod damage_cut;
mod error;
mod format;
mod log_write;
mod raft_log;
mod recovery;
mod scan;
mod sealed_entry;
mod segment;
mod segments;
mod spares;
mod state;
mod sync_note;
mod writer;

pub use error::LogError;
pub use format::{FORMAT_VERSION, FrameLocation, HeaderFault, Record, SegmentHeader};
pub use log_write::LogWrite;
pub use raft_log::RaftLog;
pub use scan::{LocatedRecord, Scan, Tail, scan_segment};
pub(crate) use segment::segment_sequence;
pub use spares::SparePool;

use crate::keyring::Keyring;
use bytes::Bytes;
use std::path::PathBuf;
use std::sync::Arc;

/// The maximum length of a segment, and so of a batch. Recovery may hold that much in memory.
pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// The maximum size of a configuration in a mark or snapshot record. A raft configuration has a few
/// bytes per member.
pub const MAX_CONF_STATE_BYTES: usize = 1 << 20;

/// Whether a file in the log's directory belongs to the log.
pub(crate) fn is_log_file(name: &str) -> bool {
    segment_sequence(name).is_some() || name.starts_with("spare-") || name == sync_note::NAME
}

/// One raft entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// Its place in the log, from 1.
    pub index: u64,
    /// The term in which it was proposed.
    pub term: u64,
    /// The caller's kind of entry; opaque to the log.
    pub kind: u8,
    /// The caller's data.
    pub data: Bytes,
    /// The caller's context.
    pub context: Bytes,
}

/// Raft's persistent state besides the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term seen.
    pub term: u64,
    /// The member that got this member's vote in that term, or 0.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// What one append persists: all of it or nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogBatch<'a> {
    /// Consecutive entries. If the first one's index is already in the log, it replaces that entry
    /// and all after it.
    pub entries: &'a [Entry],
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
}

/// Options of a raft log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The length of a segment in bytes, a multiple of 4096 up to [`MAX_SEGMENT_BYTES`]. A batch
    /// that does not fit gets a longer segment of its own. May differ from run to run.
    pub segment_bytes: u64,
    /// How many spare segments to hold ready.
    pub recycle: usize,
    /// Whether [`RaftLog::sync`] syncs. Without it, a power failure may lose acknowledged batches
    /// of the newest segment. New segments, compactions and snapshots are always synced, so the
    /// rest stays readable.
    pub sync: bool,
    /// The total size of the newest entries that stay in memory.
    pub cache_bytes: usize,
    /// The base of the segment seeds; `None` means random. Only repeatable runs set it.
    pub seed: Option<u64>,
    /// Encrypts the entries. A log opens only with the keyring that it was created with.
    pub keyring: Option<Arc<Keyring>>,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: 64 * 1024 * 1024,
            recycle: 2,
            sync: true,
            cache_bytes: 32 * 1024 * 1024,
            seed: None,
            keyring: None,
        }
    }
}

/// What recovery found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The torn tail that was cut, if there was one.
    pub tail_cut: Option<TailCut>,
    /// How many segments hold the log.
    pub segments: usize,
    /// How many entries it has.
    pub entries: u64,
}

/// A torn tail that a crash left: a write that had not been synced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailCut {
    /// The newest segment.
    pub file: PathBuf,
    /// Where the segment was cut.
    pub offset: u64,
    /// The length of the removed remains after it, in bytes.
    pub bytes: u64,
    /// What was wrong with them.
    pub reason: &'static str,
}
