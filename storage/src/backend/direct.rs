//! Under heavy writes, rows go directly to a table, past the engine's journal and buffer. The raft
//! log has them already, so this saves one of three writes.
//!
//! A table and the applied position cannot be written atomically, so there are three steps:
//!
//! 1. A *pending record* names each tenant's first row in the table. It is synced.
//! 2. The table is written and synced.
//! 3. The usual batch writes all other changes and the position, and removes the record.
//!
//! If the record exists when the store is opened, the rows from those on are ahead of the applied
//! position. They are removed, and replay writes them again.

use super::{
    engine::FjallEngine,
    keys::{ROW_KEY_LEN, parse_row_key, row_key},
    persist::BatchRow,
    record,
    staged::Chunk,
};
use crate::types::{Revision, Row, TenantId};
use fjall::AbstractTree;
use std::{collections::BTreeMap, sync::Arc};

/// Staged bytes after which no further chunk joins a table. Its rows stay in memory until it is
/// complete.
const STAGED_BYTES_MAX: usize = 32 << 20;

const LAST_REVISION: Revision = Revision {
    main: i64::MAX,
    sub: u32::MAX,
};

/// The staged rows of one table.
pub(super) struct TableRows<'a> {
    /// For each tenant, runs of rows that are not empty, in ascending order.
    runs: BTreeMap<TenantId, Vec<&'a [Row]>>,
    /// The number of chunks that they come from.
    pub(super) chunks: usize,
    /// The staged memory of these chunks.
    pub(super) bytes: usize,
}

impl<'a> TableRows<'a> {
    /// The rows of the first `chunks`, if they take at least `bytes_min` of staged memory. Drops go
    /// through the journal, so the table ends before them.
    pub(super) fn of(chunks: &'a [Arc<Chunk>], bytes_min: usize) -> Option<TableRows<'a>> {
        let (mut count, mut bytes, mut row_bytes) = (0, 0, 0);
        for chunk in chunks {
            if !chunk.drops.is_empty() || bytes >= STAGED_BYTES_MAX {
                break;
            }
            count += 1;
            bytes += chunk.bytes;
            row_bytes += chunk.row_bytes;
        }
        if row_bytes < bytes_min.max(1) {
            return None;
        }
        let mut runs = BTreeMap::<_, Vec<&[Row]>>::new();
        for (tenant, run) in chunks[..count].iter().flat_map(|chunk| &chunk.rows) {
            let earlier = runs.entry(*tenant).or_default();
            let last = earlier.last().and_then(|run| run.last());
            // fjall asserts the order.
            if last.map(|row| row.revision) >= Some(run.rows.first()?.revision) {
                return None;
            }
            earlier.push(&run.rows);
        }
        Some(TableRows {
            runs,
            chunks: count,
            bytes,
        })
    }

    pub(super) fn count(&self) -> usize {
        self.runs.values().flatten().map(|run| run.len()).sum()
    }

    /// The rows in the order of their keys. Each is encoded when it is needed.
    pub(super) fn encoded(&self) -> impl Iterator<Item = BatchRow> {
        self.runs.iter().flat_map(|(&tenant, runs)| {
            let rows = runs.iter().copied().flatten();
            rows.map(move |row| (tenant, row.revision, record::encode(row)))
        })
    }

    /// The value of [`super::keys::PENDING_KEY`].
    pub(super) fn pending_record(&self) -> Vec<u8> {
        self.runs
            .iter()
            .filter_map(|(&tenant, runs)| Some(row_key(tenant, runs.first()?.first()?.revision)))
            .flatten()
            .collect()
    }
}

/// The first rows that a pending record names; `None` if it is malformed.
pub(super) fn parse_pending(record: &[u8]) -> Option<Vec<(TenantId, Revision)>> {
    let firsts: Vec<_> = record
        .chunks(ROW_KEY_LEN)
        .map(parse_row_key)
        .collect::<Option<_>>()?;
    firsts.is_sorted_by(|a, b| a.0 < b.0).then_some(firsts)
}

/// Removes each tenant's rows from the given one on, and returns their number. The tombstones are
/// only in the engine's buffer, so that a start needs no disk space for this. The buffer must be
/// flushed before the pending record is replaced.
pub(super) fn remove_rows_from(
    engine: &FjallEngine,
    firsts: &[(TenantId, Revision)],
) -> fjall::Result<usize> {
    let (supervisor, mut count) = (&engine.db.supervisor, 0);
    let sequence = supervisor.seqno.next();
    for &(tenant, first) in firsts {
        let range = row_key(tenant, first)..=row_key(tenant, LAST_REVISION);
        for row in engine.rows.range(range) {
            // A copy, because the key is a part of a whole block.
            engine.rows.tree.remove(row.key()?.to_vec(), sequence);
            count += 1;
        }
    }
    supervisor.snapshot_tracker.publish(sequence);
    Ok(count)
}
