//! Tells the continuous backup when the state records of a tenant have changed.
//!
//! The backup uploads a tenant's users, leases and other records only after a change. Comparing a
//! log index saves it from reading the records of all tenants.

use crate::group_state::Tenants;
use crate::records::stored_tenant::tenant_of_backed_up_record;
use holdfast_storage::{Change, TenantId};

impl Tenants {
    /// No entry after this index has changed [`StoredTenant::records`].
    pub fn records_changed_at(&self, id: TenantId) -> u64 {
        let indexes = self.change_indexes.lock();
        let changed = indexes.records.get(&id).copied();
        changed.unwrap_or(0).max(indexes.installed)
    }

    /// The index of the last snapshot or repair that this process has begun to install, or 0. It
    /// rises with each.
    pub fn installed_at(&self) -> u64 {
        self.change_indexes.lock().installed
    }

    pub(crate) fn note_installation(&self, index: u64) {
        let installed = &mut self.change_indexes.lock().installed;
        *installed = index.max(*installed + 1);
    }

    /// Notes whose records the entry at `index` changes.
    pub(crate) fn note_changed_records(&self, changes: &[Change], index: u64) {
        for id in changes.iter().filter_map(tenant_of_backed_up_record) {
            self.change_indexes.lock().records.insert(id, index);
        }
    }

    /// Stages the changes of a queued command, which belong to no entry. A view of the current log
    /// position may lack them, so they count as changes of the next index.
    pub(crate) fn stage_between_entries(&self, id: TenantId, changes: Vec<Change>) {
        let changes_records = changes
            .iter()
            .any(|change| tenant_of_backed_up_record(change).is_some());
        let note = |index| {
            if changes_records {
                self.change_indexes.lock().records.insert(id, index);
            }
        };
        // While the changes are staged, their log position is unknown. `u64::MAX` makes every view
        // count as outdated until then.
        note(u64::MAX);
        self.store.stage_between_entries(changes);
        note(self.store.staged_position().index + 1);
    }
}
