//! One first-in, first-out queue for each account.

use holdfast_runtime::shares::Account;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::OwnedMutexGuard;

/// Held by the call at the head of a queue. Dropping it lets the next call proceed.
pub(crate) type QueueHead = OwnedMutexGuard<()>;

/// Queues by account. A call passes its account's queue before it waits for a shared resource. So
/// each account has only one waiter there, and an account with 1,000 calls delays another by one
/// call.
#[derive(Default)]
pub(crate) struct AccountQueues(Mutex<HashMap<u64, Weak<tokio::sync::Mutex<()>>>>);

impl AccountQueues {
    /// Waits until this call is at the head of its account's queue.
    pub(crate) async fn wait_for_turn(&self, account: &Account) -> QueueHead {
        self.queue(account.flow().user).lock_owned().await
    }

    fn queue(&self, id: u64) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.0.lock();
        queues.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Remove unused queues only when the map would grow. A scan for each new account would
            // take quadratic time.
            if queues.len() == queues.capacity() {
                queues.retain(|_, queue| queue.strong_count() > 0);
                let in_use = queues.len();
                queues.reserve(in_use);
            }
            let queue = Arc::default();
            queues.insert(id, Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_queues_are_removed_and_others_stay() {
        let queues = AccountQueues::default();
        let _turn = queues.queue(0).try_lock_owned().unwrap();
        (1..10_000).for_each(|id| drop(queues.queue(id)));
        assert!(queues.0.lock().len() < 16);
        assert!(queues.queue(0).try_lock().is_err());
    }
}
