//! Decides when the store's threads get only idle CPU time (docs/accounts.md, "Demotion").

use holdfast_node::{Node, STAGED_BYTES_MAX};
use holdfast_threads::{Demote, DemotionWatchdog};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The threads of the storage library and of the allocator. Most of their work is for busy accounts.
const LIBRARY_THREADS: &[&str] = &["fjall:worker", "jemalloc_bg_thd"];

/// With more staged rows, the store's threads keep their priority: all writes stop if they fall
/// behind.
const DEMOTED_STAGED_BYTES_MAX: usize = STAGED_BYTES_MAX / 6;

/// Starts the watchdog, if there is a latency target.
pub(crate) fn start(node: &Arc<Node>) -> io::Result<Option<DemotionWatchdog>> {
    let has_target = node.accounts.ledger.has_latency_target();
    let node = node.clone();
    let start = || DemotionWatchdog::start(LIBRARY_THREADS, move || decide(&node));
    has_target.then(start).transpose()
}

fn decide(node: &Node) -> Demote {
    if store_may_be_demoted(node) {
        Demote::AlsoNamed
    } else if node.accounts.ledger.is_contended() {
        Demote::OnRequest
    } else {
        Demote::Nothing
    }
}

/// Whether modest accounts compete with busy ones, and the store's work is not urgent.
pub(crate) fn store_may_be_demoted(node: &Node) -> bool {
    node.accounts.ledger.is_contended()
        && node.tenants.store().staged_bytes() <= DEMOTED_STAGED_BYTES_MAX
        && !node.store_condition.is_full.load(Relaxed)
        && !node.disks.is_low()
}
