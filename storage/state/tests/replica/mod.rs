//! Another member's machine, and the transfer of its state.

use holdfast_doubles::MemoryStore;
use holdfast_state::Machine;
use holdfast_storage::backend::{IncomingStore, Store, StoreOptions};
use holdfast_storage::lease::Millis;
use holdfast_storage::snapshot::SnapshotReader;
use std::sync::Arc;

const CLUSTER: u64 = 7;

pub(crate) fn store_options() -> StoreOptions {
    StoreOptions {
        cache_bytes: 4 << 10,
        reserve_bytes: Some(0),
        ..StoreOptions::default()
    }
}

/// A machine that has applied the same entries.
pub(crate) fn replica(machine: &Machine) -> Machine {
    let (store, _) = MemoryStore::default().open(store_options()).unwrap();
    store
        .install(received(&store, machine.tenants().store()))
        .unwrap();
    let options = machine.options().clone();
    let replica = Machine::restore(Arc::new(store), machine.position(), options, Millis(0));
    let replica = replica.unwrap();
    replica.backlogs().run_all(Millis(0)).unwrap();
    replica
}

/// The content of `from`, as the member of `to` receives it.
pub(crate) fn received(to: &Store, from: &Store) -> IncomingStore {
    let mut installer = to.incoming(Some(CLUSTER)).unwrap();
    let stream = SnapshotReader::new(from.view(), CLUSTER).unwrap();
    for piece in stream {
        installer.push(&piece.unwrap()).unwrap();
    }
    installer.finish().unwrap()
}
