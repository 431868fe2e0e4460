//! Snapshots of earlier releases: the stream that members send each other, then zeros up to a
//! multiple of 512 bytes, then a SHA-256.

use crate::bolt::ReadAt;
use crate::file::{HASH_BYTES, SECTOR_BYTES};
use crate::{BackupError, Progress};
use holdfast_storage::snapshot::{SnapshotBlocks, SnapshotDecoder, SnapshotInfo, SnapshotItem};
use std::io::{self, Read};

const MAGIC: &[u8; 6] = b"HFSNAP";

pub(crate) fn is_stream(source: &dyn ReadAt) -> bool {
    let mut start = [0; MAGIC.len()];
    source.fill(&mut start, 0).is_ok() && start == *MAGIC
}

/// Reads a source from its start. Reads beyond its end fail.
struct Sequential<'a>(&'a dyn ReadAt, u64);

impl Read for Sequential<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.fill(buffer, self.1)?;
        self.1 += buffer.len() as u64;
        Ok(buffer.len())
    }
}

/// Passes on the state records, and then the rows.
pub(crate) fn read<E: From<BackupError>>(
    source: &dyn ReadAt,
    progress: &Progress,
    mut each: impl FnMut(SnapshotItem) -> Result<(), E>,
) -> Result<SnapshotInfo, E> {
    let length = source.length().map_err(BackupError::from)?;
    let mut blocks = SnapshotBlocks::new(Sequential(source, 0), length);
    let (mut decoder, mut items) = (SnapshotDecoder::new(), Vec::new());
    while !decoder.has_ended()
        && let Some(block) = blocks.next()
    {
        let block = block.map_err(BackupError::from)?;
        progress.add(block.len());
        let decoded = decoder.push(&block, &mut items);
        decoded.map_err(BackupError::from)?;
        items.drain(..).try_for_each(&mut each)?;
    }
    let info = decoder.finish().map_err(BackupError::from)?;
    if length > blocks.read_bytes().next_multiple_of(SECTOR_BYTES) + HASH_BYTES {
        return Err(BackupError::OtherHash.into());
    }
    Ok(info)
}
