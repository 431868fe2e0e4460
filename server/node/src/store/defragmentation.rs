//! Calls of Defragment that wait for the thread that writes to the store.

use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Sends the waiting calls whether all space was freed. The value is `None` until the
/// defragmentation ends.
pub type DefragmentResponder = watch::Sender<Option<bool>>;

/// The defragmentations of this member.
#[derive(Default)]
pub struct Defragmentations {
    /// Those that have not begun. All calls of a tenant share one.
    requested: Mutex<BTreeMap<TenantId, DefragmentResponder>>,
    /// The results of those that have begun.
    started: Mutex<BTreeMap<TenantId, watch::Receiver<Option<bool>>>>,
}

impl Defragmentations {
    /// Requests a defragmentation, and waits until no segment contains the rows that the tenant has
    /// dropped so far. Returns `false` if some segments cannot be read, and `None` at shutdown. The
    /// work continues if the call is cancelled.
    pub async fn run(&self, tenant: TenantId) -> Option<bool> {
        let mut result = self.requested.lock().entry(tenant).or_default().subscribe();
        *result.wait_for(Option::is_some).await.ok()?
    }

    /// Removes and returns the requests of the tenants that have no running defragmentation. Each
    /// counts as running until its responder has a result.
    pub fn take(&self) -> Vec<(TenantId, DefragmentResponder)> {
        let (mut requested, mut started) = (self.requested.lock(), self.started.lock());
        started.retain(|_, result| result.borrow().is_none());
        let ids = Vec::from_iter(
            requested
                .keys()
                .copied()
                .filter(|id| !started.contains_key(id)),
        );
        let ready = Vec::from_iter(ids.iter().filter_map(|id| requested.remove_entry(id)));
        started.extend(
            ready
                .iter()
                .map(|(id, responder)| (*id, responder.subscribe())),
        );
        ready
    }

    /// Whether a defragmentation has begun and not ended.
    pub fn is_running(&self) -> bool {
        let started = self.started.lock();
        started.values().any(|result| result.borrow().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_defragmentation_runs_until_its_result_even_if_its_call_is_cancelled() {
        let all = Defragmentations::default();
        let request_and_cancel = || assert_eq!(all.run(TenantId::DEFAULT).now_or_never(), None);
        request_and_cancel();
        assert!(!all.is_running());
        let (_, responder) = all.take().remove(0);
        assert!(all.is_running());
        // The tenant's next request waits for the running one.
        request_and_cancel();
        assert!(all.take().is_empty());
        responder.send_replace(Some(true));
        assert!(!all.is_running());
        assert_eq!(all.take().len(), 1);
    }
}
