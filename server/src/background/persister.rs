//! The thread that moves applied rows from memory to the store, syncs it, and truncates the raft
//! log. A full disk does not stop the process: work resumes when there is free space again.
//!
//! Rows that are applied but not yet in the store's files are *staged*. A *checkpoint* syncs the
//! store, after which the log is no longer needed up to that position.

use super::log_keys::LogKeys;
use super::reclaimer::{Reclaimer, report_erasures};
use super::store_repair::StoreRepair;
use holdfast_node::Node;
use holdfast_replica::{CheckpointError, Checkpointer};
use holdfast_runtime::threads::lower_thread_priority;
use parking_lot::{Condvar, Mutex};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Size of staged rows at which they are moved at once.
const PERSIST_AT_BYTES: usize = 4 << 20;
/// The intended size of a batch. Larger ones are long bursts of CPU use, which delay requests.
/// Smaller ones cost mostly system calls, for each tenant.
const BATCH_BYTES: u32 = 1 << 20;
/// Minimum interval between two batches below [`PERSIST_AT_BYTES`].
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum interval between two batches.
const PERSIST_INTERVAL: Duration = Duration::from_millis(200);
/// How often a leader with a full store tries to transfer leadership, since all members may be in
/// this state.
const LEADER_TRANSFER_INTERVAL: Duration = Duration::from_secs(10);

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
        mut store_repair: StoreRepair,
    ) -> Result<(), CheckpointError> {
        lower_thread_priority();
        let mut offered_at = None;
        let (mut interval, started_at) = (PERSIST_INTERVAL, Instant::now());
        let (store, mut reclaimer) = (node.state.tenants.store(), Reclaimer::new());
        let mut log_keys = LogKeys::new(started_at);
        loop {
            let pause = if reclaimer.is_busy() {
                BUSY_INTERVAL
            } else {
                interval
            };
            let stopped = self.wait(node, &checkpointer, pause);
            reclaimer.accept(node);
            let persisted_at = Instant::now();
            let bytes = persist(node, &mut checkpointer)?;
            let moved = u32::try_from(bytes.unwrap_or(0)).unwrap_or(u32::MAX).max(1);
            // Choose the interval in which `BATCH_BYTES` would arrive at the last rate: after 2 MiB
            // in 100 ms, wait 50 ms. The interval at most doubles in one round.
            interval = (pause * BATCH_BYTES / moved)
                .min(interval * 2)
                .clamp(BUSY_INTERVAL, PERSIST_INTERVAL);
            reclaimer.step(store, bytes.map(|_| persisted_at.elapsed()))?;
            // Freeing space may need a checkpoint before the regular one is due.
            let may_request = checkpointer.accepts_request(node.state.clock.now());
            let is_early = reclaimer.wants_checkpoint(store, may_request);
            let checkpointed_at = Instant::now();
            checkpoint(node, &mut checkpointer, &mut log_keys, stopped || is_early)?;
            if is_early {
                reclaimer.checkpointed(checkpointed_at.elapsed());
            }
            store_repair.step(node)?;
            log_keys.has_erased |= !store_repair.delays_erasures(node) && report_erasures(node);
            store.adapt_cache(started_at.elapsed());
            report(node, &checkpointer);
            node.store.measure_disks();
            node.store.report_condition();
            offer_leadership_if_short_of_room(node, &mut offered_at);
            if stopped {
                return Ok(());
            }
        }
    }

    /// Waits for the next batch. Returns whether to stop.
    fn wait(&self, node: &Node, checkpointer: &Checkpointer, interval: Duration) -> bool {
        let mut stopped = self.stopped.lock();
        let staged_bytes = node.state.tenants.store().staged_bytes();
        if !*stopped
            && (checkpointer.disk_full_error().is_some() || staged_bytes < PERSIST_AT_BYTES)
        {
            self.wake.wait_for(&mut stopped, interval);
        }
        *stopped
    }
}

/// Returns the bytes that were moved; `None` if the disk is full.
fn persist(node: &Node, checkpointer: &mut Checkpointer) -> Result<Option<usize>, CheckpointError> {
    let started_at = Instant::now();
    let moved = checkpointer.persist(node.state.tenants.store(), node.state.clock.now())?;
    if moved.is_some_and(|moved| moved.rows > 0 || moved.bytes > 0) {
        node.store.metrics.record_persist(started_at.elapsed());
    }
    Ok(moved.map(|moved| moved.bytes))
}

/// Makes a checkpoint if one is due, or if `at_once` is set. Then cuts the log, and removes the
/// encryption keys that the log no longer needs.
fn checkpoint(
    node: &Node,
    checkpointer: &mut Checkpointer,
    log_keys: &mut LogKeys,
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
            // The allowance is how much log is kept for a member that receives a snapshot.
            // Meanwhile the store grows as much as the log, which shrinks the next allowance. So
            // writers reach their lowest rate at half of the current one.
            node.store
                .condition
                .catch_up_bytes_max
                .store(cut.allowance.after_snapshot / 2, Ordering::Relaxed);
            node.raft.group.cut_log(cut.position, cut.allowance)?;
            if let Some(keyring) = store.keyring() {
                let kept = log_keys.rotate(keyring, cut.entries > 0, Instant::now());
                if let Some(needed) = node.raft.group.expire_log_keys(cut.position, kept)?
                    && let Err(error) = keyring.remove_log_keys_before(needed)
                {
                    tracing::warn!(%error, "cannot remove old keys of the raft log; retrying later");
                }
            }
            if cut.entries > 0 {
                tracing::debug!(index = cut.position.index, "saved snapshot");
            }
            Ok(())
        },
    )
}

/// Publishes the state of the store, and logs changes.
fn report(node: &Node, checkpointer: &Checkpointer) {
    let full = checkpointer.disk_full_error();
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
    node.store
        .condition
        .log_bytes_max
        .store(checkpointer.log_bytes_max(), Ordering::Relaxed);
}

/// Transfers leadership if this member's disk is full or nearly full and others have free space.
fn offer_leadership_if_short_of_room(node: &Node, offered_at: &mut Option<Instant>) {
    let is_due = offered_at.is_none_or(|at| at.elapsed() > LEADER_TRANSFER_INTERVAL);
    let is_short = node.store.is_exhausted()
        || (node.store.disks.is_low() && !node.store.refuses_all_growth());
    if is_due && is_short && node.offer_leadership() {
        *offered_at = Some(Instant::now());
    }
}
