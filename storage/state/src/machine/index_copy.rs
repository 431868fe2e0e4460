//! Entries that take long are applied to a copy of the index, which shares all unchanged nodes with
//! the one in use. Readers continue with that one and never see half of an entry. At the end the
//! copy replaces it.

use super::{ApplyError, Machine, Outcome};
use crate::command::Command;
use crate::index::Index;
use crate::state::Tenant;
use crate::watch::Message;
use bytes::Bytes;
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::{LogPosition, TenantId};
use parking_lot::MutexGuard;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A tenant's index with the changes of the current entry.
pub(super) struct IndexCopy {
    pub(super) mvcc: Mvcc,
    /// Whether the tenant had watch streams when the entry was begun.
    pub(super) is_watched: bool,
}

impl Machine {
    /// Like [`Machine::apply`], for an entry that takes long. Readers, keep-alives and all others
    /// who need the state continue meanwhile, and see the earlier state. This costs more, because
    /// the changed parts of the index are copied.
    ///
    /// Only the attachments of keys to leases change one by one.
    ///
    /// # Errors
    /// See [`Machine::apply`].
    pub fn apply_to_copy(
        &mut self,
        position: LogPosition,
        entry: Bytes,
        now: Millis,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), ApplyError> {
        self.load_indexes(&entry)?;
        let tenants = self.tenants.clone();
        let all: Vec<Arc<Tenant>> = Command::tenants_of(&entry)
            .into_iter()
            .filter_map(|id| tenants.get(id))
            .collect();
        let _unpruned: Vec<MutexGuard<'_, ()>> =
            all.iter().map(|tenant| tenant.pruning.lock()).collect();
        self.copies = all
            .iter()
            .filter_map(|tenant| Some((tenant.id, index_copy(tenant)?)))
            .collect();
        let touched = self.commands(position, entry, now, outcomes);
        let mut changed = std::mem::take(&mut self.copies);
        let touched = touched?;
        let changes = self.take_changes(&touched);
        let applying = tenants.applying.write();
        tenants.store.stage(position, changes);
        for tenant in &touched {
            if let Some(copy) = changed.get_mut(&tenant.id) {
                self.replace_index(tenant, copy);
            }
        }
        if let Some(ids) = self.to_verify.take() {
            self.tenants.begin_verification(ids, self.position.index);
        }
        let deferred = self.announce(&tenants, &touched);
        drop(applying);
        if let Some(deferred) = deferred {
            deferred.deliver();
        }
        // Dropped last, because freeing the rest of the old indexes takes time.
        drop(changed);
        Ok(())
    }

    /// Replaces a tenant's index, and leaves the old one in `copy`.
    fn replace_index(&mut self, tenant: &Tenant, copy: &mut IndexCopy) {
        let mut index = tenant.mvcc.write();
        // Indexes are unloaded only between entries.
        let Index::Loaded(mvcc) = &mut *index else {
            return;
        };
        let has_changed = mvcc.revision() != copy.mvcc.revision();
        std::mem::swap(mvcc, &mut copy.mvcc);
        // Counted while the index is locked, as when a transaction is applied in place.
        let is_watched = tenant.watch_streams.load(Ordering::SeqCst) > 0;
        if has_changed && is_watched && !copy.is_watched {
            // No events were collected for watches that were created meanwhile. The store has them.
            self.flush_transactions();
            self.messages.push(Message::Installed {
                tenant: tenant.id,
                revision: mvcc.revision(),
            });
        }
    }
}

/// `None` if the index is not loaded. The entry then does not need it.
fn index_copy(tenant: &Arc<Tenant>) -> Option<IndexCopy> {
    let index = tenant.mvcc.read();
    Some(IndexCopy {
        mvcc: index.loaded()?.fork(),
        is_watched: tenant.watch_streams.load(Ordering::SeqCst) > 0,
    })
}

/// By tenant.
pub(super) type IndexCopies = HashMap<TenantId, IndexCopy>;
