//! Reads a tenant for a move: the steps that copy it, and the checksums that compare both copies.

use crate::group_state::Tenants;
use crate::kv::row_pins::RowPin;
use crate::records::contents::CopyPath;
use crate::records::stored_tenant::StoredTenant;
use crate::records::tenant_records::TenantRecords;
use crate::request::response::Refusal;
use crate::tenant_state::Tenant;
use crate::transfer::import::ImportStep;
use crate::transfer::steps::{RowHash, RowSteps, encode_records, final_steps};
use crate::transfer::validator::{InvalidContents, Validator};
use bytes::Bytes;
use holdfast_storage::backend::StoreView;
use holdfast_storage::mvcc::KeySpan;
use holdfast_storage::{Revision, Row, crc32c};
use std::fmt::Display;
use std::sync::Arc;

/// A tenant at one moment. While this exists, no later row is pruned. So the next `Export` has all
/// changes since this one, even if they were compacted.
pub struct Export {
    /// Its revision.
    pub revision: i64,
    /// Its compacted revision, or 0.
    pub compacted: i64,
    tenant: Arc<Tenant>,
    view: StoreView,
    _pin: Arc<RowPin>,
}

fn unreadable(error: impl Display) -> Refusal {
    Refusal::Storage(error.to_string())
}

impl Tenants {
    /// The present state of a tenant.
    ///
    /// # Errors
    /// [`Refusal::Quarantined`]; an error of the store, here and in all methods of the result.
    pub fn export(&self, tenant: &Arc<Tenant>) -> Result<Export, Refusal> {
        let pin = {
            // Nothing is pruned while the index is locked.
            let index = tenant.index.read();
            tenant.index.pin_rows(index.summary().compacted, true)
        };
        // Wait for the entry that is being applied: it may have the pinned compaction, and is not
        // in the store yet.
        drop(self.applying.read());
        let view = self.store.view();
        tenant.quarantine.check()?;
        let stored = StoredTenant::read(&view, tenant.id).map_err(unreadable)?;
        Ok(Export {
            revision: stored.revision,
            compacted: stored.compacted,
            tenant: tenant.clone(),
            view,
            _pin: pin,
        })
    }
}

impl Export {
    fn rows(&self, after: i64) -> impl Iterator<Item = Result<Row, Refusal>> + use<> {
        let rows = self.view.scan(
            self.tenant.id,
            Revision::first(after.saturating_add(1)),
            i64::MAX,
        );
        rows.map(|row| row.map_err(Refusal::from))
    }

    /// The steps that bring a copy from revision `after` to this one.
    pub fn row_steps(
        &self,
        after: i64,
    ) -> impl Iterator<Item = Result<ImportStep, Refusal>> + use<> {
        let (mut rows, end) = (self.rows(after), self.revision);
        let mut steps = RowSteps::after(after);
        std::iter::from_fn(move || {
            rows.find_map(|row| row.map(|row| steps.push(row)).transpose())
                .or_else(|| steps.finish(end).map(Ok))
        })
    }

    /// The steps that end the copy of a fenced tenant: see [`final_steps`].
    pub fn final_steps(&self) -> Result<Vec<ImportStep>, Refusal> {
        Ok(final_steps(&self.records()?, self.revision))
    }

    /// Checks the complete copy on the target, before it opens.
    pub fn validate(&self) -> Result<(), InvalidContents> {
        let mut stored = TenantRecords::stored(&self.view, self.tenant.id)?;
        stored.retain(|(key, _)| CopyPath::Move.carries(key));
        let validated = Validator(CopyPath::Move).stored_records(self.tenant.id, &stored);
        validated.map(drop)
    }

    fn records(&self) -> Result<Vec<(Bytes, Bytes)>, Refusal> {
        CopyPath::Move
            .read_records(&self.view, self.tenant.id)
            .map_err(unreadable)
    }

    /// CRC-32C of the stored rows after a revision.
    pub fn hash_rows(&self, after: i64) -> Result<u32, Refusal> {
        let mut hash = RowHash::default();
        for row in self.rows(after) {
            hash.add(&row?);
        }
        Ok(hash.value)
    }

    /// CRC-32C of the revisions, state records and keys of a tenant that no longer changes. The
    /// keys are those of the index, so it reads no value, and shows rows that were not exported.
    pub fn hash_state(&self) -> Result<u32, Refusal> {
        let add =
            |hash, numbers: [i64; 2]| crc32c(hash, numbers.map(i64::to_le_bytes).as_flattened());
        let mut hash = add(
            crc32c(0, &encode_records(&self.records()?)),
            [self.revision, self.compacted],
        );
        let index = self.tenant.snapshot_without_loading()?;
        for (key, version) in index.view().range_at(KeySpan::ALL, index.revision()) {
            hash = add(crc32c(hash, key), [version.modified.main, version.lease]);
        }
        Ok(hash)
    }
}
