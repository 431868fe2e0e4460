//! State of the store, as reported by the thread that writes to it.

use holdfast_replica::Checkpointer;
use holdfast_storage::backend::Store;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Keeps the applying of entries from outrunning the store.
#[derive(Clone)]
pub struct Backpressure {
    /// See [`holdfast_config::MemoryLimit::staged_bytes`].
    pub staged_bytes_max: usize,
    /// See [`StoreCondition::is_full`].
    pub is_full: Arc<AtomicBool>,
}

impl Backpressure {
    /// Whether entries must wait. On a full disk they continue, because one of them may be the
    /// compaction that frees space.
    pub(crate) fn holds_entries(&self, store: &Store) -> bool {
        store.staged_entry_bytes() > 2 * self.staged_bytes_max
            && !self.is_full.load(Ordering::Relaxed)
    }
}

/// Read by writers to decide whether they must wait.
pub struct StoreCondition {
    /// Whether the store's disk is full. Rows then stay in memory, so only few more are accepted.
    pub is_full: Arc<AtomicBool>,
    /// Length of the raft log in bytes at which writes wait until it is truncated.
    pub log_bytes_max: AtomicU64,
    /// When a member that catches up needs this many bytes of raft log, writes are limited to their
    /// lowest rate.
    pub catch_up_bytes_max: AtomicU64,
    /// Number of batches that were delayed for such a member.
    pub writes_slowed: AtomicU64,
}

impl StoreCondition {
    /// The state at startup, with the limits of `checkpointer`.
    pub fn new(checkpointer: &Checkpointer, is_full: Arc<AtomicBool>) -> StoreCondition {
        StoreCondition {
            is_full,
            log_bytes_max: AtomicU64::new(checkpointer.log_bytes_max()),
            catch_up_bytes_max: AtomicU64::new(u64::MAX),
            writes_slowed: AtomicU64::new(0),
        }
    }
}
