//! The file type for all temporary copies of tenants' data.

use crate::file::bolt::ReadAt;
use holdfast_storage::keyring::{DataKey, SEALED_OVERHEAD_BYTES};
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A page of a snapshot, so that reading one decrypts nothing else.
const BLOCK_BYTES: usize = 4_096;
const SEALED_BYTES: usize = BLOCK_BYTES + SEALED_OVERHEAD_BYTES;
/// Limits the memory of one read or write.
const STEP_BYTES: usize = 64 * BLOCK_BYTES;

/// A file that is encrypted and authenticated with a key that exists only in this value.
///
/// Each block is written once, with its number as associated data. So no block can be moved or
/// replaced by an older version. A writer may go back once to replace the first bytes, as that of a
/// snapshot does. Those bytes stay in memory.
pub struct TemporaryFile<F = File> {
    file: F,
    key: DataKey,
    blocks: u64,
    /// The bytes after the last whole block.
    tail: Vec<u8>,
    /// What was written after going back.
    head: Option<Vec<u8>>,
}

impl TemporaryFile {
    /// Creates an unlinked file.
    ///
    /// # Errors
    /// The errors of the file system.
    pub fn create(directory: &Path) -> io::Result<TemporaryFile> {
        TemporaryFile::new(tempfile::tempfile_in(directory)?)
    }

    /// Uses an empty file.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn new(file: File) -> io::Result<TemporaryFile> {
        Ok(TemporaryFile {
            file,
            key: DataKey::ephemeral().map_err(io::Error::other)?,
            blocks: 0,
            tail: Vec::new(),
            head: None,
        })
    }

    /// Closes the file. It is then read through the result of `reader`.
    ///
    /// # Errors
    /// The errors of `reader`.
    pub fn close<F>(
        self,
        reader: impl FnOnce(&File) -> io::Result<F>,
    ) -> io::Result<TemporaryFile<F>> {
        Ok(TemporaryFile {
            file: reader(&self.file)?,
            key: self.key,
            blocks: self.blocks,
            tail: self.tail,
            head: self.head,
        })
    }
}

impl Write for TemporaryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(head) = &mut self.head {
            return head.write(&bytes[..bytes.len().min(STEP_BYTES - head.len())]);
        }
        let taken = bytes.len().min(STEP_BYTES);
        let (mut tail, mut rest) = (&self.tail[..], &bytes[..taken]);
        let (mut sealed, mut number) = (Vec::new(), self.blocks);
        // Encrypt each block that the new bytes complete. The first one begins with the old tail.
        while let Some(part) = rest.split_off(..BLOCK_BYTES - tail.len()) {
            self.key
                .seal(&number.to_le_bytes(), &[tail, part], &mut sealed)
                .map_err(io::Error::other)?;
            tail = &[];
            number += 1;
        }
        self.file
            .write_all_at(&sealed, self.blocks * SEALED_BYTES as u64)?;
        if number > self.blocks {
            self.tail.clear();
        }
        self.tail.extend_from_slice(rest);
        self.blocks = number;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for TemporaryFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        if to != SeekFrom::Start(0) || self.head.is_some() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.head = Some(Vec::new());
        Ok(0)
    }
}

/// Copies what two pieces of a file have in common. Each is given with its offset.
fn copy_overlap(to: &mut [u8], to_offset: u64, from: &[u8], from_offset: u64) {
    let start = to_offset.max(from_offset);
    let to = to.get_mut((start - to_offset) as usize..);
    if let (Some(to), Some(from)) = (to, from.get((start - from_offset) as usize..)) {
        let length = to.len().min(from.len());
        to[..length].copy_from_slice(&from[..length]);
    }
}

impl<F: ReadAt> ReadAt for TemporaryFile<F> {
    fn length(&self) -> io::Result<u64> {
        Ok(self.blocks * BLOCK_BYTES as u64 + self.tail.len() as u64)
    }

    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (end, block_bytes) = (
            offset.saturating_add(buffer.len() as u64),
            BLOCK_BYTES as u64,
        );
        if end > self.length()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (mut number, last) = (
            offset / block_bytes,
            end.div_ceil(block_bytes).min(self.blocks),
        );
        while number < last {
            let count = ((last - number) as usize).min(STEP_BYTES / BLOCK_BYTES);
            let mut sealed = vec![0; count * SEALED_BYTES];
            self.file.fill(&mut sealed, number * SEALED_BYTES as u64)?;
            for block in sealed.chunks(SEALED_BYTES) {
                let plain = self
                    .key
                    .open(&number.to_le_bytes(), block)
                    .map_err(io::Error::other)?;
                copy_overlap(buffer, offset, &plain, number * block_bytes);
                number += 1;
            }
        }
        copy_overlap(buffer, offset, &self.tail, self.blocks * block_bytes);
        copy_overlap(buffer, offset, self.head.as_deref().unwrap_or_default(), 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &dyn ReadAt, start: usize, end: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; end - start];
        file.fill(&mut bytes, start as u64).ok().map(|()| bytes)
    }

    #[test]
    fn every_range_of_a_temporary_file_is_read_as_it_was_written() {
        for piece in [1_000, BLOCK_BYTES, 2 * STEP_BYTES] {
            let mut plain = Vec::from_iter((0..STEP_BYTES + 9_000).map(|n| (n % 251) as u8));
            let mut file = TemporaryFile::create(&std::env::temp_dir()).unwrap();
            plain
                .chunks(piece)
                .for_each(|piece| file.write_all(piece).unwrap());
            plain[..5_000].fill(7);
            file.rewind().unwrap();
            file.write_all(&plain[..5_000]).unwrap();
            let places = [0, 1, BLOCK_BYTES, 5_001, plain.len() - 1, plain.len()];
            for (at, &start) in places.iter().enumerate() {
                for &end in &places[at..] {
                    assert!(read(&file, start, end).unwrap() == plain[start..end]);
                }
            }
            assert!(read(&file, 1, plain.len() + 1).is_none());
        }
    }

    #[test]
    fn the_disk_has_no_plaintext_and_no_block_can_be_moved() {
        let mut file = TemporaryFile::create(&std::env::temp_dir()).unwrap();
        file.write_all(&b"a secret".repeat(BLOCK_BYTES / 4))
            .unwrap();
        let stored = read(&file.file, 0, 2 * SEALED_BYTES).unwrap();
        assert!(!stored.windows(8).any(|bytes| bytes == b"a secret"));
        file.file.write_all_at(&stored[SEALED_BYTES..], 0).unwrap();
        assert!(read(&file, 0, 1).is_none());
    }
}
