//! Moves staged changes to the engine.

use super::{
    StoreOptions,
    cache::RowCache,
    direct::TableRows,
    engine::{Engine, MemoryBatch, MemoryEngine},
    errors::PersistError,
    fjall_writer::FjallWriter,
    keys::META_KEY_MAX_BYTES,
    record,
    staged::{Chunk, Staged},
};
use crate::planted::{Defect, is_planted};
use crate::types::{LogPosition, Revision, TenantId};
use bytes::Bytes;
use holdfast_threads::CpuYielder;
use std::{
    collections::{BTreeMap, HashSet},
    path::PathBuf,
    sync::Arc,
};

/// The result of one [`super::Store::persist`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Persisted {
    /// Everything up to this position is in the engine now.
    pub position: LogPosition,
    /// Rows written or dropped.
    pub rows: usize,
    /// Bytes of staged memory freed.
    pub bytes: usize,
}

/// State that only the persister thread uses.
pub(super) struct Persister {
    pub(super) persisted: LogPosition,
    pub(super) writer: Writer,
    /// The contents came as a snapshot that the raft log may not have recorded.
    pub(super) installed: bool,
    /// The raft log has recorded the snapshot, but there was no disk space to note that.
    pub(super) recorded: bool,
    /// A journal could not be synced since the last checkpoint.
    pub(super) has_failed_sync: bool,
    /// Replaced engines that may still have readers.
    pub(super) retired: Vec<Engine>,
}

/// The writing side of an [`Engine`].
pub(super) enum Writer {
    Fjall(Box<FjallWriter>),
    Memory(Arc<MemoryEngine>),
    /// The files are being reopened, or could not be.
    Closed {
        generation: u64,
    },
}

/// A row as an encoded record.
pub(super) type BatchRow = (TenantId, Revision, Bytes);

/// One atomic write to the engine. All items of a fjall batch have one sequence number, so it must
/// not both write and remove a key.
pub(super) struct Batch<'a> {
    /// The rows to write.
    pub(super) rows: Vec<BatchRow>,
    pub(super) drops: HashSet<(TenantId, Revision)>,
    pub(super) meta: BTreeMap<&'a Bytes, &'a Option<Bytes>>,
    pub(super) position: LogPosition,
    /// The staged memory of these changes.
    pub(super) bytes: usize,
}

impl<'a> Batch<'a> {
    fn without_rows(group: &'a [Arc<Chunk>], persisted: LogPosition) -> Batch<'a> {
        let mut batch = Batch {
            rows: Vec::new(),
            drops: HashSet::new(),
            meta: BTreeMap::new(),
            position: persisted,
            bytes: 0,
        };
        for chunk in group {
            batch.drops.extend(&chunk.drops);
            batch.meta.extend(&chunk.meta);
            if !is_planted(Defect::AppliedBehind) {
                batch.position = batch.position.max(chunk.position);
            }
            batch.bytes += chunk.bytes;
        }
        batch.position.index += u64::from(is_planted(Defect::AppliedAhead));
        batch
    }

    fn new(
        group: &'a [Arc<Chunk>],
        persisted: LogPosition,
        mut filling: Option<&mut CpuYielder>,
    ) -> Batch<'a> {
        let mut batch = Batch::without_rows(group, persisted);
        let of_tenants = || group.iter().flat_map(|chunk| &chunk.rows);
        batch.rows.reserve_exact(
            of_tenants()
                .map(|(_, of_tenant)| of_tenant.rows.len())
                .sum(),
        );
        for (&tenant, of_tenant) in of_tenants() {
            for row in &of_tenant.rows {
                if batch.drops.is_empty() || !batch.drops.contains(&(tenant, row.revision)) {
                    batch.rows.push((tenant, row.revision, record::encode(row)));
                }
                if let Some(yielder) = &mut filling {
                    yielder.tick();
                }
            }
        }
        if filling.is_some() {
            // Tables need ascending keys, but so far only each tenant's rows are in order.
            batch
                .rows
                .sort_by_key(|&(tenant, revision, _)| (tenant, revision));
        }
        batch
    }

