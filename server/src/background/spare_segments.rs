//! Prepares segments of the raft log on a dedicated thread. Filling a segment with zeros is slow,
//! and would otherwise delay writes to the log.

use holdfast_node::Node;
use holdfast_runtime::threads::lower_thread_priority;
use holdfast_storage::log::LogError;
use std::time::Duration;

/// How often to retry on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Creates and recycles segments until shutdown.
///
/// # Errors
/// The log's disk failed for another reason than lack of space. The process must stop.
pub(crate) fn keep_ready(node: &Node) -> Result<(), LogError> {
    lower_thread_priority();
    let spares = node.raft.group.spares();
    while spares.wait_for_work() {
        match spares.work_slowly() {
            // A full disk is not fatal: appends within the current segment need no space, and there
            // may be space again before the next segment is needed.
            Ok(()) | Err(LogError::NoSpace { .. }) => {}
            Err(error) => return Err(error),
        }
        if spares.has_work() {
            spares.pause(RETRY_INTERVAL);
        }
    }
    Ok(())
}
