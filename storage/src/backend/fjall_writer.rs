//! Writes to fjall, and tracks how far its journals are valid.

use super::{
    StoreOptions,
    anchor::shown,
    bulk,
    direct::TableRows,
    engine::FjallEngine,
    errors::PersistError,
    journal_sync::{JournalSync, SyncFault},
    keys::{PENDING_KEY, applied_key, meta_key, row_key},
    mark::{JournalMark, Mark},
    persist::{Batch, BatchRow},
};
use crate::{
    disk::{DiskSpace, Purpose, has_no_room_for, is_disk_full, space_at},
    types::LogPosition,
};
use fjall::{AbstractTree, OwnedWriteBatch, PersistMode};
use holdfast_threads::CpuYielder;
use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

/// fjall blocks inside a commit, without checking whether its workers are alive, once 4 buffers
/// wait for a flush or level 0 has 30 runs. This store waits earlier, where it can check.
const SEALED_MEMTABLES_MAX: usize = 2;
const LEVEL_0_RUNS_MAX: usize = 24;
const ENGINE_BUSY_PAUSE: Duration = Duration::from_millis(2);
/// The approximate size of the largest table that the engine writes at once.
const TABLE_BYTES: u64 = 64 << 20;
/// If the engine stops again within this time and the disk is not full, the disk is failing.
const UNEXPLAINED_INTERVAL: Duration = Duration::from_secs(5);
/// After a failure, rows go through the journal for this long. Its small batches still fit if a
/// quota is nearly used up, which the disk's figures do not show.
const JOURNAL_ONLY_TIME: Duration = Duration::from_secs(60);

/// The only writer of its engine.
pub(super) struct FjallWriter {
    pub(super) engine: Arc<FjallEngine>,
    pub(super) mark_path: PathBuf,
    /// The number of the last batch (see [`super::keys::APPLIED_PREFIX`]).
    pub(super) batch: u64,
    /// The position in the last batch.
    pub(super) applied: LogPosition,
    /// Whether there is a pending record, which the next batch must remove.
    pub(super) is_pending: bool,
    /// Whether the opening has removed the rows of that record, so far only in memory.
    pub(super) has_unflushed_removals: bool,
    /// Whether rows went directly to a table since the meta keyspace was last flushed.
    pub(super) has_new_tables: bool,
    pub(super) journals: JournalSync,
    /// The newest journal when the meta keyspace was last flushed.
    pub(super) tidied: u64,
    /// Set while a received snapshot is written, which nothing uses yet: rows go directly to
    /// tables.
    pub(super) filling: Option<CpuYielder>,
    /// Whether the disk was full since the last successful batch.
    pub(super) had_no_room: bool,
    /// When the files were reopened after a failure.
    pub(super) reopened_at: Option<Instant>,
    /// The engine's first failure. It cannot recover from one.
    pub(super) stopped: Option<Stopped>,
}

#[derive(Clone)]
pub(super) struct Stopped {
    no_space: bool,
    reason: String,
}

impl FjallWriter {
    /// Writes a batch and returns the number of rows in it.
    pub(super) fn write(
        &mut self,
        changes: &Batch<'_>,
        options: &StoreOptions,
    ) -> Result<usize, PersistError> {
        self.check_space(changes, options)?;
        self.wait_until_ready()?;
        self.write_unchecked(changes)
    }

    /// Whether [`FjallWriter::write_directly`] may be used for `rows`.
    pub(super) fn takes_directly(&self, rows: &TableRows<'_>, options: &StoreOptions) -> bool {
        let has_room = |space: DiskSpace| {
            let reserve = options.reserve_bytes;
            let reserve = reserve.unwrap_or_else(|| space.reserve(Purpose::Optional));
            space.free >= reserve.saturating_add(2 * rows.bytes as u64)
        };
        self.filling.is_none()
            && self
                .reopened_at
                .is_none_or(|at| at.elapsed() > JOURNAL_ONLY_TIME)
            && !self.has_unflushed_removals
            // Otherwise the table would queue further work without waiting for any, and two threads
            // would write manifests: after a failed sync, one could overwrite the other's.
            && self.engine.is_worker_idle()
            && space_at(self.engine.dir()).is_ok_and(has_room)
    }

    /// Writes `rows` directly to a table, and then `others`, the remaining changes of their chunks.
    /// Returns `false` if neither was written, because the engine's worker has become busy.
    pub(super) fn write_directly(
        &mut self,
        rows: &TableRows<'_>,
        others: &Batch<'_>,
    ) -> Result<bool, PersistError> {
        let is_written = self.write_pending_table(rows)?;
        if is_written {
            self.write_unchecked(others)?;
        }
        Ok(is_written)
    }

