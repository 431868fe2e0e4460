//! Coordinates requests to delete compacted rows, tasks that wait for it, and the thread that does
//! it.

use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::sync::watch;

/// State of the deletion of compacted rows.
#[derive(Default)]
pub struct Compaction {
    signal: Mutex<Signal>,
    asked: Condvar,
    removed: watch::Sender<HashMap<TenantId, i64>>,
}

#[derive(Default)]
struct Signal {
    requests: Option<Requests>,
    stopped: bool,
}

/// Where compacted rows may be.
#[derive(Default)]
pub struct Requests {
    /// In any tenant.
    pub is_for_all: bool,
    /// In these tenants.
    pub tenants: BTreeSet<TenantId>,
}

impl Compaction {
    /// Requests a deletion in all tenants. This visits each, so clients must not be able to cause
    /// it.
    pub fn requested(&self) {
        self.signal
            .lock()
            .requests
            .get_or_insert_default()
            .is_for_all = true;
        self.asked.notify_one();
    }

    /// Requests a deletion in these tenants. Every request also covers the data of removed tenants.
    pub fn requested_for(&self, tenants: impl IntoIterator<Item = TenantId>) {
        let mut signal = self.signal.lock();
        signal
            .requests
            .get_or_insert_default()
            .tenants
            .extend(tenants);
        self.asked.notify_one();
    }

    /// Stops the deleting thread.
    pub fn stop(&self) {
        self.signal.lock().stopped = true;
        self.asked.notify_one();
    }

    /// Waits until all rows compacted at `revision` are deleted from the tenant.
    pub async fn wait_until_removed(&self, tenant: &Tenant, revision: i64) {
        let id = tenant.id;
        self.requested_for([id]);
        let mut removed = self.removed.subscribe();
        // The sender is dropped only at shutdown, when waiting is pointless.
        let _ = removed
            .wait_for(|all| all.get(&id).is_some_and(|done| *done >= revision))
            .await;
    }

    /// Waits until a deletion is requested. Returns `false` at shutdown.
    pub fn next(&self) -> bool {
        let mut signal = self.signal.lock();
        while signal.requests.is_none() && !signal.stopped {
            self.asked.wait(&mut signal);
        }
        !signal.stopped
    }

    /// The requests since the last call, if there are any.
    pub fn take_requests(&self) -> Option<Requests> {
        self.signal.lock().requests.take()
    }

    /// Waits between two batches. Returns `false` at shutdown.
    pub fn pause(&self, interval: Duration) -> bool {
        let mut signal = self.signal.lock();
        // Requests do not end the pause: a loop of them would leave no time for writes.
        self.asked
            .wait_while_for(&mut signal, |signal| !signal.stopped, interval);
        !signal.stopped
    }

    /// Whether all compacted rows of the tenant are deleted.
    pub fn is_done(&self, tenant: &Tenant) -> bool {
        let mark = tenant.compacted();
        let removed = self.removed.borrow().get(&tenant.id).copied();
        // A received snapshot may have brought rows back.
        removed.is_some_and(|done| done >= mark) && tenant.index.not_replaced_since_prune()
    }

    /// Records that all rows compacted at `revision` are deleted from the tenant.
    pub fn removed(&self, tenant: TenantId, revision: i64) {
        self.removed.send_modify(|all| {
            all.insert(tenant, revision);
        });
    }
}
