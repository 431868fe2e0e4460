//! Calls of Defragment that wait for the thread that writes to the store.

use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Sends the waiting calls whether all space was freed. The value is `None` until the
/// defragmentation ends.
pub type DefragmentResponder = watch::Sender<Option<bool>>;

/// The defragmentations that have not begun. All calls of a tenant share one.
#[derive(Default)]
pub struct Defragmentations(Mutex<BTreeMap<TenantId, DefragmentResponder>>);

impl Defragmentations {
    /// Requests a defragmentation, and waits until no segment contains the rows that the tenant has
    /// dropped so far. Returns `false` if some segments cannot be read, and `None` at shutdown. The
    /// work continues if the call is cancelled.
    pub async fn run(&self, tenant: TenantId) -> Option<bool> {
        let mut result = self.0.lock().entry(tenant).or_default().subscribe();
        *result.wait_for(Option::is_some).await.ok()?
    }

    /// Removes and returns the requests of the tenants for which `can_begin` is true.
    pub fn take(
        &self,
        can_begin: impl Fn(TenantId) -> bool,
    ) -> Vec<(TenantId, DefragmentResponder)> {
        let mut all = self.0.lock();
        let ready: Vec<_> = all.keys().copied().filter(|id| can_begin(*id)).collect();
        ready.iter().filter_map(|id| all.remove_entry(id)).collect()
    }
}
