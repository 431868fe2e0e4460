//! Holds the rows that a compaction or an erasure removes before they are uploaded.
//!
//! The uploader reads rows from the store, and nothing waits for it. So each member first copies
//! the rows that the journal has not released to the tenant's *spool*, a list of temporary files.
//! If they do not fit, the tenant needs a full backup.

use crate::continuous::ArchiveError;
use crate::continuous::file::{Download, PartItem, PartWriter};
use holdfast_runtime::threads::CpuYielder;
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Revision, Row, TenantId};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A file is closed at this size, and takes one unit of the disk space.
const UNIT_BYTES: u64 = 4 << 20;
/// The units that all tenants share: 1 GiB.
pub(super) const UNITS_MAX: usize = 256;
/// A spool may take another unit while `4 × held < free`. For example, the first large one stops at
/// 52 of the 256 units, and the second at 41. So each leaves most of the free units to later ones.
const FREE_PER_HELD_UNIT: usize = 4;

/// Another unit for a spool that holds some, if the threshold permits it.
fn reserve(free: &Arc<Semaphore>, held: usize) -> Option<OwnedSemaphorePermit> {
    let unit = free.clone().try_acquire_owned().ok()?;
    (held * FREE_PER_HELD_UNIT <= free.available_permits()).then_some(unit)
}

/// A closed file.
struct Segment {
    rows: Download,
    last_revision: i64,
    _unit: OwnedSemaphorePermit,
}

/// The file to which rows are added.
struct OpenSegment {
    writer: PartWriter,
    last_revision: i64,
    unit: OwnedSemaphorePermit,
}

/// The saved rows of one tenant, in the order of their revisions.
#[derive(Default)]
pub(super) struct Spool {
    closed: VecDeque<Arc<Segment>>,
    open: Option<OpenSegment>,
    /// The files have all rows after this revision up to `through`, and the store has the rest.
    complete_after: i64,
    through: i64,
}

/// The contents of a spool at one moment.
pub(super) struct SavedRows {
    segments: Vec<Arc<Segment>>,
    pub(super) complete_after: i64,
    through: i64,
}

impl Spool {
    /// The present contents. The store's view must be taken under the same lock.
    pub(super) fn saved(&mut self) -> SavedRows {
        if self.close().is_err() {
            self.release(self.through);
        }
        SavedRows {
            segments: self.closed.iter().cloned().collect(),
            complete_after: self.complete_after,
            through: self.through,
        }
    }

    fn close(&mut self) -> std::io::Result<()> {
        if let Some(open) = self.open.take() {
            let bytes = open.writer.bytes;
            self.closed.push_back(Arc::new(Segment {
                rows: Download(Arc::new(open.writer.finish()?), 0..bytes),
                last_revision: open.last_revision,
                _unit: open.unit,
            }));
        }
        Ok(())
    }

    /// Saves a tenant's rows in `(released, newest]`, with units of disk space in a directory. If
    /// they do not fit, it gives up all rows.
    pub(super) fn save(
        &mut self,
        (view, tenant): (&StoreView, TenantId),
        (released, newest): (i64, i64),
        (units, directory): (&Arc<Semaphore>, &Path),
    ) {
        self.release(released.min(newest));
        let saved = scan_rows(view, tenant, (self.through, newest), |row| {
            Ok(self.add(row, units, directory)?)
        });
        self.through = self.through.max(newest);
        if !matches!(saved, Ok(true)) {
            tracing::debug!(%tenant, ?saved, "cannot save the rows that the backup lacks");
            self.release(self.through);
        }
    }

    /// Returns `false` if the row does not fit.
    fn add(&mut self, row: Row, units: &Arc<Semaphore>, directory: &Path) -> std::io::Result<bool> {
        let open = match &mut self.open {
            Some(open) => open,
            none => {
                let Some(unit) = reserve(units, self.closed.len()) else {
                    return Ok(false);
                };
                none.insert(OpenSegment {
                    writer: PartWriter::create(directory)?,
                    last_revision: 0,
                    unit,
                })
            }
        };
        open.last_revision = row.revision.main;
        open.writer.add(&PartItem::of_row(row))?;
        if open.writer.bytes >= UNIT_BYTES {
            self.close()?;
        }
        Ok(true)
    }

    /// Deletes the files with no rows after a revision.
    pub(super) fn release_saved(&mut self, revision: i64) {
        self.release(revision.min(self.through));
    }

    /// Gives up the rows up to a revision.
    fn release(&mut self, revision: i64) {
        self.closed.retain(|it| it.last_revision > revision);
        self.open.take_if(|it| it.last_revision <= revision);
        self.complete_after = self.complete_after.max(revision);
        self.through = self.through.max(revision);
    }
}

impl SavedRows {
    /// Calls `each` for a tenant's rows in `(after, through]`, from the files and then the store.
    pub(super) fn read(
        &self,
        (view, tenant): (&StoreView, TenantId),
        (after, through): (i64, i64),
        mut each: impl FnMut(Row) -> std::io::Result<()>,
    ) -> Result<(), ArchiveError> {
        for segment in &self.segments {
            segment.rows.items(|item| {
                let is_wanted = |row: &Row| (after + 1..=through).contains(&row.revision.main);
                item.into_row().filter(is_wanted).map_or(Ok(()), &mut each)
            })?;
        }
        scan_rows(view, tenant, (after.max(self.through), through), |row| {
            Ok(each(row).map(|()| true)?)
        })
        .map(drop)
    }
}

/// Calls `each` for the rows in `(after, through]` while it returns `true`. Returns whether it did
/// for all.
pub(super) fn scan_rows(
    view: &StoreView,
    tenant: TenantId,
    (after, through): (i64, i64),
    mut each: impl FnMut(Row) -> Result<bool, ArchiveError>,
) -> Result<bool, ArchiveError> {
    let mut yielder = CpuYielder::default();
    if after < through {
        for row in view.scan(tenant, Revision::first(after + 1), through) {
            if !each(row?)? {
                return Ok(false);
            }
            yielder.tick();
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_large_spools_leave_disk_space_for_other_tenants() {
        let free = Arc::new(Semaphore::new(UNITS_MAX));
        let mut files: [Vec<_>; 9] = Default::default();
        for held in &mut files {
            while let Some(unit) = reserve(&free, held.len()) {
                held.push(unit);
            }
        }
        assert!(files[0].len() > 50 && files[8].len() >= 8);
    }
}
