//! Finds the data that removed tenants have left in the store.

use crate::group_state::Tenants;
use holdfast_storage::backend::ReadError;
use holdfast_storage::{Change, TenantId};

/// Data in the store that belongs to no tenant any more.
pub struct PurgedData {
    /// The number that the tenant had.
    pub tenant: TenantId,
    /// How many snapshots were installed when the data was found. A further one invalidates
    /// `changes`.
    pub(crate) installs: u64,
    pub(crate) changes: Vec<Change>,
}

impl Tenants {
    /// The number of removed tenants that files of this member's store may still have data of.
    pub fn pending_erasures(&self) -> usize {
        self.purged.lock().ids.len() + self.store.pending_erasures()
    }

    /// Finds the data of a removed tenant whose backlog is applied, for
    /// [`crate::Machine::drop_purged`]. `None` if there are no more.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn find_purged(&self) -> Result<Option<PurgedData>, ReadError> {
        let (tenant, installs, memory) = {
            // The entry that has removed a tenant may also have queued commands of it.
            let _guard = self.applying.read();
            let purged = &mut *self.purged.lock();
            let idle = purged
                .memory
                .extract_if(.., |tenant| !tenant.lag.has_backlog());
            let memory: Vec<_> = idle.collect();
            let is_idle = |id: &TenantId| purged.memory.iter().all(|busy| busy.id != *id);
            (
                purged.ids.iter().copied().find(is_idle),
                purged.installs,
                memory,
            )
        };
        // Free the tenants outside the locks, because that takes long for a large index.
        drop(memory);
        let Some(tenant) = tenant else {
            return Ok(None);
        };
        // A repair that began before the removal may be adding records.
        let _repaired = self.repairing.lock();
        let keys = self.store.view().record_keys_of(tenant)?.into_iter();
        let mut changes: Vec<_> = keys.map(Change::DropMeta).collect();
        changes.push(Change::EraseTenant(tenant));
        Ok(Some(PurgedData {
            tenant,
            installs,
            changes,
        }))
    }
}
