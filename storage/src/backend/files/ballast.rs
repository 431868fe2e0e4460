//! An allocated file without data, which shrinks when the disk is full. Freeing space needs some
//! first, and other programs do not respect this member's reserves.

use rustix::fs::{FallocateFlags, fallocate};
use std::{fs::File, io, path::PathBuf};

/// Some blocks of a file system: what the few files of a small write take.
pub(super) const STEP_BYTES_MIN: u64 = 32 << 10;

pub(super) struct Ballast {
    path: PathBuf,
    bytes: u64,
}

impl Ballast {
    pub(super) fn open(path: PathBuf) -> Ballast {
        Ballast {
            bytes: path.metadata().map_or(0, |file| file.len()),
            path,
        }
    }

    fn file(&self) -> io::Result<File> {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&self.path)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Grows as far as the disk has room. Does nothing if it cannot allocate in advance.
    pub(super) fn grow_to(&mut self, bytes: u64) {
        let mut step = bytes.saturating_sub(self.bytes);
        while step >= STEP_BYTES_MIN
            && self.bytes < bytes
            && let Ok(file) = self.file()
        {
            match fallocate(&file, FallocateFlags::empty(), self.bytes, step) {
                Ok(()) => self.bytes += step,
                // A part may have been allocated.
                Err(_) => drop(file.set_len(self.bytes)),
            }
            step /= 2;
        }
    }

    /// Returns whether it has freed any space.
    pub(super) fn shrink_to(&mut self, bytes: u64) -> bool {
        // A file system with a journal reuses blocks only after a sync.
        let shrink = |file: File| file.set_len(bytes).and_then(|()| file.sync_all());
        let has_shrunk = bytes < self.bytes && self.file().and_then(shrink).is_ok();
        self.bytes = self.bytes.min(bytes);
        has_shrunk
    }
}
