//! The steps in which a running cluster gets a tenant, from another cluster or from a backup.

use crate::kv::bounds::row_bytes;
use crate::kv::etcd_row::encode_as_etcd;
use crate::records::contents::CopyPath;
use crate::records::key_suffix;
use crate::transfer::import::ImportStep;
use bytes::{Buf, BufMut, Bytes};
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{RecordKind, Revision, Row, TenantId, crc32c};

/// Maximum bytes of a step. Larger steps would delay the other tenants of the target.
const STEP_BYTES: u64 = 512 << 10;
/// Maximum rows of a step: few enough that the target applies it inline, without a backlog.
pub const STEP_ROWS: usize = 999;

/// Divides rows, which come in the order of their revisions, into steps.
pub struct RowSteps {
    /// The position up to which earlier steps have all rows.
    sent: Revision,
    waiting: Vec<Row>,
    waiting_bytes: u64,
    bytes_max: u64,
    /// What each row takes in a request beyond its size for the quota.
    extra_row_bytes: u64,
}

impl RowSteps {
    /// For a copy that has this revision.
    pub fn after(revision: i64) -> RowSteps {
        RowSteps {
            sent: Revision::last(revision),
            waiting: Vec::new(),
            waiting_bytes: 0,
            bytes_max: STEP_BYTES,
            extra_row_bytes: 0,
        }
    }

    /// Makes the steps fit into requests of this size, in which each row takes further bytes.
    #[must_use]
    pub fn for_requests(mut self, request_bytes_max: u64, extra_row_bytes: u64) -> RowSteps {
        self.bytes_max = STEP_BYTES.min(request_bytes_max / 2);
        self.extra_row_bytes = extra_row_bytes;
        self
    }

    /// Adds a row. Returns a step with earlier rows, if they fill one.
    pub fn push(&mut self, row: Row) -> Option<ImportStep> {
        let (main, before) = (row.revision.main, self.waiting.len());
        self.waiting_bytes += row_bytes(&row);
        self.waiting.push(row);
        let bytes = self.waiting_bytes + self.waiting.len() as u64 * self.extra_row_bytes;
        let is_full = before > 0 && (bytes > self.bytes_max || before >= STEP_ROWS);
        // The row beyond the limits shows whether the transaction before it is complete.
        is_full.then(
            || match self.waiting.partition_point(|row| row.revision.main < main) {
                0 => self.take(before, 0),
                complete => self.take(complete, main - 1),
            },
        )
    }

    /// After the last row: the step that brings the copy to `revision`, unless it is there.
    pub fn finish(&mut self, revision: i64) -> Option<ImportStep> {
        (self.sent < Revision::last(revision)).then(|| self.take(self.waiting.len(), revision))
    }

    /// Makes a step of the first `count` waiting rows. `through` is the revision that they
    /// complete, or 0 if they are only a part of one transaction.
    fn take(&mut self, count: usize, through: i64) -> ImportStep {
        let (after, rows) = (self.sent, Vec::from_iter(self.waiting.drain(..count)));
        self.waiting_bytes = self.waiting.iter().map(row_bytes).sum();
        self.sent = match rows.last() {
            Some(last) if through == 0 => last.revision,
            _ => Revision::last(through),
        };
        ImportStep::Rows {
            after,
            rows,
            through,
            held_max: u64::MAX,
        }
    }
}

/// The CRC-32C by which both sides compare rows.
#[derive(Default)]
pub struct RowHash {
    /// The checksum of the rows added so far.
    pub value: u32,
    encoded: Vec<u8>,
}

impl RowHash {
    /// Adds the next row.
    pub fn add(&mut self, row: &Row) {
        self.encoded.clear();
        encode_as_etcd(row, &mut self.encoded);
        self.encoded.put_u64(row.writer);
        self.value = crc32c(self.value, &self.encoded);
    }
}

/// The last steps of a copy at `revision`, which carry the tenant's state records. `records` must
/// be ordered by key. They travel as rows of an incomplete transaction, so that the target holds
/// them back and applies them at once.
pub fn final_steps(records: &[(Bytes, Bytes)], revision: i64) -> Vec<ImportStep> {
    let (records, mut sent) = (encode_records(records), Revision::last(revision));
    let parts = (0..)
        .zip(records.chunks(STEP_BYTES as usize))
        .map(|(sub, part)| {
            let revision = Revision {
                main: revision.saturating_add(1),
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
    parts.chain([ImportStep::AdoptAll]).collect()
}

/// For each state record: its kind, and with lengths of u32 the rest of its key and its value.
pub(crate) fn encode_records(records: &[(Bytes, Bytes)]) -> Bytes {
    let is_copied =
        |key: &[u8]| RecordKind::of_key(key).is_some_and(|(kind, _)| CopyPath::Move.copies(kind));
    let mut out = Vec::new();
    for (key, value) in records.iter().filter(|(key, _)| is_copied(key)) {
        // If the moved tenant is itself importing, the held rows of its incomplete transaction are
        // left out. The importing client sends them again.
        let is_held = key[0] == RecordKind::Import as u8 && !key_suffix(key).is_empty();
        if is_held || (key[0] == RecordKind::Fence as u8 && is_planted(Defect::FenceNotMoved)) {
            continue;
        }
        out.put_u8(key[0]);
        for part in [key_suffix(key), value] {
            out.put_u32(part.len() as u32);
            out.put_slice(part);
        }
    }
    out.into()
}

/// The records in the rows of [`final_steps`]; `None` if they are invalid.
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
