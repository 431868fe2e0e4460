//! IDs of audit records.

use std::sync::atomic::{AtomicU64, Ordering};

/// Unique while the process runs. The begin and end records of a call have the same ID.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// The ID of the next record, or pair of records.
pub(super) fn next_id() -> u64 {
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}
