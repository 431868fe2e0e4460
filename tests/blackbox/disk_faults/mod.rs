//! Tests of the real server on disks that fail, run full and lose power (`tests/support/harness/src/fault_disk`).

mod audit;
mod backups;
mod failed_sync;
mod full_disk;
mod full_members;
mod heavy_writes;
mod interrupted_start;
mod library;
mod log_growth;
mod log_search;
mod other_disk;
mod random;
pub(crate) mod reclaiming;
mod slow_receiver;
mod small_disks;
mod thin_volume;

use holdfast_harness::fault_disk::FaultDisk;
use std::{fs, os::unix::fs::MetadataExt};

/// Disk space used by the Raft log, including spare segments.
fn log_bytes(disk: &FaultDisk) -> u64 {
    let entries = fs::read_dir(disk.data().join("log")).unwrap().flatten();
    // A file may be deleted while the sizes are summed.
    let sizes = entries.filter_map(|entry| entry.metadata().ok());
    sizes.map(|found| found.blocks() * 512).sum()
}
