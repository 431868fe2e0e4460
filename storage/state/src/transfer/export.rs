//! Reads a tenant for a move: the steps that copy it, and the checksums that compare both copies.

use crate::kv::bounds::row_bytes;
use crate::kv::etcd_row::encode_as_etcd;
use crate::kv::row_pins::RowPin;
use crate::membership::stored_level;
use crate::records::contents::CopyPath;
use crate::records::key_suffix;
use crate::records::stored_tenant::StoredTenant;
use crate::records::tenant_records::TenantRecords;
use crate::request::answer::Refusal;
use crate::tenant::Tenant;
use crate::tenants::Tenants;
use crate::transfer::import::ImportStep;
use crate::transfer::validator::{InvalidContents, Validator};
use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::backend::StoreView;
use holdfast_storage::level::FIRST_LEVEL;
use holdfast_storage::mvcc::KeySpan;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{RecordKind, Revision, Row, TenantId, crc32c};
use std::fmt::Display;
use std::sync::Arc;

/// Larger steps would delay the other tenants of the target.
const STEP_BYTES: u64 = 512 << 10;
/// The target applies a step of this many rows without a queue.
const STEP_ROWS: usize = 999;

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
        // The entry with that compaction may not be in the store yet.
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
        let (mut sent, mut waiting) = (Revision::last(after), Vec::<Row>::new());
        std::iter::from_fn(move || {
            let mut bytes: u64 = waiting.iter().map(row_bytes).sum();
            // The row beyond the limits shows whether the transaction before it is complete.
            let (count, through) = loop {
                let row = match rows.next() {
                    Some(Ok(row)) => row,
                    Some(Err(error)) => return Some(Err(error)),
                    None if sent >= Revision::last(end) => return None,
                    None => break (waiting.len(), end),
                };
                let (main, before) = (row.revision.main, waiting.len());
                bytes += row_bytes(&row);
                waiting.push(row);
                if before > 0 && (bytes > STEP_BYTES || before >= STEP_ROWS) {
                    break match waiting.partition_point(|row| row.revision.main < main) {
                        0 => (before, 0),
                        complete => (complete, main - 1),
                    };
                }
            };
            let (after, rows) = (sent, Vec::from_iter(waiting.drain(..count)));
            sent = match rows.last() {
                Some(last) if through == 0 => last.revision,
                _ => Revision::last(through),
            };
            Some(Ok(ImportStep::Rows {
                after,
                rows,
                through,
                held_max: u64::MAX,
            }))
        })
    }

    /// The steps that end the copy of a fenced tenant: its state records. These must be
    /// applied at once, so the target holds them like the rows of an incomplete transaction.
    pub fn final_steps(&self) -> Result<Vec<ImportStep>, Refusal> {
        let (records, mut sent) = (self.records()?, Revision::last(self.revision));
        let parts = (0..)
            .zip(records.chunks(STEP_BYTES as usize))
            .map(|(sub, part)| {
                let revision = Revision {
                    main: self.revision.saturating_add(1),
                    sub,
                };
                let row = Row {
                    revision,
                    key: Bytes::new(),
                    value: records.slice_ref(part),
                    create_revision: 0,
                    version: 0,
                    lease: 0,
                    tombstone: false,
                    writer: 0,
                };
                ImportStep::Rows {
                    after: std::mem::replace(&mut sent, revision),
                    rows: vec![row],
                    through: 0,
                    held_max: u64::MAX,
                }
            });
        let last = match stored_level(&self.view).map_err(unreadable)? {
            FIRST_LEVEL => ImportStep::Adopt,
            _ => ImportStep::AdoptAll,
        };
        Ok(parts.chain([last]).collect())
    }

    /// Checks the complete copy on the target, before it opens.
    pub fn validate(&self) -> Result<(), InvalidContents> {
        let mut stored = TenantRecords::stored(&self.view, self.tenant.id)?;
        stored.retain(|(key, _)| CopyPath::Move.carries(key));
        Validator(CopyPath::Move)
            .stored_records(self.tenant.id, &stored)
            .map(drop)
    }

    /// For each state record: its kind, and with lengths of u32 the rest of its key and its value.
    fn records(&self) -> Result<Bytes, Refusal> {
        let mut out = Vec::new();
        let records = CopyPath::Move.read_records(&self.view, self.tenant.id);
        for (key, value) in records.map_err(unreadable)? {
            // The tenant's import sends an incomplete transaction again.
            let is_held = key[0] == RecordKind::Import as u8 && !key_suffix(&key).is_empty();
            if is_held || (key[0] == RecordKind::Fence as u8 && is_planted(Defect::FenceNotMoved)) {
                continue;
            }
            out.put_u8(key[0]);
            for part in [key_suffix(&key), &value] {
                out.put_u32(part.len() as u32);
                out.put_slice(part);
            }
        }
        Ok(out.into())
    }

    /// CRC-32C of the stored rows after a revision.
    pub fn hash_rows(&self, after: i64) -> Result<u32, Refusal> {
        let mut encoded = Vec::new();
        self.rows(after).try_fold(0, |hash, row| {
            let row = row?;
            encoded.clear();
            encode_as_etcd(&row, &mut encoded);
            encoded.put_u64(row.writer);
            Ok(crc32c(hash, &encoded))
        })
    }

    /// CRC-32C of the revisions, state records and keys of a tenant that no longer changes.
    /// The keys are those of the index, so it reads no value, and shows rows that were not exported.
    pub fn hash_state(&self) -> Result<u32, Refusal> {
        let add =
            |hash, numbers: [i64; 2]| crc32c(hash, numbers.map(i64::to_le_bytes).as_flattened());
        let mut hash = add(crc32c(0, &self.records()?), [self.revision, self.compacted]);
        let index = self.tenant.snapshot_without_loading()?;
        for (key, version) in index.view().range_at(KeySpan::ALL, index.revision()) {
            hash = add(crc32c(hash, key), [version.modified.main, version.lease]);
        }
        Ok(hash)
    }
}

/// The records in the rows of [`Export::final_steps`]; `None` if they are invalid.
pub(crate) fn decode_record_rows(rows: &[Row], tenant: TenantId) -> Option<Vec<(Bytes, Bytes)>> {
    let mut rest = Bytes::from(Vec::from_iter(rows.iter().map(|row| &row.value[..])).concat());
    let mut records = Vec::new();
    while let Ok(kind) = rest.try_get_u8() {
        let mut take = || {
            let length = rest.try_get_u32().ok()? as usize;
            (length <= rest.len()).then(|| Bytes::copy_from_slice(&rest.split_to(length)))
        };
        let key = [&[kind][..], &tenant.0.to_be_bytes(), &take()?].concat();
        records.push((Bytes::from(key), take()?));
    }
    // Without any record, authentication would be off.
    let is_valid = !records.is_empty() && records.is_sorted_by(|a, b| a.0 < b.0);
    is_valid.then_some(records)
}
