//! Writes the platform's snapshot. It keeps one chunk and one tenant's records in memory.

use super::{
    Chunk, FENCE, HEAD_BUCKET, Item, REGISTRY_BUCKET, REGISTRY_HASH, STREAM_BUCKET, STREAM_HEADER,
    registry_hash, stream_name,
};
use crate::file::ExportError;
use crate::file::bolt::{BucketWriter, FileWriter};
use crate::file::encryption::{Cipher, KeySet};
use holdfast_runtime::threads::CpuYielder;
use holdfast_state::{Origin, Registry, TenantImage, TenantRecords, stored_revision};
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Row, TenantId};
use prost::Message;
use std::io::{self, Seek, Write};
use std::sync::Arc;

/// A chunk ends with the item that takes its memory above this.
const CHUNK_BYTES: usize = 256 << 10;

/// Adds the platform's buckets. Without `keys`, the other tenants are only listed.
pub(crate) fn write<W: Write + Seek>(
    file: &mut FileWriter<W>,
    view: &Arc<StoreView>,
    default: &TenantImage,
    keys: Option<&KeySet>,
    excluded: &[TenantId],
) -> Result<(), ExportError> {
    let registry = Registry::read(view)?;
    let mut records = registry.to_records();
    records.sort_unstable();
    let hash = registry_hash(&records);
    file.add_all(REGISTRY_BUCKET, records)?;
    let cluster_id = default.origin.cluster_id;
    let name = stream_name(cluster_id, default.records.revision, &hash);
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
            let image = if excluded.contains(&id) {
                // A restored cluster then keeps it closed, and neither forgets it nor serves it empty.
                let reset =
                    TenantImage::of_reset(id, stored_revision(view, id)?, Origin::default());
                reset.map_err(io::Error::other)?
            } else if view.is_quarantined(id) {
                return Err(ExportError::Quarantined(id));
            } else {
                TenantImage::of_store(view, id, cluster_id)?
            };
            stream.add_tenant(&image)?;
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
    fn add_tenant(&mut self, image: &TenantImage) -> io::Result<()> {
        let tenant = image.id.0;
        for (key, value) in image.stored_records(image.id) {
            self.add(Item {
                tenant,
                key,
                value,
                ..Item::default()
            })?;
        }
        let item = |row: Row, is_staged| Item {
            tenant,
            key: row.key,
            value: row.value,
            revision: Some(row.revision.main),
            sub_revision: row.revision.sub,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            tombstone: row.tombstone,
            writer: row.writer,
            is_staged,
        };
        image.rows().read(&mut |row| self.add(item(row, false)))?;
        // A restored cluster finishes a running rollback.
        (image.rows()).read_rollback_parts(&mut |row| self.add(item(row, true)))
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
