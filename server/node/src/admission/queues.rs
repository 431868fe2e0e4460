//! One first-in, first-out queue for each account.

use holdfast_shares::Account;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::OwnedMutexGuard;

/// The first place in a queue, until this is dropped.
pub(crate) type Turn = OwnedMutexGuard<()>;

/// Queues by account. If only the first of each queue waits for something that the accounts share,
/// they take turns there, however long their queues are.
#[derive(Default)]
pub(crate) struct Queues(Mutex<HashMap<u64, Weak<tokio::sync::Mutex<()>>>>);

impl Queues {
    /// Waits for the first place in an account's queue.
    pub(crate) async fn turn(&self, account: &Account) -> Turn {
        self.queue(account.flow().user).lock_owned().await
    }

    fn queue(&self, id: u64) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.0.lock();
        all.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Only before the map grows, so that many accounts take no quadratic time.
            if all.len() == all.capacity() {
                all.retain(|_, queue| queue.strong_count() > 0);
                let in_use = all.len();
                all.reserve(in_use);
            }
            let queue = Arc::default();
            all.insert(id, Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_queues_are_removed_and_others_stay() {
        let queues = Queues::default();
        let _turn = queues.queue(0).try_lock_owned().unwrap();
        (1..10_000).for_each(|id| drop(queues.queue(id)));
        assert!(queues.0.lock().len() < 16);
        assert!(queues.queue(0).try_lock().is_err());
    }
}