    /// Until the next batch, opening the store removes these rows again.
    pub(super) fn write_pending_table(
        &mut self,
        rows: &TableRows<'_>,
    ) -> Result<bool, PersistError> {
        self.wait_until_ready()?;
        let engine = Arc::clone(&self.engine);
        let mut batch = engine.db.batch();
        batch.insert(&engine.meta, PENDING_KEY, rows.pending_record());
        self.commit(batch, self.applied)?;
        (self.is_pending, self.has_new_tables) = (true, true);
        // With the table, fjall also flushes its buffer of rows, without syncing their batches.
        self.sync_journal()?;
        // The worker's queue is not visible, but it has very likely begun its next job by now.
        if !self.engine.is_worker_idle() {
            return Ok(false);
        }
        self.hand_over()?;
        bulk::write_table(&engine.rows, rows.encoded(), &mut CpuYielder::default())
            .map_err(|e| self.stop(&e))?;
        Ok(true)
    }

    fn write_unchecked(&mut self, changes: &Batch<'_>) -> Result<usize, PersistError> {
        let engine = Arc::clone(&self.engine);
        let mut batch = OwnedWriteBatch::with_capacity(engine.db.clone(), changes.items() + 4);
        match &mut self.filling {
            Some(yielder) if changes.drops.is_empty() && bulk::is_table(&changes.rows) => {
                bulk::write_table(&engine.rows, changes.rows.iter().cloned(), yielder)
                    .map_err(|e| self.stop(&e))?;
            }
            _ => {
                for (tenant, revision, record) in &changes.rows {
                    batch.insert(&engine.rows, row_key(*tenant, *revision), record.clone());
                }
            }
        }
        for &(tenant, revision) in &changes.drops {
            batch.remove(&engine.rows, row_key(tenant, revision));
        }
        for (key, value) in &changes.meta {
            match value {
                Some(value) => batch.insert(&engine.meta, meta_key(key), value.clone()),
                None => batch.remove(&engine.meta, meta_key(key)),
            }
        }
        if self.is_pending {
            batch.remove(&engine.meta, PENDING_KEY);
        }
        self.commit(batch, changes.position)?;
        (self.had_no_room, self.is_pending) = (false, false);
        Ok(changes.rows.len() + changes.drops.len())
    }

    /// Adds the applied record, and writes the batch to the operating system.
    fn commit(
        &mut self,
        batch: OwnedWriteBatch,
        position: LogPosition,
    ) -> Result<(), PersistError> {
        let mut batch = batch.durability(Some(PersistMode::Buffer));
        let meta = &self.engine.meta;
        batch.remove(meta, applied_key(self.batch));
        batch.insert(meta, applied_key(self.batch + 1), position_bytes(position));
        batch.commit().map_err(|e| self.stop(&e))?;
        self.journals
            .follow_rotation()
            .map_err(|e| self.stop(&fjall::Error::Io(e)))?;
        self.batch += 1;
        self.applied = position;
        Ok(())
    }

    /// Writes rows directly to tables. The next [`FjallWriter::write`] checks the disk's reserve.
    pub(super) fn write_tables(
        &mut self,
        rows: impl Iterator<Item = BatchRow> + Send,
    ) -> Result<(), PersistError> {
        bulk::write_tables(&self.engine.rows, rows).map_err(|e| self.stop(&e))
    }

    pub(super) fn checkpoint(&mut self, persisted: LogPosition) -> Result<(), PersistError> {
        self.hand_over()?;
        let journals = match self.journals.sync() {
            Ok(journals) => journals,
            Err(SyncFault::Sync(source)) => return Err(self.stop(&fjall::Error::Io(source))),
            Err(SyncFault::Read(path, source)) => {
                let path = shown(&path);
                return Err(PersistError::Mark { path, source });
            }
            Err(SyncFault::Broken {
                path,
                offset,
                reason,
            }) => {
                return Err(PersistError::Journal {
                    path: shown(&path),
                    offset,
                    reason,
                });
            }
        };
        // A worker may have failed meanwhile. Its data would then be missing from the tables.
        self.hand_over()?;
        let newest = journals.last().map_or(0, |j| j.id);
        self.write_mark(persisted, journals)?;
        // fjall deletes a sealed journal only when all its data is in tables. Rows get there by
        // themselves, but the few records of the meta keyspace would stay in memory and keep every
        // journal. So they are flushed once per journal. fjall also needs a flush to begin a new
        // journal and to forget old lists of tables, and direct tables cause none.
        if newest > self.tidied || self.has_new_tables {
            self.rotate_meta()?;
            (self.tidied, self.has_new_tables) = (newest, false);
        }
        Ok(())
    }

    /// Makes a checkpoint of what the opening has synced. Nothing must have been written since.
    /// Unlike [`FjallWriter::checkpoint`], this works if a worker of fjall has failed meanwhile.
    pub(super) fn checkpoint_opened(&self, persisted: LogPosition) -> Result<(), PersistError> {
        self.write_mark(persisted, self.journals.synced())
    }

    fn write_mark(
        &self,
        position: LogPosition,
        journals: Vec<JournalMark>,
    ) -> Result<(), PersistError> {
        let mark = Mark { position, journals };
        mark.write(&self.mark_path).map_err(|source| {
            let path = shown(&self.mark_path);
            if is_disk_full(&source) {
                PersistError::NoSpace { path }
            } else {
                PersistError::Mark { path, source }
            }
        })
    }

