//! State of the store, as reported by the thread that writes to it.

use holdfast_replica::Checkpointer;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// Read by writers to decide whether they must wait.
pub struct StoreCondition {
    /// Whether the store's disk is full. Rows then stay in memory, so only few more are accepted.
    pub is_full: AtomicBool,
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
    pub fn new(checkpointer: &Checkpointer) -> StoreCondition {
        StoreCondition {
            is_full: AtomicBool::new(false),
            log_bytes_max: AtomicU64::new(checkpointer.log_bytes_max()),
            catch_up_bytes_max: AtomicU64::new(u64::MAX),
            writes_slowed: AtomicU64::new(0),
        }
    }
}
