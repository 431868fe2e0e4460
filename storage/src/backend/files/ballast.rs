//! The ballast: an allocated file without data, which reserves disk space for a full disk.
//!
//! To free space, the store must first write: tombstones, a copy of the live rows, a checkpoint.
//! Leaving some space unused would not be enough, because other programs can fill the disk. So the
//! store allocates the space in advance, shrinks the file when such a write fails, and grows it
//! again afterwards.

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::{fs::File, io, path::PathBuf};

/// Some blocks of a file system: what the few files of a small write take.
pub(super) const STEP_BYTES_MIN: u64 = 32 << 10;

pub(super) struct Ballast {
    path: PathBuf,
    bytes: u64,
    /// False once the file system has turned out to lack `fallocate`.
    is_supported: bool,
}

impl Ballast {
    pub(super) fn open(path: PathBuf) -> Ballast {
        Ballast {
            bytes: path.metadata().map_or(0, |file| file.len()),
            path,
            is_supported: true,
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
        self.grow_with(bytes, |file, offset, length| {
            fallocate(file, FallocateFlags::empty(), offset, length)
        });
    }

    fn grow_with(
        &mut self,
        bytes: u64,
        mut allocate: impl FnMut(&File, u64, u64) -> Result<(), Errno>,
    ) {
        let mut step = bytes.saturating_sub(self.bytes);
        while self.is_supported
            && step >= STEP_BYTES_MIN
            && self.bytes < bytes
            && let Ok(file) = self.file()
        {
            match allocate(&file, self.bytes, step) {
                Ok(()) => self.bytes += step,
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    self.is_supported = false;
                    tracing::warn!(
                        path = %self.path.display(),
                        "cannot allocate the ballast, because the file system does not support fallocate: if the disk fills up, the store may be unable to free space; use ext4 or XFS"
                    );
                }
                // A part may have been allocated.
                Err(_) => drop(file.set_len(self.bytes)),
            }
            step /= 2;
        }
    }

    /// Shrinks the file to `bytes`. Returns whether that has freed any space.
    pub(super) fn shrink_to(&mut self, bytes: u64) -> bool {
        // A file system with a journal reuses blocks only after a sync.
        let shrink = |file: File| file.set_len(bytes).and_then(|()| file.sync_all());
        let has_shrunk = bytes < self.bytes && self.file().and_then(shrink).is_ok();
        self.bytes = self.bytes.min(bytes);
        has_shrunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_allocation_is_retried_unless_fallocate_is_unsupported() {
        for (error, expected) in [(Errno::OPNOTSUPP, 1), (Errno::NOSPC, 3)] {
            let dir = tempfile::tempdir().unwrap();
            let mut ballast = Ballast::open(dir.path().join("ballast"));
            let mut attempts = 0;
            for _ in 0..3 {
                ballast.grow_with(STEP_BYTES_MIN, |_, _, _| {
                    attempts += 1;
                    Err(error)
                });
            }
            assert_eq!((attempts, ballast.bytes()), (expected, 0));
        }
    }
}
