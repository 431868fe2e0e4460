//! Writes the files of a tenant's chain to the local disk, from where they are uploaded.

use super::{Uploader, now_ms};
use crate::{ArchiveError, Part};
use holdfast_backup::encryption::fingerprint;
use holdfast_backup::{ChainPart, ExportError, SpareFile};
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Revision, TenantId};
use holdfast_tenant::Tenant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Files of one tenant that may wait for their upload. Each compaction can add one.
const FILES_OF_TENANT_MAX: usize = 16;
/// No compaction adds one while all files together have this size. Each counts as at least
/// [`FILE_BYTES_MIN`], which limits their number.
const SPOOLED_BYTES_MAX: u64 = 1 << 30;
const FILE_BYTES_MIN: u64 = 4 << 20;

/// A file that waits for its upload.
pub(super) struct Spooled {
    pub(super) file: File,
    pub(super) part: Part,
    all_bytes: Arc<AtomicU64>,
}

impl Drop for Spooled {
    fn drop(&mut self) {
        self.all_bytes
            .fetch_sub(self.part.bytes.max(FILE_BYTES_MIN), Relaxed);
    }
}

/// Which rows of a tenant are in files, and which the store still has.
pub(super) struct Spool {
    /// The revision through which rows are in files, uploaded or not. `None` without a chain.
    pub(super) covered: Option<i64>,
    /// The store has all rows after this revision.
    pub(super) dropped_through: i64,
    /// The time of the newest file. It orders those of one revision, so it never goes back.
    pub(super) time_ms: u64,
    /// The increments up to `covered` that are not uploaded yet.
    pub(super) waiting: VecDeque<Arc<Spooled>>,
}

impl Spool {
    /// The revision after which the next increment begins. `None` if it would lack rows.
    fn next_increment(&self) -> Option<i64> {
        self.covered
            .filter(|covered| *covered >= self.dropped_through)
    }

    fn next_time_ms(&mut self) -> u64 {
        self.time_ms = now_ms().max(self.time_ms + 1);
        self.time_ms
    }

    /// Gives up the chain.
    pub(super) fn reset(&mut self) {
        self.covered = None;
        self.waiting.clear();
    }

    /// Removes the files whose rows are all in the store, so that they need no space meanwhile.
    pub(super) fn release(&mut self) {
        while let Some(last) = self
            .waiting
            .pop_back_if(|last| last.part.from >= self.dropped_through)
        {
            self.covered = Some(last.part.from);
        }
    }
}

impl Uploader {
    /// Must be called before the store drops rows of a compaction. If the next increment needs some
    /// of them, it is written now. If too many files wait already, the next backup is a full one.
    pub fn before_drop(&self, tenant: &Tenant, rows: &[Revision]) {
        let known = self.spools.lock().get(&tenant.id).cloned();
        let (Some(spool), Some(newest)) = (known, rows.iter().map(|row| row.main).max()) else {
            return;
        };
        let mut spool = spool.lock();
        if spool.next_increment().is_some_and(|after| after < newest)
            && spool.waiting.len() < FILES_OF_TENANT_MAX
            && self.spooled_bytes.load(Relaxed) < SPOOLED_BYTES_MAX
            && let Err(error) = self.spool_increment(tenant, &mut spool)
        {
            self.failed(&tenant.name(), &error);
        }
        spool.dropped_through = spool.dropped_through.max(newest);
    }

    /// Adds an increment to the waiting files. Returns `false` if it would lack rows.
    pub(super) fn spool_increment(
        &self,
        tenant: &Tenant,
        spool: &mut Spool,
    ) -> Result<bool, ArchiveError> {
        // An import begins at revision 1, and its rows before the compaction are no history.
        let may_be_imported = tenant.is_importing() || tenant.compacted() > 1;
        let Some(after) = spool
            .next_increment()
            .filter(|after| *after > 1 || !may_be_imported)
        else {
            return Ok(false);
        };
        let view = (self.tenants.store().view(), spool.next_time_ms());
        let spooled = self.write(&view, tenant.id, Some(after), after)?;
        spool.covered = Some(spooled.part.revision);
        spool.waiting.push_back(Arc::new(spooled));
        Ok(true)
    }

    /// Writes a full backup, with the marks after revision `marked`. Later increments follow it.
    pub(super) fn spool_full(
        &self,
        tenant: &Tenant,
        spool: &Mutex<Spool>,
        marked: i64,
    ) -> Result<Spooled, ArchiveError> {
        let view = {
            let mut spool = spool.lock();
            let view = self.tenants.store().view();
            spool.reset();
            spool.covered = Some(
                holdfast_tenant::stored_revision(&view, tenant.id).map_err(ExportError::from)?,
            );
            (view, spool.next_time_ms())
        };
        self.write(&view, tenant.id, None, marked)
    }

    fn write(
        &self,
        (view, time_ms): &(StoreView, u64),
        tenant: TenantId,
        after: Option<i64>,
        marked: i64,
    ) -> Result<Spooled, ArchiveError> {
        let marks = self.marks.after(tenant, marked);
        let mut out = SpareFile::create(&self.options.directory, 0)?;
        let part = ChainPart {
            after,
            marks: &marks,
        };
        let (revision, compacted) =
            holdfast_backup::write_part(view, tenant, self.options.cluster_id, part, &mut out)?;
        let file = out.into_file();
        holdfast_backup::append_hash(&file)?;
        let part = Part {
            time_ms: *time_ms,
            from: after.unwrap_or(compacted),
            revision,
            fingerprint: self.fingerprint(view, tenant, revision)?,
            is_full: after.is_none(),
            bytes: file.metadata()?.len(),
        };
        let all_bytes = self.spooled_bytes.clone();
        all_bytes.fetch_add(part.bytes.max(FILE_BYTES_MIN), Relaxed);
        Ok(Spooled {
            file,
            part,
            all_bytes,
        })
    }

    /// Identifies the history by the last row of a revision. A cluster that was founded again, or
    /// forced anew, has the same id and revisions, but must not continue the chain.
    pub(super) fn fingerprint(
        &self,
        view: &StoreView,
        tenant: TenantId,
        revision: i64,
    ) -> Result<u64, ExportError> {
        let key = self.archive.key.as_ref();
        let last = view
            .scan(tenant, Revision::first(revision), revision)
            .last();
        Ok(match last.transpose()? {
            Some(row) => {
                let numbers = [
                    row.create_revision,
                    row.version,
                    row.lease,
                    row.key.len() as i64,
                ];
                fingerprint(
                    key,
                    &[
                        numbers.map(i64::to_be_bytes).as_flattened(),
                        &row.key,
                        &row.value,
                    ],
                )
            }
            None => fingerprint(key, &[]),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_grow_after_a_leader_whose_clock_was_ahead() {
        let ahead = now_ms() + 60_000;
        let mut spool = Spool {
            covered: None,
            dropped_through: 0,
            time_ms: ahead,
            waiting: VecDeque::new(),
        };
        assert_eq!(
            [(); 2].map(|()| spool.next_time_ms()),
            [ahead + 1, ahead + 2]
        );
    }
}
