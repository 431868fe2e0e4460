//! Holds the rows that a compaction would remove before they are uploaded.
//!
//! The uploader reads rows from the store, and a compaction does not wait for it. So rows that are
//! not uploaded yet are first copied to the tenant's *spool*, a temporary file that becomes the
//! start of its next increment. If they do not fit, the tenant needs a full backup.

use crate::continuous::ArchiveError;
use crate::continuous::file::{PartItem, PartWriter};
use holdfast_runtime::threads::CpuYielder;
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Revision, TenantId};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Disk space is reserved in these units, so that they also limit the open files.
pub(super) const UNIT_BYTES: u64 = 4 << 20;
/// The units that all tenants share: 1 GiB. A tenant has at most two files.
pub(super) const UNITS_MAX: usize = 256;
/// A file may take another unit while `4 × held < free`. For example, the first large file stops at
/// 52 of the 256 units, and the second at 41. So each leaves most of the free units to later ones.
const FREE_PER_HELD_UNIT: usize = 4;

/// Adds a unit to those of a file, if the threshold permits it.
pub(super) fn reserve(free: &Arc<Semaphore>, held: &mut Vec<OwnedSemaphorePermit>) -> bool {
    held.len() * FREE_PER_HELD_UNIT < free.available_permits()
        && free
            .clone()
            .try_acquire_owned()
            .map(|unit| held.push(unit))
            .is_ok()
}

/// The beginning of a tenant's next increment.
#[derive(Default)]
pub(super) struct Spool {
    /// The revision through which rows are in files, uploaded or not. `None` without a chain.
    pub(super) through: Option<i64>,
    /// The store has all rows after this revision.
    pub(super) dropped_through: i64,
    pub(super) writer: Option<PartWriter>,
    pub(super) units: Vec<OwnedSemaphorePermit>,
}

impl Spool {
    /// The revision after which the store has the remaining rows. `None` if some are lost.
    pub(super) fn continues_after(&self) -> Option<i64> {
        self.through
            .filter(|through| *through >= self.dropped_through)
    }

    /// Begins the increment after a revision, and returns the previous contents.
    pub(super) fn restart(&mut self, through: Option<i64>) -> Spool {
        let new = Spool {
            through,
            dropped_through: self.dropped_through,
            ..Spool::default()
        };
        std::mem::replace(self, new)
    }
}

/// Calls `each` for the rows in `(after, through]` while it returns `true`. Returns whether all
/// were accepted, and every revision had a row. A gap means that the history was compacted,
/// imported or replaced, which an increment cannot express.
pub(super) fn copy_rows(
    view: &StoreView,
    tenant: TenantId,
    (after, through): (i64, i64),
    mut each: impl FnMut(&PartItem) -> std::io::Result<bool>,
) -> Result<bool, ArchiveError> {
    let (mut last, mut is_contiguous, mut yielder) = (after, true, CpuYielder::default());
    if after >= through {
        return Ok(after == through);
    }
    for row in view.scan(tenant, Revision::first(after + 1), through) {
        let row = row?;
        is_contiguous &= row.revision.main <= last + 1;
        last = row.revision.main;
        if !each(&PartItem::of_row(row))? {
            return Ok(false);
        }
        yielder.tick();
    }
    Ok(is_contiguous && last == through)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_large_spools_leave_disk_space_for_other_tenants() {
        let free = Arc::new(Semaphore::new(UNITS_MAX));
        let mut files: [Vec<_>; 9] = Default::default();
        for held in &mut files {
            while reserve(&free, held) {}
        }
        assert!(files[0].len() > 50 && files[8].len() >= 8);
    }
}