    /// Syncs the journal without making a checkpoint.
    pub(super) fn sync_journal(&mut self) -> Result<(), PersistError> {
        self.check_running()?;
        let synced = self.journals.sync_newest();
        synced.map_err(|e| self.stop(&fjall::Error::Io(e)))
    }

    /// Flushes the buffer of the meta keyspace.
    pub(super) fn rotate_meta(&mut self) -> Result<(), PersistError> {
        let rotated = self.engine.meta.rotate_memtable();
        rotated.map(drop).map_err(|e| self.stop(&e))
    }

    /// Makes fjall write its buffer to the operating system. Fails if one of its workers has died.
    fn hand_over(&mut self) -> Result<(), PersistError> {
        self.check_running()?;
        self.engine
            .db
            .persist(PersistMode::Buffer)
            .map_err(|e| self.stop(&e))
    }

    pub(super) fn check_running(&self) -> Result<(), PersistError> {
        match &self.stopped {
            None => Ok(()),
            Some(stopped) => Err(stopped.error(&self.engine)),
        }
    }

    fn check_space(
        &mut self,
        changes: &Batch<'_>,
        options: &StoreOptions,
    ) -> Result<(), PersistError> {
        let Ok(space) = space_at(self.engine.dir()) else {
            return Ok(());
        };
        let purpose = if self.filling.is_some() {
            Purpose::Optional
        } else {
            Purpose::Reclaim
        };
        let reserve = options
            .reserve_bytes
            .unwrap_or_else(|| space.reserve(purpose));
        // The batch goes to the journal now and to a table later.
        let needed = reserve.saturating_add(2 * changes.bytes as u64);
        if space.free < needed {
            self.had_no_room = true;
            return Err(PersistError::NoSpace {
                path: shown(self.engine.dir()),
            });
        }
        Ok(())
    }

    fn wait_until_ready(&mut self) -> Result<(), PersistError> {
        if self.has_unflushed_removals {
            let rotated = self.engine.rows.rotate_memtable();
            rotated.map_err(|e| self.stop(&e))?;
            self.wait_while(|engine| engine.rows.sealed_memtable_count() > 0)?;
            self.has_unflushed_removals = false;
        }
        self.wait_while(|engine| {
            engine.rows.sealed_memtable_count() >= SEALED_MEMTABLES_MAX
                || engine.meta.sealed_memtable_count() >= SEALED_MEMTABLES_MAX
                || engine.rows.tree.l0_run_count() >= LEVEL_0_RUNS_MAX
        })
    }

    fn wait_while(&mut self, is_busy: impl Fn(&FjallEngine) -> bool) -> Result<(), PersistError> {
        while is_busy(&self.engine) {
            self.hand_over()?;
            std::thread::sleep(ENGINE_BUSY_PAUSE);
        }
        Ok(())
    }

    /// fjall refuses all writes after a failed one, so this is permanent. Staged changes stay
    /// readable.
    fn stop(&mut self, error: &fjall::Error) -> PersistError {
        let no_space = match error {
            fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) => is_disk_full(e),
            // A worker met the error, and only "poisoned" is reported here. The disk may have been
            // full for a moment and have room again. Any other failure will recur.
            fjall::Error::Poisoned => {
                self.had_no_room
                    || self
                        .reopened_at
                        .is_none_or(|at| at.elapsed() > UNEXPLAINED_INTERVAL)
                    || space_at(self.engine.dir())
                        .is_ok_and(|space| !space.has_room(Purpose::Growth, 0))
                    // The quota of this user may end before the disk does.
                    || has_no_room_for(self.engine.dir(), TABLE_BYTES)
            }
            _ => false,
        };
        let reason = match error {
            fjall::Error::Poisoned => "a write failed before".to_owned(),
            fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) => e.to_string(),
            error => error.to_string(),
        };
        self.stop_because(no_space, reason)
    }

    /// Refuses all further writes until the store is reopened.
    pub(super) fn stop_because(&mut self, no_space: bool, reason: String) -> PersistError {
        tracing::error!(path = %shown(self.engine.dir()).display(), error = %reason, no_space, "store stopped writing");
        let stopped = Stopped { no_space, reason };
        let error = stopped.error(&self.engine);
        self.stopped = Some(stopped);
        error
    }
}

impl Stopped {
    fn error(&self, engine: &FjallEngine) -> PersistError {
        PersistError::Stopped {
            path: shown(engine.dir()),
            no_space: self.no_space,
            reason: self.reason.clone(),
        }
    }
}

pub(super) fn position_bytes(position: LogPosition) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&position.index.to_be_bytes());
    bytes[8..].copy_from_slice(&position.term.to_be_bytes());
    bytes
}

pub(super) fn parse_position(bytes: &[u8]) -> Option<LogPosition> {
    let (index, term) = bytes.split_first_chunk::<8>()?;
    Some(LogPosition {
        index: u64::from_be_bytes(*index),
        term: u64::from_be_bytes(term.try_into().ok()?),
    })
}
