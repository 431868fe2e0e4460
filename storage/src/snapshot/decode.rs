//! Decodes and checks a snapshot stream, in pieces of any size.

use super::{BLOCK_HEAD_BYTES, BLOCK_PAYLOAD_BYTES, MAGIC, TAG_END, TAG_META, TAG_ROW, VERSION};
use crate::{
    backend::decode_record,
    types::{LogPosition, Revision, Row, TenantId},
};
use bytes::{Buf, Bytes, BytesMut};
use holdfast_runtime::threads::CpuYielder;

/// The maximum size of a record: the largest request that can be configured has 256 MiB.
pub const RECORD_MAX_BYTES: usize = (256 << 20) + (1 << 20);
/// Far above the index of any log. Raft continues from this position.
const POSITION_MAX: u64 = i64::MAX as u64;
/// Far above the tenants of any cluster; limits the memory that a false header can take.
const TENANTS_MAX: usize = 1 << 20;

/// The description of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The log position of the snapshot.
    pub position: LogPosition,
    /// The cluster of the snapshot.
    pub cluster_id: u64,
    /// The tenants in it.
    pub tenants: Vec<TenantId>,
    /// State records read so far; all of them once the stream has ended.
    pub meta_records: u64,
    /// Rows read so far; all of them once the stream has ended.
    pub rows: u64,
}

/// One record of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotItem {
    /// A state record.
    Meta(Bytes, Bytes),
    /// A row.
    Row(TenantId, Row),
}

/// Why a stream is not a valid snapshot.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The stream does not begin like a snapshot.
    #[error("not a snapshot of this program")]
    NotASnapshot,
    /// The snapshot was made by a newer version.
    #[error("snapshot has version {found}, this program knows versions up to {supported}")]
    NewerVersion {
        /// The version found.
        found: u16,
        /// The newest version this program knows.
        supported: u16,
    },
    /// The snapshot is damaged.
    #[error("snapshot is damaged in the block at offset {offset}: {reason}")]
    Damaged {
        /// Where the block begins.
        offset: u64,
        /// What is wrong.
        reason: &'static str,
    },
    /// The stream ends too early.
    #[error("snapshot ends too early, after {offset} bytes")]
    Incomplete {
        /// The number of bytes received.
        offset: u64,
    },
}

/// Decodes a stream. Only complete, checked blocks are decoded.
#[derive(Debug, Default)]
pub struct SnapshotDecoder {
    /// Received bytes that are not a complete block yet.
    input: BytesMut,
    /// Verified bytes that are not a complete record yet.
    payload: BytesMut,
    /// Offset of the block in `input`.
    offset: u64,
    crc: u32,
    has_started: bool,
    info: Option<SnapshotInfo>,
    /// The last row.
    last: Option<(TenantId, Revision)>,
    has_ended: bool,
    has_failed: bool,
    yielder: CpuYielder,
}

impl SnapshotDecoder {
    /// A decoder at the beginning of a stream.
    pub fn new() -> SnapshotDecoder {
        SnapshotDecoder::default()
    }

    /// The description of the snapshot: `None` until its header was read.
    pub fn info(&self) -> Option<&SnapshotInfo> {
        self.info.as_ref()
    }

    /// Accepts the next piece of the stream and appends its records to `out`.
    ///
    /// # Errors
    /// [`SnapshotError`]; the records appended so far must then be discarded, and every further
    /// call fails.
    pub fn push(&mut self, piece: &[u8], out: &mut Vec<SnapshotItem>) -> Result<(), SnapshotError> {
        if self.has_failed {
            return Err(self.damaged("an earlier block was damaged"));
        }
        self.input.extend_from_slice(piece);
        let result = self.decode_blocks(out);
        self.has_failed = result.is_err();
        result
    }

    /// Checks that the stream is complete.
    ///
    /// # Errors
    /// [`SnapshotError::Incomplete`] if it is not.
    pub fn finish(self) -> Result<SnapshotInfo, SnapshotError> {
        let offset = self.offset + self.input.len() as u64;
        match self.info {
            Some(info) if self.has_ended && !self.has_failed && self.input.is_empty() => Ok(info),
            _ => Err(SnapshotError::Incomplete { offset }),
        }
    }

    fn damaged(&self, reason: &'static str) -> SnapshotError {
        SnapshotError::Damaged {
            offset: self.offset,
            reason,
        }
    }

    /// Verifies the complete blocks in `input`, and decodes their payloads.
    fn decode_blocks(&mut self, out: &mut Vec<SnapshotItem>) -> Result<(), SnapshotError> {
        if !self.has_started {
            let start = self.input.len().min(MAGIC.len());
            if self.input.get(..start) != MAGIC.get(..start) {
                return Err(SnapshotError::NotASnapshot);
            }
            if self.input.len() < MAGIC.len() + 2 {
                return Ok(());
            }
            self.input.advance(MAGIC.len());
            match self.input.get_u16() {
                VERSION => {}
                found => {
                    return Err(SnapshotError::NewerVersion {
                        found,
                        supported: VERSION,
                    });
                }
            }
            self.offset = 8;
            self.has_started = true;
        }
        while let Some((head, _)) = self.input.split_first_chunk::<4>() {
            let head = *head;
            let len = u32::from_be_bytes(head) as usize;
            if len == 0 || len > BLOCK_PAYLOAD_BYTES {
                return Err(self.damaged("invalid block length"));
            }
            if self.has_ended {
                return Err(self.damaged("unexpected data after the end"));
            }
            if self.input.len() < BLOCK_HEAD_BYTES + len {
                return Ok(());
            }
            self.input.advance(4);
            let crc = self.input.get_u32();
            let payload = self.input.split_to(len);
            self.crc = crc32c::crc32c_append(self.crc, &head);
            self.crc = crc32c::crc32c_append(self.crc, &payload);
            if crc != self.crc {
                return Err(self.damaged("checksum does not match"));
            }
            self.payload.extend_from_slice(&payload);
            self.decode_records(out)?;
            self.offset += (BLOCK_HEAD_BYTES + len) as u64;
        }
        Ok(())
    }

