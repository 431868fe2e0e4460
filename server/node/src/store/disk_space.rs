//! Behaviour of this member on a nearly full disk. Operations that free space, such as deletes,
//! compactions and log truncation, continue, while writes that add data are rejected.
//! [`DiskSpace::reserve`] defines the thresholds.

use holdfast_replica::DiskRoom;
use holdfast_storage::disk::{DiskSpace, Purpose, space_at};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// The disks of the raft log and of the store, which may be the same.
#[derive(Debug)]
pub struct Disks {
    log: PathBuf,
    store: PathBuf,
    is_low: AtomicBool,
    begun: Instant,
    /// Time of the last measurement, in milliseconds since `begun`.
    measured_at: AtomicU64,
}

/// Maximum age of a measurement during heavy writes.
const MEASURE_INTERVAL_MS: u64 = 50;

impl Disks {
    /// The disks of these two folders. They are not measured yet.
    pub fn new(log: &Path, store: &Path) -> Disks {
        Disks {
            log: log.to_owned(),
            store: store.to_owned(),
            is_low: AtomicBool::new(false),
            begun: Instant::now(),
            measured_at: AtomicU64::new(0),
        }
    }

    /// Calls [`Disks::measure`], unless the last measurement is recent.
    pub fn measure_if_due(&self, staged: u64) {
        let now = self.begun.elapsed().as_millis() as u64;
        let last = self.measured_at.load(Ordering::Relaxed);
        if now >= last + MEASURE_INTERVAL_MS
            && self
                .measured_at
                .compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            self.measure(staged);
        }
    }

    /// Whether writes that add keys or leases are rejected, to keep space for operations that free
    /// some.
    pub fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Free space on the store's disk.
    pub fn store_space(&self) -> io::Result<DiskSpace> {
        space_at(&self.store)
    }

    /// Free space on the raft log's disk.
    pub fn log_space(&self) -> io::Result<DiskSpace> {
        space_at(&self.log)
    }

    /// Measures the free space and updates [`Disks::is_low`]. `staged` bytes of rows are not
    /// written to the store yet.
    fn measure(&self, staged: u64) {
        let has_room = |space: io::Result<DiskSpace>| {
            space.map_or(true, |space| space.has_room(Purpose::Growth, staged))
        };
        let is_low = !has_room(self.log_space()) || !has_room(self.store_space());
        if self.is_low.swap(is_low, Ordering::Relaxed) == is_low {
            return;
        }
        if is_low {
            tracing::warn!(
                log = %self.log.display(), store = %self.store.display(),
                "a disk is nearly full: rejecting puts and new leases until there is room; deletes and compactions are still accepted"
            );
        } else {
            tracing::info!("the disks have room again: accepting puts and new leases");
        }
    }
}

impl DiskRoom for Disks {
    fn is_low(&self) -> bool {
        Disks::is_low(self)
    }

    fn log_space(&self) -> io::Result<DiskSpace> {
        Disks::log_space(self)
    }
}
