//! Checks that the rows of an image form a history, by building the index as a member does.

use crate::kv::bounds::row_bytes;
use crate::records::contents::CopyPath;
use crate::records::tenant_records::TenantRecords;
use crate::transfer::validator::{InvalidContents, Validator};
use holdfast_storage::Row;
use holdfast_storage::mvcc::{KeySpan, Mvcc, Restore, RestoreError};
use std::collections::BTreeSet;

/// All kinds of backup have the same bounds.
const VALIDATOR: Validator = Validator(CopyPath::EtcdFile);

/// The size of an image.
#[derive(Clone, Copy, Debug, Default)]
pub struct RowCounts {
    /// The keys that exist.
    pub keys: u64,
    /// All stored changes of keys.
    pub rows: u64,
    /// Their size for the quota.
    pub bytes: u64,
}

/// Takes as much memory as the index of a member with these rows.
pub struct RowCheck {
    /// The index finds a missing row only later, so that error belongs to no single row.
    index: Result<Restore, RestoreError>,
    counts: RowCounts,
    last_revision: i64,
}

/// The proof that rows have passed a [`RowCheck`].
pub struct CheckedRows {
    pub(super) counts: RowCounts,
    pub(super) last_revision: i64,
    /// The leases of the keys that exist.
    leases: BTreeSet<i64>,
}

impl Default for RowCheck {
    fn default() -> RowCheck {
        RowCheck {
            // The real revisions may be known only at the end.
            index: Ok(Mvcc::restore(VALIDATOR.counter_max(), -1)),
            counts: RowCounts::default(),
            last_revision: 0,
        }
    }
}

impl RowCheck {
    /// Checks the next row.
    ///
    /// # Errors
    /// [`InvalidContents`].
    pub fn add(&mut self, row: &Row) -> Result<(), InvalidContents> {
        VALIDATOR.row(row)?;
        self.counts.rows += 1;
        self.counts.bytes += row_bytes(row);
        self.last_revision = row.revision.main;
        match self.index.as_mut().map(|index| index.row(row.into())) {
            Ok(Err(error @ RestoreError::Discontinuous(_))) => self.index = Err(error),
            Ok(added) => added.map_err(malformed)?,
            Err(_) => {}
        }
        Ok(())
    }

    /// Ends the check after the last row.
    ///
    /// # Errors
    /// A row is missing.
    pub fn finish(mut self) -> Result<CheckedRows, InvalidContents> {
        let index = self.index.and_then(Restore::finish).map_err(malformed)?;
        self.counts.keys = index.keys() as u64;
        let keys = index.view().range_at(KeySpan::ALL, index.revision());
        let leases = keys.map(|(_, version)| version.lease);
        Ok(CheckedRows {
            counts: self.counts,
            last_revision: self.last_revision,
            leases: leases.filter(|id| *id != 0).collect(),
        })
    }
}

impl CheckedRows {
    /// The leases that keys name and `records` lack, ascending. The caller must add them.
    pub fn take_missing_leases(&mut self, records: &TenantRecords) -> Vec<i64> {
        for (id, _) in &records.leases {
            self.leases.remove(id);
        }
        std::mem::take(&mut self.leases).into_iter().collect()
    }
}

fn malformed(error: RestoreError) -> InvalidContents {
    InvalidContents::Malformed(error.to_string())
}
