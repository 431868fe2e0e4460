//! Removes compacted versions in small batches, between writes.

use holdfast_storage::Revision;
use holdfast_storage::backend::ReadError;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_tenant::{RowBytes, Tenant, Tenants};

/// Result of one batch.
#[derive(Debug)]
pub struct Pruned {
    /// Number of removed versions.
    pub rows: usize,
    /// Whether nothing is left to remove.
    pub is_done: bool,
    /// Number of rows without a known size, because they were missing or could not be read. The
    /// tenant's recorded size is then too large.
    pub unsized_rows: Result<usize, ReadError>,
}

/// Removes at most `max` compacted versions of a tenant. `drop_rows` passes them and their size to
/// [`holdfast_tenant::Machine::drop_rows`], and may wait for the entry that is being applied.
/// Meanwhile, nothing else of this tenant is pruned. Call this from one thread only.
pub fn prune(
    tenants: &Tenants,
    tenant: &Tenant,
    max: usize,
    drop_rows: impl FnOnce(Vec<Revision>, RowBytes),
) -> Pruned {
    let (dropped, is_done) = tenant.prune(max);
    let count = dropped.len();
    let mut unsized_rows = Ok(0);
    if count > 0 {
        let mut rows = Vec::new();
        let read = tenants.store().get_many(tenant.id, &dropped, &mut rows);
        let bytes = rows.iter().flatten().collect();
        unsized_rows = read.map(|()| rows.iter().filter(|row| row.is_none()).count());
        if !is_planted(Defect::PrunedRowsKept) {
            drop_rows(dropped, bytes);
        }
    }
    Pruned {
        rows: count,
        is_done,
        unsized_rows,
    }
}
