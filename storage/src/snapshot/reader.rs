//! Reads a view of the store, and encodes it as a snapshot stream.

use super::{BLOCK_PAYLOAD_BYTES, MAGIC, TAG_END, TAG_META, TAG_ROW, VERSION};
use crate::{
    REQUESTED_QUARANTINE, RecordKind,
    backend::{ReadError, RowScan, StoreView, encode_record},
    planted::{Defect, is_planted},
    types::{Revision, TenantId},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_runtime::threads::CpuYielder;

/// The stream of one [`StoreView`]: an iterator of chunks of at most 256 KiB. It holds one chunk in
/// memory (more only for a row that is larger). Ends after the first error.
pub struct SnapshotReader {
    view: StoreView,
    tenants: std::vec::IntoIter<TenantId>,
    current: Option<(TenantId, RowScan)>,
    meta: std::vec::IntoIter<(Bytes, Bytes)>,
    /// Encoded records that are in no block yet.
    pending: BytesMut,
    crc: u32,
    has_started: bool,
    has_ended: bool,
    meta_count: u64,
    row_count: u64,
    yielder: CpuYielder,
}

impl SnapshotReader {
    /// Begins a stream. The rows and queued commands of a tenant in quarantine are left out, unless
    /// only a setting holds it back. Its quarantine record then gets an empty value, which tells
    /// the receiver that they are missing.
    ///
    /// # Errors
    /// [`ReadError`] if the tenants or state records cannot be read.
    pub fn new(view: StoreView, cluster_id: u64) -> Result<SnapshotReader, ReadError> {
        let mut omitted = view.quarantined_tenants()?;
        for (key, cause) in view.meta(&[RecordKind::Quarantine as u8])? {
            if let Some((_, tenant)) = RecordKind::of_key(&key)
                && cause == REQUESTED_QUARANTINE
                && !view.is_damaged(tenant)
                && !is_planted(Defect::HeldCountsAsDamaged)
            {
                omitted.remove(&tenant);
            }
        }
        let (mut tenants, mut meta) = (view.tenants()?, view.meta_without_commands_of(&omitted)?);
        tenants.retain(|tenant| !omitted.contains(&tenant.owner()));
        for (key, value) in &mut meta {
            if let Some((RecordKind::Quarantine, tenant)) = RecordKind::of_key(key)
                && omitted.contains(&tenant)
            {
                value.clear();
            }
        }
        Ok(SnapshotReader::begin(view, cluster_id, tenants, meta))
    }

    /// Begins a stream with the rows and records of one tenant.
    ///
    /// # Errors
    /// [`ReadError`] if its state records cannot be read.
    pub fn of_tenant(
        view: StoreView,
        cluster_id: u64,
        tenant: TenantId,
    ) -> Result<SnapshotReader, ReadError> {
        let meta = view.records_of(tenant)?;
        Ok(SnapshotReader::begin(
            view,
            cluster_id,
            tenant.with_staging().into(),
            meta,
        ))
    }

    fn begin(
        view: StoreView,
        cluster_id: u64,
        tenants: Vec<TenantId>,
        meta: Vec<(Bytes, Bytes)>,
    ) -> SnapshotReader {
        let position = view.position();
        let mut pending = BytesMut::with_capacity(BLOCK_PAYLOAD_BYTES + 1024);
        pending.put_u64(position.index);
        pending.put_u64(position.term);
        pending.put_u64(cluster_id);
        pending.put_u32(tenants.len() as u32);
        for tenant in &tenants {
            pending.put_u32(tenant.0);
        }
        SnapshotReader {
            view,
            tenants: tenants.into_iter(),
            current: None,
            meta: meta.into_iter(),
            pending,
            crc: 0,
            has_started: false,
            has_ended: false,
            meta_count: 0,
            row_count: 0,
            yielder: CpuYielder::default(),
        }
    }

    /// Appends the next record; returns false at the end.
    fn append(&mut self) -> Result<bool, ReadError> {
        if let Some((key, value)) = self.meta.next() {
            self.pending.put_u8(TAG_META);
            self.pending.put_u32(key.len() as u32);
            self.pending.put_u32(value.len() as u32);
            self.pending.extend_from_slice(&key);
            self.pending.extend_from_slice(&value);
            self.meta_count += 1;
            return Ok(true);
        }
        loop {
            if let Some((tenant, rows)) = &mut self.current {
                if let Some(row) = rows.next() {
                    let row = row?;
                    let record = encode_record(&row);
                    self.pending.put_u8(TAG_ROW);
                    self.pending.put_u32(tenant.0);
                    self.pending.put_i64(row.revision.main);
                    self.pending.put_u32(row.revision.sub);
                    self.pending.put_u32(record.len() as u32);
                    self.pending.extend_from_slice(&record);
                    self.row_count += 1;
                    return Ok(true);
                }
                self.current = None;
            }
            let Some(tenant) = self.tenants.next() else {
                return Ok(false);
            };
            let rows = self.view.scan(tenant, Revision::first(0), i64::MAX);
            self.current = Some((tenant, rows));
        }
    }

    fn block(&mut self) -> Bytes {
        let len = self.pending.len().min(BLOCK_PAYLOAD_BYTES);
        let mut out = BytesMut::with_capacity(len + 16);
        if !self.has_started {
            self.has_started = true;
            out.extend_from_slice(&MAGIC);
            out.put_u16(VERSION);
        }
        let head = (len as u32).to_be_bytes();
        self.crc = crc32c::crc32c_append(self.crc, &head);
        self.crc = crc32c::crc32c_append(self.crc, &self.pending[..len]);
        out.extend_from_slice(&head);
        out.put_u32(self.crc);
        out.extend_from_slice(&self.pending[..len]);
        self.pending.advance(len);
        out.freeze()
    }
}

impl Iterator for SnapshotReader {
    type Item = Result<Bytes, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.has_ended && self.pending.len() < BLOCK_PAYLOAD_BYTES {
            match self.append() {
                Ok(true) => self.yielder.tick(),
                Ok(false) => {
                    self.has_ended = true;
                    self.pending.put_u8(TAG_END);
                    self.pending.put_u64(self.meta_count);
                    self.pending.put_u64(self.row_count);
                }
                Err(error) => {
                    self.has_ended = true;
                    self.pending.clear();
                    return Some(Err(error));
                }
            }
        }
        (!self.pending.is_empty()).then(|| Ok(self.block()))
    }
}
