//! Tracks the current incoming message stream of each member, so that a new one ends the old one.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// The incoming message streams, one per member.
#[derive(Default)]
pub(super) struct Streams {
    /// For each member, the signal that ends its current stream.
    newest: Mutex<HashMap<u64, Arc<Notify>>>,
}

impl Streams {
    /// Registers a new stream of a member. It replaces the previous one.
    pub(super) fn replace(&self, member: u64) -> Arc<Notify> {
        let end = Arc::new(Notify::new());
        let before = self.newest.lock().insert(member, end.clone());
        if let Some(before) = before {
            before.notify_one();
        }
        end
    }

    pub(super) fn remove(&self, member: u64, end: &Arc<Notify>) {
        let mut newest = self.newest.lock();
        if newest
            .get(&member)
            .is_some_and(|newest| Arc::ptr_eq(newest, end))
        {
            newest.remove(&member);
        }
    }
}
