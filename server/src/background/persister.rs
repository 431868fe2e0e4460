//! The thread that moves applied rows from memory to the store, syncs it, and truncates the raft
//! log. A full disk does not stop the process: work resumes when there is free space again.

use holdfast_node::Node;
use holdfast_replica::{CheckpointError, Checkpointer};
use holdfast_threads::lower_thread_priority;
use parking_lot::{Condvar, Mutex};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Size of staged rows at which they are moved at once.
const PERSIST_AT_BYTES: usize = 512 << 10;
/// The intended size of a batch. Larger ones are long bursts of CPU use, which delay requests.
/// Smaller ones cost mostly the wake-up of the thread.
const BATCH_BYTES: u32 = 64 << 10;
/// Minimum interval between two batches below [`PERSIST_AT_BYTES`].
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// Staged rows are gathered for one direct table while they grow by this many bytes a second.
const GATHER_BYTES_PER_SECOND: f64 = (8 << 20) as f64;
/// Size of staged rows at which the gathering ends.
const GATHER_BYTES_MAX: usize = 12 << 20;
/// How often the thread looks at the rows that it gathers.
const GATHER_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum interval between two batches.
const PERSIST_INTERVAL: Duration = Duration::from_millis(200);
/// How often a leader with a full store tries to transfer leadership, since all members may be in
/// this state.
const OFFER_INTERVAL: Duration = Duration::from_secs(10);

/// Controls the thread.
pub(crate) struct Persister {
    stopped: Mutex<bool>,
    wake: Condvar,
}

impl Persister {
    pub(crate) fn new() -> Persister {
        Persister {
            stopped: Mutex::new(false),
            wake: Condvar::new(),
        }
    }

    /// Stops [`Persister::run`] after a last batch.
    pub(crate) fn stop(&self) {
        *self.stopped.lock() = true;
        self.wake.notify_one();
    }

    /// Moves rows until stopped. Then writes a checkpoint, which speeds up the next start. Runs on
    /// a dedicated thread.
    ///
    /// # Errors
    /// A disk failed for another reason than lack of space. The process must stop; the log contains
    /// all data.
    pub(crate) fn run(
        &self,
        node: &Node,
        mut checkpointer: Checkpointer,
    ) -> Result<(), CheckpointError> {
        lower_thread_priority();
        let mut offered_at = None;
        let (mut interval, begun) = (PERSIST_INTERVAL, Instant::now());
        let (mut persisted_at, mut gathers) = (begun, false);
        loop {
            let stopped = match gathers {
                true => self.pause(GATHER_INTERVAL),
                false => self.wait(node, &checkpointer, interval),
            };
            let is_short_of_room = checkpointer.full().is_some() || node.store.disks.is_low();
            gathers = !(stopped || is_short_of_room)
                && is_gathering(
                    node.state.tenants.store().staged_bytes(),
                    persisted_at.elapsed(),
                );
            if !gathers {
                persisted_at = Instant::now();
                let bytes = persist(node, &mut checkpointer)?;
                let moved = u32::try_from(bytes).unwrap_or(u32::MAX).max(1);
                interval = (interval * BATCH_BYTES / moved)
                    .min(interval * 2)
                    .clamp(BUSY_INTERVAL, PERSIST_INTERVAL);
            }
            checkpoint(node, &mut checkpointer, stopped)?;
            node.state.tenants.store().adapt_cache(begun.elapsed());
            report(node, &checkpointer);
            node.store.measure_disks();
            node.store.report_condition();
            offer_leadership_if_short_of_room(node, &mut offered_at);
            if stopped {
                return Ok(());
            }
        }
    }

    /// Returns whether to stop.
    fn pause(&self, time: Duration) -> bool {
        let mut stopped = self.stopped.lock();
        if !*stopped {
            self.wake.wait_for(&mut stopped, time);
        }
        *stopped
    }

    /// Waits for the next batch. Returns whether to stop.
    fn wait(&self, node: &Node, checkpointer: &Checkpointer, interval: Duration) -> bool {
        let mut stopped = self.stopped.lock();
        let staged_bytes = node.state.tenants.store().staged_bytes();
        if !*stopped && (checkpointer.full().is_some() || staged_bytes < PERSIST_AT_BYTES) {
            self.wake.wait_for(&mut stopped, interval);
        }
        *stopped
    }
}

/// Whether to wait for more rows, when `staged_bytes` were staged within `time`.
fn is_gathering(staged_bytes: usize, time: Duration) -> bool {
    staged_bytes < GATHER_BYTES_MAX
        && staged_bytes as f64 > GATHER_BYTES_PER_SECOND * time.as_secs_f64()
}

/// Returns the bytes that were moved.
fn persist(node: &Node, checkpointer: &mut Checkpointer) -> Result<usize, CheckpointError> {
    let begun = Instant::now();
    let moved = checkpointer.persist(
        node.state.tenants.store(),
        &node.store.disks,
        node.state.clock.now(),
    )?;
    if moved.is_some_and(|moved| moved.rows > 0 || moved.bytes > 0) {
        node.store.metrics.persisted(begun.elapsed());
    }
    Ok(moved.map_or(0, |moved| moved.bytes))
}

fn checkpoint(
    node: &Node,
    checkpointer: &mut Checkpointer,
    at_once: bool,
) -> Result<(), CheckpointError> {
    let (store, now) = (node.state.tenants.store(), node.state.clock.now());
    checkpointer.checkpoint(
        store,
        &node.raft.status,
        &node.store.disks,
        now,
        at_once,
        |cut| {
            // During a transfer the store grows as much as the log, which shrinks the next allowance.
            // So writers reach their lowest rate at half of this one.
            node.store
                .condition
                .catch_up_bytes_max
                .store(cut.allowance.after_snapshot / 2, Ordering::Relaxed);
            node.raft.group.cut_log(cut.position, cut.allowance)?;
            if cut.entries > 0 {
                tracing::debug!(index = cut.position.index, "saved snapshot");
            }
            Ok(())
        },
    )
}

/// Publishes the state of the store, and logs changes.
fn report(node: &Node, checkpointer: &Checkpointer) {
    let full = checkpointer.full();
    let was_full = node
        .store
        .condition
        .is_full
        .swap(full.is_some(), Ordering::Relaxed);
    match full {
        Some(error) if !was_full => {
            tracing::error!(%error, "the store's disk is full: rows stay in memory and in the log until there is room");
        }
        None if was_full => {
            tracing::info!("the store's disk has room again: rows are written to it");
        }
        _ => {}
    }
    let was_stopped = node
        .store
        .condition
        .is_stopped
        .swap(checkpointer.is_stopped(), Ordering::Relaxed);
    if was_stopped && !checkpointer.is_stopped() {
        // Deleted rows may still use the free space.
        node.store.compaction.requested();
    }
    node.store
        .condition
        .log_bytes_max
        .store(checkpointer.log_bytes_max(), Ordering::Relaxed);
}

/// Transfers leadership if this member's disk is full or nearly full and others have free space.
fn offer_leadership_if_short_of_room(node: &Node, offered_at: &mut Option<Instant>) {
    let is_due = offered_at.is_none_or(|at| at.elapsed() > OFFER_INTERVAL);
    let is_short =
        node.store.takes_no_more() || (node.store.disks.is_low() && !node.store.takes_no_growth());
    if is_due && is_short && node.offer_leadership() {
        *offered_at = Some(Instant::now());
    }
}
