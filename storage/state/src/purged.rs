//! Finds the data that removed tenants have left in the store.

use crate::records::{OF_TENANT, ROLLBACK, record_key};
use crate::state::Tenant;
use crate::tenants::Tenants;
use holdfast_storage::backend::ReadError;
use holdfast_storage::{Change, Revision, TenantId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Tenants that were removed, but whose data is still in the store.
#[derive(Default)]
pub(crate) struct PurgedTenants {
    /// The first revision that may still be there.
    pub(crate) next: BTreeMap<TenantId, Revision>,
    /// Their contents in memory, to be freed by [`Tenants::find_purged`].
    pub(crate) memory: Vec<Arc<Tenant>>,
    /// How often the store was replaced by a received one.
    pub(crate) installs: u64,
}

impl PurgedTenants {
    pub(crate) fn add(&mut self, tenant: TenantId) {
        self.next.insert(tenant, Revision::first(0));
    }

    /// The store was replaced, and these tenants have data in the new one.
    pub(crate) fn replace(&mut self, tenants: Vec<TenantId>) {
        self.next.clear();
        self.installs += 1;
        tenants.into_iter().for_each(|tenant| self.add(tenant));
    }
}

/// [`Tenants::find_purged`] stops when it has read this much, because compactions wait for it.
const PURGE_BATCH_BYTES: usize = 4 << 20;

/// Data in the store that belongs to no tenant any more.
pub struct PurgedData {
    pub(crate) tenant: TenantId,
    pub(crate) next: Revision,
    pub(crate) installs: u64,
    pub(crate) changes: Vec<Change>,
}

impl Tenants {
    /// Finds at most `max` rows, or all state records, of a removed tenant, for
    /// [`crate::Machine::drop_purged`]. `None` if there are no more.
    ///
    /// # Errors
    /// [`ReadError`] if the store cannot be read.
    pub fn find_purged(&self, max: usize) -> Result<Option<PurgedData>, ReadError> {
        let memory = std::mem::take(&mut self.purged.lock().memory);
        drop(memory);
        let (tenant, from, installs) = {
            let purged = self.purged.lock();
            let Some((tenant, from)) = purged.next.first_key_value() else {
                return Ok(None);
            };
            (*tenant, *from, purged.installs)
        };
        let view = self.store.view();
        let mut changes = Vec::new();
        // Continues behind what was removed before, which may still slow down a scan.
        let mut next = from;
        let mut bytes = 0;
        for row in view.scan(tenant, from, i64::MAX).take(max) {
            let row = row?;
            let revision = row.revision;
            changes.push(Change::DropRow(tenant, revision));
            next = Revision {
                main: revision.main,
                sub: revision.sub.saturating_add(1),
            };
            bytes += row.key.len() + row.value.len();
            if bytes >= PURGE_BATCH_BYTES {
                break;
            }
        }
        if changes.is_empty() {
            for kind in OF_TENANT.into_iter().chain([ROLLBACK]) {
                let records = view.meta(&record_key(kind, tenant, &[]))?.into_iter();
                changes.extend(records.map(|(key, _)| Change::DropMeta(key)));
            }
        }
        Ok(Some(PurgedData {
            tenant,
            next,
            installs,
            changes,
        }))
    }
}
