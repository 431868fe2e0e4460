//! Moves staged changes to the engine.

use super::{
    StoreOptions,
    batch::Batch,
    cache::RowCache,
    engine::Engine,
    errors::PersistError,
    external::ExternalEngine,
    files::{FileWriter, KEY_BYTES_MAX},
    record,
    staged::{Chunk, StagedChanges},
};
use crate::planted::{Defect, is_planted};
use crate::types::LogPosition;
use std::sync::Arc;

/// The rows of a larger batch are cached only if the cache has grown. They would evict all other
/// rows from the small cache.
const CACHED_BATCH_BYTES_MAX: usize = 512 << 10;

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
    /// The raft log has recorded the snapshot, but there was no disk space to clear the flag
    /// `installed` in the file `current`.
    pub(super) recorded: bool,
    /// Replaced engines that may still have readers.
    pub(super) retired: Vec<Engine>,
}

/// The writing side of an [`Engine`].
pub(super) enum Writer {
    Files(Box<FileWriter>),
    External(Arc<dyn ExternalEngine>),
}

impl<'a> Batch<'a> {
    /// Combines chunks into one batch. Rows that the same batch drops are left out.
    fn new(group: &'a [Arc<Chunk>], persisted: LogPosition) -> Batch<'a> {
        let mut batch = Batch {
            position: persisted,
            ..Batch::default()
        };
        for chunk in group {
            batch.drops.extend(&chunk.drops);
            batch.meta.extend(&chunk.meta);
            batch.erased.extend(&chunk.erased);
            if !is_planted(Defect::AppliedBehind) {
                batch.position = batch.position.max(chunk.position);
            }
        }
        batch.drops.sort_unstable();
        let mut runs: Vec<_> = group.iter().flat_map(|chunk| &chunk.rows).collect();
        runs.retain(|(tenant, _)| !batch.erased.contains(&tenant.owner()));
        runs.sort_by_key(|(tenant, _)| **tenant);
        for (&tenant, run) in runs {
            batch.rows.extend(run.rows.iter().map(|row| (tenant, row)));
        }
        let tombstones = group.iter().flat_map(|chunk| &chunk.tombstones);
        let kept = tombstones.filter(|(tenant, _)| !batch.erased.contains(&tenant.owner()));
        batch.tombstones = kept.map(|(tenant, all)| (*tenant, &**all)).collect();
        batch.tombstones.sort_by_key(|(tenant, _)| *tenant);
        batch.position.index += u64::from(is_planted(Defect::AppliedAhead));
        batch
    }

    fn check(&self) -> Result<(), PersistError> {
        match self.meta.keys().find(|k| k.len() > KEY_BYTES_MAX) {
            Some(key) => Err(PersistError::MetaKeyTooLong {
                len: key.len(),
                max: KEY_BYTES_MAX,
            }),
            None => Ok(()),
        }
    }
}

impl Writer {
    pub(super) fn engine(&self) -> Engine {
        match self {
            Writer::Files(writer) => Engine::Files(Arc::clone(&writer.engine)),
            Writer::External(engine) => Engine::External(Arc::clone(engine)),
        }
    }

    fn check_running(&mut self) -> Result<(), PersistError> {
        match self {
            Writer::Files(writer) => writer.check_running(),
            Writer::External(_) => Ok(()),
        }
    }

    /// Refuses all further writes.
    pub(super) fn stop(&mut self, reason: &str) {
        match self {
            Writer::Files(writer) => {
                writer.stop(reason);
            }
            // Only a switch of generations with an unknown result stops a writer, which cannot
            // happen with an external engine.
            Writer::External(_) => {}
        }
    }

    fn write(&mut self, batch: &Batch<'_>, options: &StoreOptions) -> Result<(), PersistError> {
        batch.check()?;
        match self {
            Writer::Files(writer) => writer.write(batch, options),
            Writer::External(engine) => engine.write(batch),
        }
    }

    /// Prepares received contents to replace those of `old`, whose erasures they continue.
    pub(super) fn take_over_from(&mut self, old: &Writer) {
        if let (Writer::Files(new), Writer::Files(old)) = (self, old) {
            new.purpose = old.purpose;
            old.erasures()
                .into_iter()
                .for_each(|tenant| new.begin_erasure(tenant));
        }
    }

    pub(super) fn checkpoint(&mut self, persisted: LogPosition) -> Result<(), PersistError> {
        match self {
            Writer::Files(writer) => writer.checkpoint(persisted),
            Writer::External(_) if is_planted(Defect::CutBeyondCheckpoint) => Ok(()),
            Writer::External(engine) => engine.sync(),
        }
    }
}

impl Persister {
    pub(super) fn persist(
        &mut self,
        staged: &StagedChanges,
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
            let (count, rows) = self.write_batch(rest, cache, options)?;
            let (group, later) = rest.split_at(count);
            moved.rows += rows;
            moved.bytes += group.iter().map(|chunk| chunk.bytes).sum::<usize>();
            moved.position = self.persisted;
            staged.unpin(count);
            rest = later;
        }
        Ok(moved)
    }

    /// Writes at least one of `chunks` as one batch. Returns the numbers of chunks and rows.
    fn write_batch(
        &mut self,
        chunks: &[Arc<Chunk>],
        cache: &RowCache,
        options: &StoreOptions,
    ) -> Result<(usize, usize), PersistError> {
        let mut bytes = 0;
        let fitting = chunks.iter().take_while(|chunk| {
            bytes += chunk.bytes;
            bytes <= options.max_batch_bytes
        });
        let mut count = fitting.count().max(1);
        let mut batch = Batch::new(&chunks[..count], self.persisted);
        let mut written = self.writer.write(&batch, options);
        // Drops must not wait behind rows that do not fit. Those are often the tombstones of the
        // same keys, which a batch that includes their drops need not write.
        if let Err(PersistError::NoSpace { .. }) = written
            && let Some(last) = chunks.iter().rposition(|chunk| chunk.has_drops())
        {
            count = last + 1;
            batch = Batch {
                is_rescue: true,
                ..Batch::new(&chunks[..count], self.persisted)
            };
            written = self.writer.write(&batch, options);
        }
        written?;
        self.persisted = batch.position;
        update_cache(&batch, cache, self.writer.engine().generation());
        let tombstones: usize = batch.tombstones.iter().map(|(_, all)| all.count()).sum();
        Ok((count, batch.rows.len() + tombstones + batch.drops.len()))
    }

    pub(super) fn checkpoint(&mut self) -> Result<LogPosition, PersistError> {
        self.writer.checkpoint(self.persisted)?;
        Ok(match &self.writer {
            Writer::Files(writer) => writer.checkpoint_position(),
            Writer::External(_) => self.persisted,
        })
    }
}

/// Leaves the written rows in the cache, and removes the dropped ones, which a read or an earlier
/// batch may have put back.
fn update_cache(batch: &Batch<'_>, cache: &RowCache, generation: u64) {
    if !cache.enabled() {
        return;
    }
    let bytes: usize = batch
        .rows
        .iter()
        .map(|(_, row)| row.key.len() + row.value.len())
        .sum();
    if bytes <= CACHED_BATCH_BYTES_MAX || cache.is_grown() {
        for (tenant, row) in &batch.rows {
            cache.insert(generation, *tenant, row.revision, record::encode(row));
        }
    }
    for &(tenant, revision) in &batch.drops {
        cache.remove(generation, tenant, revision);
    }
}