    /// The number of items.
    pub(super) fn items(&self) -> usize {
        self.rows.len() + self.drops.len() + self.meta.len()
    }

    fn check(&self) -> Result<(), PersistError> {
        match self.meta.keys().find(|k| k.len() > META_KEY_MAX_BYTES) {
            Some(key) => Err(PersistError::MetaKeyTooLong {
                len: key.len(),
                max: META_KEY_MAX_BYTES,
            }),
            None => Ok(()),
        }
    }
}

impl Writer {
    pub(super) fn engine(&self) -> Engine {
        match self {
            Writer::Fjall(writer) => Engine::Fjall(Arc::clone(&writer.engine)),
            Writer::Memory(engine) => Engine::Memory(Arc::clone(engine)),
            Writer::Closed { generation } => Engine::Closed {
                generation: *generation,
            },
        }
    }

    fn check_running(&self) -> Result<(), PersistError> {
        match self {
            Writer::Fjall(writer) => writer.check_running(),
            Writer::Memory(_) => Ok(()),
            Writer::Closed { .. } => Err(closed()),
        }
    }

    /// Refuses all further writes until the store is reopened.
    pub(super) fn stop(&mut self, reason: &str) {
        match self {
            Writer::Fjall(writer) => {
                writer.stop_because(false, reason.to_owned());
            }
            // In memory, a switch never has an unknown result.
            Writer::Memory(_) | Writer::Closed { .. } => {}
        }
    }

    /// Writes a batch and returns the number of rows in it.
    fn write(&mut self, batch: &Batch<'_>, options: &StoreOptions) -> Result<usize, PersistError> {
        match self {
            Writer::Fjall(writer) => writer.write(batch, options),
            Writer::Memory(engine) => write_to_memory(engine, batch),
            Writer::Closed { .. } => Err(closed()),
        }
    }

    /// Set while a received snapshot is written.
    fn filling(&mut self) -> Option<&mut CpuYielder> {
        match self {
            Writer::Fjall(writer) => writer.filling.as_mut(),
            Writer::Memory(_) | Writer::Closed { .. } => None,
        }
    }

    /// Ends the special mode for received snapshots, since the contents come into use.
    pub(super) fn filled(&mut self) {
        if let Writer::Fjall(writer) = self {
            writer.filling = None;
        }
    }

    pub(super) fn checkpoint(&mut self, persisted: LogPosition) -> Result<(), PersistError> {
        match self {
            Writer::Fjall(writer) => writer.checkpoint(persisted),
            Writer::Memory(_) if is_planted(Defect::CutBeyondCheckpoint) => Ok(()),
            Writer::Memory(engine) => engine.sync(),
            Writer::Closed { .. } => Err(closed()),
        }
    }
}

fn closed() -> PersistError {
    PersistError::Stopped {
        path: PathBuf::new(),
        no_space: false,
        reason: "its files are closed".to_owned(),
    }
}

fn write_to_memory(engine: &MemoryEngine, batch: &Batch<'_>) -> Result<usize, PersistError> {
    let mut rows: Vec<_> = batch
        .rows
        .iter()
        .map(|(tenant, revision, record)| ((*tenant, *revision), Some(record.clone())))
        .collect();
    rows.extend(batch.drops.iter().map(|key| (*key, None)));
    let count = rows.len();
    engine.write(MemoryBatch {
        rows,
        meta: batch
            .meta
            .iter()
            .map(|(key, value)| ((*key).clone(), (*value).clone()))
            .collect(),
        position: batch.position,
    })?;
    Ok(count)
}

impl Persister {
    pub(super) fn persist(
        &mut self,
        staged: &Staged,
        cache: &RowCache,
        options: &StoreOptions,
    ) -> Result<Persisted, PersistError> {
        self.writer.check_running()?;
        let chunks = staged.seal();
        let mut moved = Persisted {
            position: self.persisted,
            ..Persisted::default()
        };
        let mut rest = chunks.as_slice();
        while !rest.is_empty() {
            let (count, rows) = match self.write_directly(rest, cache, options)? {
                Some(written) => written,
                None => self.write_batch(rest, cache, options)?,
            };
            let (group, later) = rest.split_at(count);
            moved.rows += rows;
            moved.bytes += group.iter().map(|chunk| chunk.bytes).sum::<usize>();
            moved.position = self.persisted;
            staged.unpin(count);
            rest = later;
        }
        Ok(moved)
    }