    /// Decodes and checks the complete records in `payload`. A record may span several blocks.
    fn decode_records(&mut self, out: &mut Vec<SnapshotItem>) -> Result<(), SnapshotError> {
        if self.info.is_none() {
            match take_head(&mut self.payload) {
                Ok(None) => return Ok(()),
                Ok(head) => self.info = head,
                Err(reason) => return Err(self.damaged(reason)),
            }
        }
        loop {
            if self.has_ended {
                return match self.payload.is_empty() {
                    true => Ok(()),
                    false => Err(self.damaged("unexpected data after the end")),
                };
            }
            match take_record(&mut self.payload) {
                Ok(None) => return Ok(()),
                Ok(Some(Record::Item(item))) => {
                    if let Some(info) = &mut self.info {
                        match &item {
                            SnapshotItem::Meta(..) => info.meta_records += 1,
                            SnapshotItem::Row(tenant, row) => {
                                if info.tenants.binary_search(tenant).is_err() {
                                    return Err(self
                                        .damaged("row of a tenant that the header does not list"));
                                }
                                let row_key = Some((*tenant, row.revision));
                                if self.last >= row_key {
                                    return Err(self.damaged("rows are not in order"));
                                }
                                self.last = row_key;
                                info.rows += 1;
                            }
                        }
                    }
                    out.push(item);
                    self.yielder.tick();
                }
                Ok(Some(Record::End { meta, rows })) => {
                    let counted = self.info.as_ref().map(|i| (i.meta_records, i.rows));
                    if counted != Some((meta, rows)) {
                        return Err(self.damaged("number of records does not match"));
                    }
                    self.has_ended = true;
                }
                Err(reason) => return Err(self.damaged(reason)),
            }
        }
    }
}

/// Removes the header, `None` if it is incomplete.
fn take_head(payload: &mut BytesMut) -> Result<Option<SnapshotInfo>, &'static str> {
    // Index, term and cluster id take 24 bytes. The number of tenants and their ids follow.
    let Some(&count) = payload.get(24..).and_then(|p| p.first_chunk::<4>()) else {
        return Ok(None);
    };
    let count = u32::from_be_bytes(count) as usize;
    if count > TENANTS_MAX {
        return Err("invalid number of tenants");
    }
    if payload.len() - 28 < count * 4 {
        return Ok(None);
    }
    let position = LogPosition {
        index: payload.get_u64(),
        term: payload.get_u64(),
    };
    if position.index.max(position.term) > POSITION_MAX {
        return Err("invalid log position");
    }
    let cluster_id = payload.get_u64();
    payload.advance(4);
    let tenants: Vec<_> = (0..count).map(|_| TenantId(payload.get_u32())).collect();
    if !tenants.is_sorted_by(|a, b| a < b) {
        return Err("tenants are not in order");
    }
    Ok(Some(SnapshotInfo {
        position,
        cluster_id,
        tenants,
        meta_records: 0,
        rows: 0,
    }))
}

enum Record {
    Item(SnapshotItem),
    End { meta: u64, rows: u64 },
}

/// Removes the next record, `None` if it is incomplete. The offsets follow the layout in [`super`].
fn take_record(payload: &mut BytesMut) -> Result<Option<Record>, &'static str> {
    let u32_at = |payload: &BytesMut, at: usize| {
        let bytes = payload.get(at..at + 4)?.try_into().ok()?;
        Some(u32::from_be_bytes(bytes) as usize)
    };
    match payload.first() {
        None => Ok(None),
        Some(&TAG_META) => {
            let (Some(key), Some(value)) = (u32_at(payload, 1), u32_at(payload, 5)) else {
                return Ok(None);
            };
            if key.max(value) > RECORD_MAX_BYTES {
                return Err("invalid record length");
            }
            if payload.len() < 9 + key + value {
                return Ok(None);
            }
            payload.advance(9);
            let body = Bytes::copy_from_slice(&payload.split_to(key + value));
            let item = SnapshotItem::Meta(body.slice(..key), body.slice(key..));
            Ok(Some(Record::Item(item)))
        }
        Some(&TAG_ROW) => {
            let Some(len) = u32_at(payload, 17) else {
                return Ok(None);
            };
            if len > RECORD_MAX_BYTES {
                return Err("invalid record length");
            }
            if payload.len() < 21 + len {
                return Ok(None);
            }
            payload.advance(1);
            let tenant = TenantId(payload.get_u32());
            let revision = Revision {
                main: payload.get_i64(),
                sub: payload.get_u32(),
            };
            payload.advance(4);
            if revision.main < 0 {
                return Err("invalid revision");
            }
            let record = Bytes::copy_from_slice(&payload.split_to(len));
            let row = decode_record(revision, &record)?;
            Ok(Some(Record::Item(SnapshotItem::Row(tenant, row))))
        }
        Some(&TAG_END) => {
            if payload.len() < 17 {
                return Ok(None);
            }
            payload.advance(1);
            Ok(Some(Record::End {
                meta: payload.get_u64(),
                rows: payload.get_u64(),
            }))
        }
        Some(_) => Err("unknown record type"),
    }
}
