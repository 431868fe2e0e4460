//! The threads that apply the backlogs of tenants.

use holdfast_node::Node;
use holdfast_state::ApplyError;
use holdfast_threads::lower_thread_priority;
use std::time::{Duration, Instant};

/// Each may hold the rows of one large command, so their number does not grow with the cores.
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
        if node.store.is_behind_backlogs() {
            std::thread::sleep(STORE_POLL_INTERVAL);
            continue;
        }
        let (begun, mut slow) = (Instant::now(), None);
        let tenant = state.backlogs.run_next(
            |_| true,
            || state.clock.now(),
            |position, applied| {
                slow = observer
                    .applied_queued(applied, begun.elapsed())
                    .then_some(position.index);
            },
        )?;
        let Some(tenant) = tenant else {
            continue;
        };
        if let Some(index) = slow {
            let took_ms = begun.elapsed().as_millis() as u64;
            tracing::warn!(
                tenant = &*tenant.name(),
                index,
                took_ms,
                "applying a command took long"
            );
        }
        observer.tell(&state.tenants);
        node.raft.group.retry_apply();
        if !tenant.lag.has_backlog() {
            // Pruning may have waited for its index, or its erasure for its last command.
            node.store.compaction.requested_for([tenant.id]);
        }
    }
    Ok(())
}
