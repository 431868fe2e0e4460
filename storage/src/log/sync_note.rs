//! The file `synced` records how far the log was synced. It is written after each sync, but not
//! synced itself.
//!
//! Recovery needs it for the last batches of the log, where damage looks like a torn write: if this
//! file says that they were synced, they must not be cut off.

use super::LogError;
use crate::disk::{Disk, DiskFile};
use std::io;

/// The file's name.
pub(super) const NAME: &str = "synced";
/// Includes the format's version: a file of another version is ignored.
const MAGIC: [u8; 8] = *b"HFSYNC01";
const NOTE_BYTES: usize = 32;

/// States that segment `sequence`, in the use that `seed` identifies, was synced up to `offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SyncedPosition {
    pub(super) sequence: u64,
    pub(super) seed: u64,
    pub(super) offset: u32,
}

impl SyncedPosition {
    fn encode(&self) -> [u8; NOTE_BYTES] {
        let mut bytes = [0; NOTE_BYTES];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.seed.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.offset.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..28]);
        bytes[28..32].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; NOTE_BYTES]) -> Option<SyncedPosition> {
        let (magic, rest) = bytes.split_first_chunk::<8>()?;
        let (sequence, rest) = rest.split_first_chunk()?;
        let (seed, rest) = rest.split_first_chunk()?;
        let (offset, rest) = rest.split_first_chunk()?;
        let (crc, _) = rest.split_first_chunk()?;
        let whole = crc32c::crc32c(&bytes[..28]) == u32::from_le_bytes(*crc);
        (whole && *magic == MAGIC).then(|| SyncedPosition {
            sequence: u64::from_le_bytes(*sequence),
            seed: u64::from_le_bytes(*seed),
            offset: u32::from_le_bytes(*offset),
        })
    }
}

/// Reads what the previous run recorded last. Returns `None` if the file is missing or incomplete,
/// since the log can be recovered without it.
pub(super) fn read<D: Disk>(disk: &D) -> Result<Option<SyncedPosition>, LogError> {
    let failed = |source| LogError::io(disk.path(NAME), "read", source);
    let file = match disk.open(NAME) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let mut bytes = [0; NOTE_BYTES];
    match file.read_at(&mut bytes, 0) {
        Ok(()) => Ok(SyncedPosition::decode(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

/// The open file `synced`.
#[derive(Debug)]
pub(super) struct SyncedFile<F> {
    file: F,
}

impl<F: DiskFile> SyncedFile<F> {
    /// Opens the file, or creates it if it is missing.
    pub(super) fn open<D: Disk<File = F>>(disk: &D) -> Result<SyncedFile<F>, LogError> {
        let file = match disk.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(NAME),
            opened => opened,
        };
        let file = file.map_err(|source| LogError::io(disk.path(NAME), "open", source))?;
        Ok(SyncedFile { file })
    }

    /// Records a successful sync. Errors are ignored: the log is durable without this file, which
    /// then only proves less.
    pub(super) fn write(&self, synced: &SyncedPosition) {
        let _ = self.file.write_at(&synced.encode(), 0);
    }

    /// Makes the file durable.
    pub(super) fn sync<D: Disk<File = F>>(&self, disk: &D) -> Result<(), LogError> {
        self.file
            .sync_data()
            .map_err(|source| LogError::io(disk.path(NAME), "sync", source))
    }
}
