//! Limits the connections that have shown no credentials yet.
//!
//! At the limit, a new connection evicts the oldest one of the source address that has the most.
//! If it were refused instead, idle connections could lock everybody out.

use holdfast_runtime::streams::SourceNetwork;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A limited number of slots for the connections of all workers. Clones share their state.
#[derive(Clone)]
pub struct Slots {
    max_slots: usize,
    table: Arc<Mutex<SlotTable>>,
}

#[derive(Default)]
struct SlotTable {
    next_id: u64,
    count: usize,
    /// The slots of each source by ID, and so the oldest first. The sender evicts the
    /// connection.
    by_source: HashMap<Option<SourceNetwork>, BTreeMap<u64, oneshot::Sender<()>>>,
    /// The sources by their number of slots, descending, and then by the ID of their oldest.
    /// So the first entry names the slot to evict.
    ranking: BTreeMap<(Reverse<usize>, u64), Option<SourceNetwork>>,
}

impl SlotTable {
    /// Adds a slot, or removes and returns it if `cancel` is `None`.
    fn set(
        &mut self,
        source: Option<SourceNetwork>,
        id: u64,
        cancel: Option<oneshot::Sender<()>>,
    ) -> Option<oneshot::Sender<()>> {
        let rank = |slots: &BTreeMap<u64, _>| Some((Reverse(slots.len()), *slots.keys().next()?));
        let slots = self.by_source.entry(source).or_default();
        if let Some(before) = rank(slots) {
            self.ranking.remove(&before);
        }
        self.count -= slots.len();
        let removed = match cancel {
            Some(cancel) => slots.insert(id, cancel),
            None => slots.remove(&id),
        };
        self.count += slots.len();
        match rank(slots) {
            Some(after) => drop(self.ranking.insert(after, source)),
            None => drop(self.by_source.remove(&source)),
        }
        removed
    }
}

impl Slots {
    /// Allows `max_slots` connections, at least one.
    pub fn new(max_slots: usize) -> Slots {
        Slots {
            max_slots: max_slots.max(1),
            table: Arc::default(),
        }
    }

    /// Takes a slot, and evicts another connection at the limit. The future resolves if the new
    /// connection is evicted in turn, and never after its slot was dropped.
    pub fn take(&self, peer: Option<SocketAddr>) -> (Slot, impl Future<Output = ()> + use<>) {
        let source = peer.map(|peer| SourceNetwork::of(peer.ip()));
        let (evict, evicted) = oneshot::channel();
        let mut table = self.table.lock();
        let id = table.next_id;
        table.next_id += 1;
        let oldest = match table.ranking.first_key_value() {
            Some((&(_, oldest), &busiest_source)) if table.count >= self.max_slots => {
                table.set(busiest_source, oldest, None)
            }
            _ => None,
        };
        table.set(source, id, Some(evict));
        drop(table);
        if let Some(oldest) = oldest {
            // The oldest connection may have ended in the meantime.
            let _ = oldest.send(());
        }
        let slot = Slot {
            table: self.table.clone(),
            source,
            id,
        };
        (slot, async {
            if evicted.await.is_err() {
                std::future::pending().await
            }
        })
    }
}

/// The slot of one connection, released on drop.
pub struct Slot {
    table: Arc<Mutex<SlotTable>>,
    source: Option<SourceNetwork>,
    id: u64,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.table.lock().set(self.source, self.id, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_flood_displaces_only_connections_of_its_own_source() {
        let slots = Slots::new(4);
        let take = |host| slots.take(Some(SocketAddr::from(([10, 0, 0, host], 1))));
        let (held, evictions): (Vec<_>, Vec<_>) = [1, 2, 2, 2, 2, 2].map(take).into_iter().unzip();
        drop(held);
        let evicted = Vec::from_iter(evictions.into_iter().map(|it| it.now_or_never().is_some()));
        assert_eq!(evicted, [false, true, true, false, false, false]);
        let remaining = slots.table.lock();
        assert!(
            remaining.count == 0 && remaining.by_source.is_empty() && remaining.ranking.is_empty()
        );
    }
}
