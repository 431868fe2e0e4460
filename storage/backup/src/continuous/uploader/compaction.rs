//! Copies the rows that a compaction or an erasure is about to drop to the tenant's spool
//! (`spool.rs`).

use super::Uploader;
use super::spool::Spool;
use holdfast_storage::{Revision, TenantId};
use parking_lot::Mutex;
use std::sync::Arc;

impl Uploader {
    /// Must be called before the store drops rows of a compaction.
    pub fn before_drop(&self, tenant: TenantId, rows: &[Revision]) {
        if let Some(newest) = rows.iter().map(|row| row.main).max() {
            self.save_through(tenant, newest);
        }
    }

    /// Must be called before the store drops a removed tenant.
    pub fn before_erasure(&self, tenant: TenantId) {
        let revision = self.tenants.journal().trail(tenant).latest().revision;
        self.save_through(tenant, revision);
    }

    pub(super) fn spool(&self, tenant: TenantId) -> Arc<Mutex<Spool>> {
        self.spools.lock().entry(tenant).or_default().clone()
    }

    /// Deletes the files whose rows the journal has released.
    pub(super) fn release_spools(&self) {
        self.spools.lock().retain(|id, spool| {
            let Some(released) = self.tenants.journal().released_revision(*id) else {
                return Arc::strong_count(spool) > 1;
            };
            // A spool that is being written is released the next time.
            if let Some(mut spool) = spool.try_lock() {
                spool.release_saved(released);
            }
            true
        });
    }

    fn save_through(&self, tenant: TenantId, newest: i64) {
        let spool = self.spool(tenant);
        let mut spool = spool.lock();
        let released = self.tenants.journal().trail(tenant).released_revision;
        let source = (&self.tenants.store().view(), tenant);
        let room = (&self.spool_units, self.options.directory.as_path());
        spool.save(source, (released, newest), room);
    }
}
