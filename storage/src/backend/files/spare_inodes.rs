//! Empty files that reserve inodes, as the ballast reserves bytes.
//!
//! Segments are removed only after a checkpoint, and a checkpoint creates files. On a file system
//! without free inodes, the store could therefore never free any. So it removes some of these files
//! when a write fails, and creates them again afterwards.

use crate::disk::is_disk_full;
use std::{fs, io, path::PathBuf};

/// Enough for a checkpoint, and for the new segments of twelve tenants in a batch that frees space.
const SPARE_INODES: usize = 32;
/// The number of spare inodes that only a checkpoint may use. A flush or a small merge creates
/// three files.
pub(super) const CHECKPOINT_INODES: usize = 8;
/// Inodes are released in small steps, because another program may take any surplus.
const STEP_INODES: usize = 4;

pub(super) struct SpareInodes {
    folder: PathBuf,
    /// The files are numbered from 0.
    count: usize,
}

impl SpareInodes {
    pub(super) fn new(folder: PathBuf) -> SpareInodes {
        SpareInodes { folder, count: 0 }
    }

    fn next_path(&self) -> PathBuf {
        self.folder.join(self.count.to_string())
    }

    /// Creates the missing files, as far as possible.
    pub(super) fn renew(&mut self) {
        if self.count == 0 && fs::create_dir_all(&self.folder).is_err() {
            return;
        }
        let ensure = |path: PathBuf| path.exists() || fs::File::create_new(path).is_ok();
        while self.count < SPARE_INODES && ensure(self.next_path()) {
            self.count += 1;
        }
    }

    /// Releases some inodes if a lack of inodes may have caused `error`, but keeps at least `kept`.
    /// Returns whether it has released any.
    pub(super) fn release_after(&mut self, error: &io::Error, kept: usize) -> bool {
        // The failed work has removed its own files, so some inodes may be free.
        let is_short =
            |stat: rustix::fs::StatVfs| stat.f_files > 0 && stat.f_favail <= SPARE_INODES as u64;
        if !is_disk_full(error)
            || self.count <= kept
            || !rustix::fs::statvfs(&self.folder).is_ok_and(is_short)
        {
            return false;
        }
        for _ in 0..STEP_INODES.min(self.count - kept) {
            self.count -= 1;
            // After a failure, the repeated work fails again and frees further ones.
            let _ = fs::remove_file(self.next_path());
        }
        true
    }

    /// Runs a part of a checkpoint, and repeats it while it lacks inodes that can be freed.
    pub(super) fn run_with_spares(&mut self, work: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            match work() {
                Err(error) if self.release_after(&error, 0) => {}
                result => return result,
            }
        }
    }
}
