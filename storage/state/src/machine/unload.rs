//! Unloads indexes between entries, and loads those that an entry needs before it is applied.

use super::{ApplyError, Machine};
use crate::command::Command;
use crate::state::Tenant;
use bytes::Bytes;
use holdfast_storage::mvcc::Mvcc;
use std::sync::Arc;

impl Machine {
    /// Unloads a tenant's index, unless it is needed or too large. Returns it, to be dropped where
    /// that delays nobody.
    pub fn unload_index(&mut self, tenant: &Tenant) -> Option<Mvcc> {
        // Checked under the lock: whoever pins the index looks afterwards whether it is loaded.
        let mut index = tenant.mvcc.write();
        if tenant.is_index_needed() {
            return None;
        }
        self.has_unloaded = true;
        index.unload(tenant.size_bytes())
    }

    /// Loads the indexes that an entry needs. No lock is held meanwhile, so reads continue.
    pub(super) fn load_indexes(&self, entry: &Bytes) -> Result<(), ApplyError> {
        let tenants = self.indexes_to_load(entry);
        let loaded = tenants.iter().try_for_each(|tenant| tenant.load_index());
        loaded.map_err(|refusal| ApplyError::Unreadable(refusal.to_string()))
    }

    /// The tenants whose index an entry needs, and which is not loaded.
    pub(super) fn indexes_to_load(&self, entry: &Bytes) -> Vec<Arc<Tenant>> {
        let mut needed = Vec::new();
        if !self.has_unloaded {
            return needed;
        }
        let all = Command::tenants_of(entry).into_iter();
        let all = all.filter_map(|id| self.tenants.get(id));
        let mut unloaded: Vec<_> = all.filter(|tenant| !tenant.is_index_loaded()).collect();
        let mut rest = entry.clone();
        // If the entry is invalid, applying it reports the error.
        while !unloaded.is_empty()
            && let Ok(Some((id, _, command))) = Command::decode_next(&mut rest)
        {
            if let Ok(at) = unloaded.binary_search_by_key(&id, |tenant| tenant.id)
                && needs_index(&unloaded[at], &command)
            {
                needed.push(unloaded.remove(at));
            }
        }
        needed
    }
}

/// Whether a command needs the index, if no earlier command of its entry does.
fn needs_index(tenant: &Tenant, command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::Import(_) => true,
        Command::Compact { revision } => *revision > tenant.compacted(),
        Command::LeaseRevoke { id } => tenant.lease_key_count(*id) > 0,
        _ => false,
    }
}
