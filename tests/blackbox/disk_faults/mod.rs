//! Tests of the real server on disks that fail, run full and lose power
//! (`tests/support/harness/src/fault_disk`).

mod audit;
#[cfg(feature = "all")]
mod backups;
mod failed_sync;
#[cfg(feature = "all")]
mod full_disk;
#[cfg(feature = "all")]
mod full_members;
#[cfg(feature = "all")]
mod heavy_writes;
#[cfg(feature = "all")]
mod interrupted_start;
#[cfg(feature = "all")]
mod library;
#[cfg(feature = "all")]
mod log_growth;
#[cfg(feature = "all")]
mod log_search;
#[cfg(feature = "all")]
mod other_disk;
#[cfg(feature = "all")]
pub(crate) mod reclaiming;
#[cfg(feature = "all")]
mod slow_receiver;
#[cfg(feature = "all")]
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
