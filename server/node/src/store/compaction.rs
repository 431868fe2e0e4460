//! Coordinates the deletion of compacted rows.
//!
//! Applying a compaction only records its revision. The thread `hf-compact` deletes the rows later,
//! in batches. Other threads request that work here, and calls such as a physical `Compact` wait
//! here for its end.

use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::sync::watch;

/// State of the deletion of compacted rows.
#[derive(Default)]
pub struct Compaction {
    signal: Mutex<ThreadSignal>,
    signal_changed: Condvar,
    /// For each tenant, the compacted revision up to which its rows are deleted.
    removed: watch::Sender<HashMap<TenantId, i64>>,
}

#[derive(Default)]
struct ThreadSignal {
    requests: Option<DeletionRequests>,
    stopped: bool,
}

/// The tenants that may have compacted rows to delete.
#[derive(Default)]
pub struct DeletionRequests {
    /// Whether all tenants must be visited.
    pub is_for_all: bool,
    /// The tenants that were requested individually.
    pub tenants: BTreeSet<TenantId>,
}

impl Compaction {
    /// Requests a deletion in all tenants. The thread then visits each tenant, so clients must not
    /// be able to cause this.
    pub fn request_all(&self) {
        self.signal
            .lock()
            .requests
            .get_or_insert_default()
            .is_for_all = true;
        self.signal_changed.notify_one();
    }

    /// Requests a deletion in these tenants. Every request also covers the data of removed tenants.
    pub fn request_for(&self, tenants: impl IntoIterator<Item = TenantId>) {
        let mut signal = self.signal.lock();
        signal
            .requests
            .get_or_insert_default()
            .tenants
            .extend(tenants);
        self.signal_changed.notify_one();
    }

    /// Stops the deleting thread.
    pub fn stop(&self) {
        self.signal.lock().stopped = true;
        self.signal_changed.notify_one();
    }

    /// Waits until all rows compacted at `revision` are deleted from the tenant.
    pub async fn wait_until_removed(&self, tenant: &Tenant, revision: i64) {
        let id = tenant.id;
        self.request_for([id]);
        let mut removed = self.removed.subscribe();
        // The sender is dropped only at shutdown, when waiting is pointless.
        let _ = removed
            .wait_for(|all| all.get(&id).is_some_and(|done| *done >= revision))
            .await;
    }

    /// Waits until a deletion is requested. Returns `false` at shutdown.
    pub fn wait_for_request(&self) -> bool {
        let mut signal = self.signal.lock();
        while signal.requests.is_none() && !signal.stopped {
            self.signal_changed.wait(&mut signal);
        }
        !signal.stopped
    }

    /// The requests since the last call, if there are any.
    pub fn take_requests(&self) -> Option<DeletionRequests> {
        self.signal.lock().requests.take()
    }

    /// Waits between two batches. Returns `false` at shutdown.
    pub fn pause(&self, interval: Duration) -> bool {
        let mut signal = self.signal.lock();
        // Requests do not end the pause: a loop of them would leave no time for writes.
        self.signal_changed
            .wait_while_for(&mut signal, |signal| !signal.stopped, interval);
        !signal.stopped
    }

    /// Whether all compacted rows of the tenant are deleted.
    pub fn is_done(&self, tenant: &Tenant) -> bool {
        let compact_revision = tenant.compacted();
        let removed = self.removed.borrow().get(&tenant.id).copied();
        // A received snapshot may have brought rows back.
        removed.is_some_and(|done| done >= compact_revision)
            && tenant.index.not_replaced_since_prune()
    }

    /// Records that all rows compacted at `revision` are deleted from the tenant.
    pub fn mark_removed(&self, tenant: TenantId, revision: i64) {
        self.removed.send_modify(|all| {
            all.insert(tenant, revision);
        });
    }
}
