//! Copies the rows that a compaction is about to drop to the tenant's spool (`spool.rs`).

use super::Uploader;
use super::spool::{Spool, UNIT_BYTES, copy_rows, reserve};
use crate::continuous::ArchiveError;
use crate::continuous::file::PartWriter;
use holdfast_state::Tenant;
use holdfast_storage::{Revision, TenantId};

impl Uploader {
    /// Must be called before the store drops rows of a compaction. If the next increment needs some
    /// of them, they are saved. If there is no room for them, the next backup is a full one.
    pub fn before_drop(&self, tenant: &Tenant, rows: &[Revision]) {
        let known = self
            .spools
            .lock()
            .get(&tenant.id)
            .and_then(std::sync::Weak::upgrade);
        let (Some(spool), Some(newest)) = (known, rows.iter().map(|row| row.main).max()) else {
            return;
        };
        let mut spool = spool.lock();
        if let Some(after) = spool.continues_after().filter(|after| *after < newest) {
            let saved = self.save(tenant.id, (after, newest), &mut spool);
            match saved.inspect_err(|error| self.record_failure(&tenant.name(), error)) {
                Ok(true) => spool.through = Some(newest),
                _ => drop(spool.restart(None)),
            }
        }
        spool.dropped_through = spool.dropped_through.max(newest);
    }

    /// Appends the rows in `revisions` to the spool. Returns `false` if they have a gap or do not
    /// fit.
    fn save(
        &self,
        tenant: TenantId,
        revisions: (i64, i64),
        spool: &mut Spool,
    ) -> Result<bool, ArchiveError> {
        let writer = match &mut spool.writer {
            Some(writer) => writer,
            none => none.insert(PartWriter::create(&self.options.directory)?),
        };
        copy_rows(&self.tenants.store().view(), tenant, revisions, |row| {
            writer.add(row)?;
            while writer.bytes > spool.units.len() as u64 * UNIT_BYTES {
                if !reserve(&self.spool_units, &mut spool.units) {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }
}
