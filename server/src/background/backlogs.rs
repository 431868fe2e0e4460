//! The threads that apply the backlogs of tenants.
//!
//! A long command, or the load of an index, would delay the entries of all tenants. So it is queued
//! in its tenant's *backlog*, together with that tenant's later commands, and runs here
//! (docs/internals/apply.md).

use holdfast_node::Node;
use holdfast_runtime::threads::lower_thread_priority;
use holdfast_state::ApplyError;
use std::time::{Duration, Instant};

/// Each thread may hold the rows of one large command in memory, so their number does not grow with
/// the cores.
pub(crate) const THREAD_NAMES: [&str; 4] = ["apply-0", "apply-1", "apply-2", "apply-3"];

const STORE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Applies queued commands and loads indexes until the backlogs are stopped.
///
/// # Errors
/// [`ApplyError`]; the process must stop.
pub(crate) fn run(node: &Node) -> Result<(), ApplyError> {
    lower_thread_priority();
    let (state, mut observer) = (&node.state, node.state.observer.clone());
    while state.backlogs.wait_for_work() {
        if node.store.must_pause_backlogs() {
            std::thread::sleep(STORE_POLL_INTERVAL);
            continue;
        }
        let (started_at, mut slow_index) = (Instant::now(), None);
        let tenant = state.backlogs.run_next(
            |_| true,
            || state.clock.now(),
            |position, applied| {
                slow_index = observer
                    .record_queued_command(applied, started_at.elapsed())
                    .then_some(position.index);
            },
        )?;
        let Some(tenant) = tenant else {
            continue;
        };
        if let Some(index) = slow_index {
            let took_ms = started_at.elapsed().as_millis() as u64;
            tracing::warn!(
                tenant = &*tenant.name(),
                index,
                took_ms,
                "applying a command took long"
            );
        }
        observer.notify_changes(&state.tenants);
        node.raft.group.retry_apply();
        if !tenant.lag.has_backlog() {
            // Wake the compaction thread. It may have skipped this tenant while its index was
            // loading, or its erasure while it had commands.
            node.store.compaction.request_for([tenant.id]);
        }
    }
    Ok(())
}
