//! Writes the platform's snapshot. It keeps one chunk and one tenant's records in memory.

use super::{
    Chunk, FENCE, HEAD_BUCKET, Item, REGISTRY_BUCKET, REGISTRY_HASH, STREAM_BUCKET, STREAM_HEADER,
    registry_hash, stream_name,
};
use crate::file::ExportError;
use crate::file::bolt::{BucketWriter, FileWriter};
use crate::file::encryption::{Cipher, KeySet};
use holdfast_runtime::threads::CpuYielder;
use holdfast_state::{Registry, ResetTenant, Rollback, TenantRecords, staging_id, stored_revision};
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Revision, TenantId};
use prost::Message;
use std::io::{self, Seek, Write};

/// A chunk ends with the item that takes its memory above this.
const CHUNK_BYTES: usize = 256 << 10;

/// Adds the platform's buckets. Without `keys`, the other tenants are only listed.
pub(crate) fn write<W: Write + Seek>(
    file: &mut FileWriter<W>,
    view: &StoreView,
    cluster_id: u64,
    keys: Option<&KeySet>,
    excluded: &[TenantId],
) -> Result<(), ExportError> {
    let registry = Registry::read(view)?;
    let mut records = registry.to_records();
    records.sort_unstable();
    let hash = registry_hash(&records);
    file.add_all(REGISTRY_BUCKET, records)?;
    let name = stream_name(cluster_id, stored_revision(view, TenantId::DEFAULT)?, &hash);
    let mut head = vec![(REGISTRY_HASH, hash.into_bytes())];
    let fence = view
        .meta(&TenantRecords::fence_key(TenantId::DEFAULT))?
        .pop();
    head.extend(fence.map(|(_, target)| (FENCE, target.to_vec())));
    if let Some(keys) = keys {
        let (header, cipher) = keys.seal(&name)?;
        head.push((STREAM_HEADER, header));
        let mut stream = TenantStreamWriter {
            file,
            cipher,
            bucket: BucketWriter::default(),
            chunk: Chunk::default(),
            chunk_bytes: 0,
            chunks: 0,
            yielder: CpuYielder::default(),
        };
        for (id, _) in registry
            .iter()
            .filter(|(id, record)| *id != TenantId::DEFAULT && !record.is_elsewhere())
        {
            match excluded.contains(&id) {
                true => stream.add_reset_tenant(view, id)?,
                false => stream.add_tenant(view, id)?,
            }
        }
        stream.end_chunk(true)?;
        stream.file.add(STREAM_BUCKET, stream.bucket)?;
    }
    Ok(file.add_all(HEAD_BUCKET, head)?)
}

struct TenantStreamWriter<'a, W> {
    file: &'a mut FileWriter<W>,
    cipher: Cipher,
    bucket: BucketWriter,
    chunk: Chunk,
    chunk_bytes: usize,
    chunks: u64,
    yielder: CpuYielder,
}

impl<W: Write + Seek> TenantStreamWriter<'_, W> {
    /// Writes an excluded tenant as if it had been reset. A restored cluster then keeps it closed,
    /// instead of forgetting it or serving it empty.
    fn add_reset_tenant(&mut self, view: &StoreView, id: TenantId) -> Result<(), ExportError> {
        let reset = ResetTenant::at(stored_revision(view, id)?);
        for (key, value) in reset.map_err(io::Error::other)?.records(id) {
            self.add(Item {
                tenant: id.0,
                key,
                value,
                ..Item::default()
            })?;
        }
        Ok(())
    }

    fn add_tenant(&mut self, view: &StoreView, id: TenantId) -> Result<(), ExportError> {
        if view.is_quarantined(id) {
            return Err(ExportError::Quarantined(id));
        }
        // A running rollback is saved too, so that a restored cluster can finish it. Its rows are
        // stored under a separate id, the tenant's staging id.
        let rollback = Rollback::running_in(view, id)?;
        let owners = [Some(id), rollback.is_some().then(|| staging_id(id))];
        for (key, value) in TenantRecords::stored(view, id)?.into_iter().chain(rollback) {
            self.add(Item {
                tenant: id.0,
                key,
                value,
                ..Item::default()
            })?;
        }
        let rows = |owner| {
            view.scan(owner, Revision::first(0), i64::MAX)
                .map(move |row| (owner, row))
        };
        for (owner, row) in owners.into_iter().flatten().flat_map(rows) {
            let row = row?;
            self.add(Item {
                tenant: id.0,
                key: row.key,
                value: row.value,
                revision: Some(row.revision.main),
                sub_revision: row.revision.sub,
                create_revision: row.create_revision,
                version: row.version,
                lease: row.lease,
                tombstone: row.tombstone,
                writer: row.writer,
                is_staged: owner != id,
            })?;
        }
        Ok(())
    }

    fn add(&mut self, item: Item) -> io::Result<()> {
        self.chunk_bytes += size_of::<Item>() + item.key.len() + item.value.len();
        self.chunk.items.push(item);
        self.yielder.tick();
        if self.chunk_bytes >= CHUNK_BYTES {
            self.end_chunk(false)?;
        }
        Ok(())
    }

    fn end_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let mut bytes = self.chunk.encode_to_vec();
        self.cipher.encrypt(&mut bytes, is_last)?;
        self.chunk.items.clear();
        self.chunk_bytes = 0;
        self.chunks += 1;
        self.bucket
            .put(self.file, &self.chunks.to_be_bytes(), &bytes)
    }
}
