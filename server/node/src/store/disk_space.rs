//! Behaviour of this member on a nearly full disk. Operations that free space, such as deletes,
//! compactions and log truncation, continue, while writes that add data are rejected.
//! [`DiskSpace::reserve`] defines the thresholds.
//!
//! Before the reserve is reached, the largest tenants are refused, so that one tenant cannot fill
//! the disk for all. This is a dynamic threshold (Choudhury and Hahne): a tenant may grow while
//! `size < 32 × spare`, where `spare` is the free space beyond the reserve. With 100 MiB spare,
//! only tenants below 3,200 MiB may grow.

use holdfast_replica::DiskRoom;
use holdfast_storage::backend::Store;
use holdfast_storage::disk::{DiskSpace, Purpose, space_at};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// The disks of the raft log and of the store, which may be the same.
#[derive(Debug)]
pub struct Disks {
    pub(crate) log: PathBuf,
    pub(crate) store: PathBuf,
    tenant_bytes_max: AtomicU64,
    staged_bytes_max: AtomicU64,
    started_at: Instant,
    /// Time of the last measurement, in milliseconds since `started_at`.
    measured_at: AtomicU64,
}

/// Maximum age of a measurement during heavy writes.
const MEASURE_INTERVAL_MS: u64 = 50;

/// The factor of the dynamic threshold. With 16, a disk of 1.5 GiB would refuse its only tenant
/// before the log frees its spare segments.
const TENANT_BYTES_PER_SPARE: u64 = 32;

/// The lowest limit for staged bytes. They fit into the *ballast*, disk space that the store holds
/// back for a full disk, together with one step of reclaiming.
const STAGED_BYTES_MIN: u64 = 4 << 20;
/// Each staged byte needs this many free bytes beyond the reserve for growth.
const SPARE_PER_STAGED_BYTE: u64 = 16;

/// The size of the staged rows from which writes wait for the store.
///
/// A compaction frees space only after all earlier rows are written. If another program fills the
/// disk first, those rows must fit into the ballast, or the disk stays full. So the limit falls
/// with the spare space: it is 96 MiB at 1.5 GiB, and 4 MiB below 64 MiB.
fn staged_limit(store: DiskSpace) -> u64 {
    let spare = store.free.saturating_sub(store.reserve(Purpose::Growth));
    (spare / SPARE_PER_STAGED_BYTE).max(STAGED_BYTES_MIN)
}

/// The logical size from which a tenant may not grow. The store's files have `live` bytes of all
/// tenants, and `staged` bytes are not written yet.
fn threshold(log: DiskSpace, store: DiskSpace, live: u64, staged: u64) -> u64 {
    // The log does not grow with a tenant's size, so a small disk for it limits no size.
    if !log.has_room(Purpose::Growth, staged) {
        return 0;
    }
    let spare = store
        .free
        .saturating_sub(store.reserve(Purpose::Growth) + staged);
    let threshold = spare.saturating_mul(TENANT_BYTES_PER_SPARE);
    // Files are compressed: whatever its logical size, no tenant takes more than the whole store.
    // Scaling by the compression ratio instead would let one tenant raise the threshold for all.
    if live + staged < threshold {
        u64::MAX
    } else {
        threshold
    }
}

impl Disks {
    /// The disks of these two folders. They are not measured yet.
    pub fn new(log: &Path, store: &Path) -> Disks {
        Disks {
            log: log.to_owned(),
            store: store.to_owned(),
            tenant_bytes_max: AtomicU64::new(u64::MAX),
            staged_bytes_max: AtomicU64::new(u64::MAX),
            started_at: Instant::now(),
            measured_at: AtomicU64::new(0),
        }
    }

    /// Calls [`Disks::measure`], unless the last measurement is recent.
    pub fn measure_if_due(&self, store: &Store) {
        let now = self.started_at.elapsed().as_millis() as u64;
        let last = self.measured_at.load(Ordering::Relaxed);
        if now >= last + MEASURE_INTERVAL_MS
            && self
                .measured_at
                .compare_exchange(last, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            self.measure(store);
        }
    }

    /// Whether writes that add keys or leases are rejected, to keep space for operations that free
    /// some.
    pub fn is_low(&self) -> bool {
        self.tenant_bytes_max() == 0
    }

    /// The logical size from which a tenant may not grow on these disks: 0 if none may, `u64::MAX`
    /// if all may.
    pub(super) fn tenant_bytes_max(&self) -> u64 {
        self.tenant_bytes_max.load(Ordering::Relaxed)
    }

    /// The result of [`staged_limit`] at the last measurement.
    pub(super) fn staged_bytes_max(&self) -> usize {
        self.staged_bytes_max.load(Ordering::Relaxed) as usize
    }

    /// Free space on the store's disk.
    pub fn store_space(&self) -> io::Result<DiskSpace> {
        space_at(&self.store)
    }

    /// Free space on the raft log's disk.
    pub fn log_space(&self) -> io::Result<DiskSpace> {
        space_at(&self.log)
    }

    /// Measures the free space and updates [`Disks::tenant_bytes_max`].
    fn measure(&self, store: &Store) {
        let store_space = self.store_space().unwrap_or(DiskSpace::UNLIMITED);
        self.staged_bytes_max
            .store(staged_limit(store_space), Ordering::Relaxed);
        let bytes_max = threshold(
            self.log_space().unwrap_or(DiskSpace::UNLIMITED),
            store_space,
            store.space().live_bytes,
            store.staged_bytes() as u64,
        );
        let is_low = bytes_max == 0;
        let was_low = self.tenant_bytes_max.swap(bytes_max, Ordering::Relaxed) == 0;
        if was_low == is_low {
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
        // The log must return its space as soon as any tenant may be refused.
        self.tenant_bytes_max() < u64::MAX
    }

    fn log_space(&self) -> io::Result<DiskSpace> {
        Disks::log_space(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const TOTAL: u64 = 1536 * MIB;

    fn disk(free: u64) -> DiskSpace {
        DiskSpace { total: TOTAL, free }
    }

    /// Grows a tenant beside `others` until it is refused, and returns its bytes on the disk.
    fn fill(others: u64, compression: u64) -> u64 {
        let is_refused = |own: &u64| {
            let space = disk(TOTAL - others - own);
            own * compression >= threshold(space, space, others + own, 0)
        };
        (0..TOTAL).step_by(MIB as usize).find(is_refused).unwrap()
    }

    #[test]
    fn one_tenant_fills_most_of_a_disk_however_well_its_data_compresses() {
        assert!(fill(0, 1) > TOTAL / 10 * 8);
        assert_eq!(fill(0, 100), fill(0, 1));
    }

    #[test]
    fn a_refused_tenant_leaves_room_for_smaller_ones() {
        let first = fill(0, 1);
        let second = fill(first, 1);
        assert!(second > 32 * MIB);
        assert!(fill(first + second, 1) > 0);
    }

    #[test]
    fn no_tenant_grows_into_the_reserve_of_either_disk() {
        let (large, small) = (DiskSpace::UNLIMITED, disk(200 * MIB));
        assert_eq!(threshold(large, small, 0, 9 * MIB), 0);
        assert_eq!(threshold(small, large, 0, 9 * MIB), 0);
        assert_eq!(threshold(small, large, 1 << 40, 0), u64::MAX);
    }
}
