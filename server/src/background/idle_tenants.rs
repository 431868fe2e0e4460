//! Unloads the indexes of idle tenants when all indexes together take too much memory.

use holdfast_config::Config;
use holdfast_node::Node;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// How often the indexes are measured.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// Indexes that are unloaded under one lock of the state machine, which delays the next entry by
/// some microseconds.
const UNLOAD_BATCH: usize = 64;

/// The memory of all indexes above which those of idle tenants are unloaded.
pub(crate) fn index_bytes_max(config: &Config) -> u64 {
    config.memory_budget_bytes / 4
}

/// Unloads indexes until the sender of `stop` is dropped. Runs on a dedicated thread.
pub(crate) fn unload_indexes(node: &Node, stop: &Receiver<()>) {
    let bytes_max = index_bytes_max(&node.config);
    loop {
        let idle = node
            .state
            .tenants
            .indexes_to_unload(bytes_max, node.state.clock.now());
        for batch in idle.chunks(UNLOAD_BATCH) {
            let unloaded: Vec<_> = node.raft.group.with_machine(|applier| {
                let machine = applier.machine();
                batch
                    .iter()
                    .map(|tenant| machine.unload_index(tenant))
                    .collect()
            });
            // Free the indexes outside of the lock, so that no entry waits for it.
            drop(unloaded);
        }
        if stop.recv_timeout(MEASURE_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}
