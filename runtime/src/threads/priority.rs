//! The priority of background threads.

/// On a saturated CPU, a background thread gets a third of the time of one that serves requests. A
/// lower priority would starve the store, for which writes wait.
const BACKGROUND_NICENESS: i32 = 5;

/// Lowers the priority of this thread and of threads that it starts later. On Linux, the niceness
/// applies to a single thread.
pub fn lower_thread_priority() {
    if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICENESS) {
        tracing::debug!(%error, "cannot lower a thread's priority");
    }
}