    /// The engine's position, if a write that seemed to fail has arrived before it was reopened.
    fn engine_ahead(&self) -> Option<LogPosition> {
        match &self.writer {
            Writer::Fjall(writer) => Some(writer.applied).filter(|at| *at > self.persisted),
            Writer::Memory(_) | Writer::Closed { .. } => None,
        }
    }

    /// Writes the first of `chunks` with a direct table, if that is possible and worthwhile.
    /// Returns the numbers of chunks and rows.
    fn write_directly(
        &mut self,
        chunks: &[Arc<Chunk>],
        cache: &RowCache,
        options: &StoreOptions,
    ) -> Result<Option<(usize, usize)>, PersistError> {
        // A pending record must not name rows that the engine's position covers.
        let (None, Writer::Fjall(writer)) = (self.engine_ahead(), &mut self.writer) else {
            return Ok(None);
        };
        let rows = TableRows::of(chunks, options.direct_bytes);
        let Some(rows) = rows.filter(|rows| writer.takes_directly(rows, options)) else {
            return Ok(None);
        };
        let others = Batch::without_rows(&chunks[..rows.chunks], self.persisted);
        others.check()?;
        if !writer.write_directly(&rows, &others)? {
            return Ok(None);
        }
        self.persisted = others.position;
        // So many rows would only replace the contents of the small cache.
        if cache.is_grown() {
            for (tenant, revision, record) in rows.encoded() {
                cache.insert(writer.engine.generation(), tenant, revision, record);
            }
        }
        Ok(Some((rows.chunks, rows.count())))
    }

    /// Writes at least one of `chunks` as one batch. Returns the numbers of chunks and rows.
    fn write_batch(
        &mut self,
        chunks: &[Arc<Chunk>],
        cache: &RowCache,
        options: &StoreOptions,
    ) -> Result<(usize, usize), PersistError> {
        // The engine's position must not go back behind the changes that it has.
        let ahead = self.engine_ahead();
        let mut bytes = 0;
        let fitting = chunks.iter().take_while(|chunk| {
            bytes += chunk.bytes;
            bytes <= options.max_batch_bytes || Some(chunk.position) <= ahead
        });
        let count = fitting.count().max(1);
        let batch = Batch::new(&chunks[..count], self.persisted, self.writer.filling());
        batch.check()?;
        let rows = self.writer.write(&batch, options)?;
        self.persisted = batch.position;
        settle_cache(&batch, cache, self.writer.engine().generation());
        Ok((count, rows))
    }

    /// Makes fjall remove the files of replaced tables. It does that when it rotates a buffer, and
    /// only for tables that were replaced before the last writes.
    pub(super) fn forget_old_tables(&mut self, options: &StoreOptions) -> Result<(), PersistError> {
        let position = self.engine_ahead().unwrap_or(self.persisted);
        for _ in 0..2 {
            self.writer
                .write(&Batch::without_rows(&[], position), options)?;
        }
        match &mut self.writer {
            Writer::Fjall(writer) => writer.rotate_meta(),
            Writer::Memory(_) | Writer::Closed { .. } => Ok(()),
        }
    }

    pub(super) fn checkpoint(&mut self) -> Result<LogPosition, PersistError> {
        self.writer.checkpoint(self.persisted)?;
        self.has_failed_sync = false;
        Ok(self.persisted)
    }
}

/// Leaves the written rows in the cache, and removes the dropped ones, which a read or an earlier
/// batch may have put back. While the engine buffers a written row, it shares the cache's memory.
fn settle_cache(batch: &Batch<'_>, cache: &RowCache, generation: u64) {
    if !cache.enabled() {
        return;
    }
    for (tenant, revision, record) in &batch.rows {
        cache.insert(generation, *tenant, *revision, record.clone());
    }
    for &(tenant, revision) in &batch.drops {
        cache.remove(generation, tenant, revision);
    }
}
