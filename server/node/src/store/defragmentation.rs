//! Calls of Defragment that wait for the thread that writes to the store.

use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Tells the callers whether all space was freed. `None` until then.
pub type Callers = watch::Sender<Option<bool>>;

/// The defragmentations that have not begun. All calls of a tenant share one.
#[derive(Default)]
pub struct Defragmentations(Mutex<BTreeMap<TenantId, Callers>>);

impl Defragmentations {
    /// Waits until no segment has the rows that the tenant has dropped so far. Returns `false` if
    /// some cannot be read, and `None` at shutdown. The work continues if the caller leaves.
    pub async fn run(&self, tenant: TenantId) -> Option<bool> {
        let mut result = self.0.lock().entry(tenant).or_default().subscribe();
        *result.wait_for(Option::is_some).await.ok()?
    }

    /// Takes those of the tenants that can begin one.
    pub fn take(&self, can_begin: impl Fn(TenantId) -> bool) -> Vec<(TenantId, Callers)> {
        let mut all = self.0.lock();
        let ready: Vec<_> = all.keys().copied().filter(|id| can_begin(*id)).collect();
        ready.iter().filter_map(|id| all.remove_entry(id)).collect()
    }
}
