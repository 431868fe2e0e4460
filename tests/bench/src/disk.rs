//! The space that directories use, and the writes of their block device.

use anyhow::Result;
use rustix::fs::{Advice, fadvise, major, minor};
use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// The unit of `st_blocks` and of the kernel's block statistics, on all devices.
const SECTOR_BYTES: u64 = 512;

/// The position of "write sectors" (Linux, `Documentation/block/stat.rst`).
const WRITTEN_SECTORS_FIELD: usize = 6;

/// Errors are ignored, because a running server deletes files and directories.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => files.extend(files_below(&entry.path())),
            Ok(kind) if kind.is_file() => files.push(entry.path()),
            _ => {}
        }
    }
    files
}

/// The space that is allocated to the files below `directory`.
pub(crate) fn used_bytes(directory: &Path) -> u64 {
    let files = files_below(directory).into_iter().flat_map(fs::metadata);
    files.map(|file| file.blocks() * SECTOR_BYTES).sum()
}

/// Removes the files below `directory` from the page cache.
pub(crate) fn evict(directory: &Path) -> Result<()> {
    for path in files_below(directory) {
        let file = File::open(path)?;
        // Dirty pages would stay in the cache.
        file.sync_data()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// The bytes that all processes have written to the device of `path`. `None` if its file system
/// names no block device, like tmpfs, overlayfs and btrfs.
pub(crate) fn device_written_bytes(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let file = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let statistics = fs::read_to_string(file).ok()?;
    let sectors = statistics.split_whitespace().nth(WRITTEN_SECTORS_FIELD)?;
    Some(sectors.parse::<u64>().ok()? * SECTOR_BYTES)
}
