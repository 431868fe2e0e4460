//! *Pruning*: physically removes the versions that a compaction has made unreadable. Each member
//! does this at its own pace, in small batches, so that writes can run in between.

use holdfast_state::{RowBytes, Tenant, Tenants};
use holdfast_storage::Revision;
use holdfast_storage::backend::{Caching, ReadError};
use holdfast_storage::planted::{Defect, is_planted};

/// A batch ends when its rows have this size. They must be read, since the index has no sizes.
pub const PRUNE_BATCH_BYTES: u64 = 8 << 20;
/// Versions that leave the index at once. A batch exceeds its size by at most this many rows.
const STEP_ROWS: usize = 8;
/// The same while the rows are short on average. Each step searches the index anew.
const SHORT_STEP_ROWS: usize = 64;
const SHORT_ROW_BYTES: u64 = 8 << 10;

/// Result of one batch.
#[derive(Debug)]
pub struct Pruned {
    /// Number of removed versions.
    pub rows: usize,
    /// Their size.
    pub bytes: u64,
    /// Whether nothing is left to remove.
    pub is_done: bool,
    /// Number of rows without a known size, because they were missing or could not be read. The
    /// tenant's recorded size is then too large.
    pub unsized_rows: Result<usize, ReadError>,
}

/// Removes at most `max` compacted versions of a tenant, fewer if they are large.
///
/// `drop_rows` passes them and their size to
/// [`holdfast_state::Machine::drop_rows`], and may wait for the entry that is being applied.
/// Meanwhile, nothing else of this tenant is pruned. Call this from one thread only.
pub fn prune(
    tenants: &Tenants,
    tenant: &Tenant,
    max: usize,
    drop_rows: impl FnOnce(Vec<Revision>, RowBytes),
) -> Pruned {
    let mut bytes = RowBytes::default();
    let mut pruned = Pruned {
        rows: 0,
        bytes: 0,
        is_done: false,
        unsized_rows: Ok(0),
    };
    let mut dropped = Vec::new();
    let mut step = Some(tenant.index.prune(max.min(STEP_ROWS)));
    while let Some((revisions, is_done)) = step {
        let mut missing = revisions.len();
        let store = tenants.store();
        let read = store.read(tenant.id, &revisions, Caching::Bypass, |_, row| {
            bytes.add_row(&row);
            missing -= 1;
            Ok::<_, ReadError>(())
        });
        pruned.bytes = bytes.total;
        pruned.unsized_rows = read.and(pruned.unsized_rows).map(|rows| rows + missing);
        dropped.extend_from_slice(&revisions);
        pruned.rows = dropped.len();
        pruned.is_done = is_done;
        let is_full = pruned.rows >= max || pruned.bytes >= PRUNE_BATCH_BYTES;
        if is_done || is_full || revisions.is_empty() {
            break;
        }
        let are_short = pruned.bytes <= pruned.rows as u64 * SHORT_ROW_BYTES;
        let rows = if are_short {
            SHORT_STEP_ROWS
        } else {
            STEP_ROWS
        };
        step = tenant.index.prune_more(rows.min(max - pruned.rows));
    }
    if pruned.rows > 0 && !is_planted(Defect::PrunedRowsKept) {
        drop_rows(dropped, bytes);
    }
    pruned
}
