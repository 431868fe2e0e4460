//! Replaces the contents of an open store by a received snapshot.

use super::{
    OpenError, Opened, PersistError, Store, StoreOptions, StoreView,
    anchor::real_path,
    generation_storage::GenerationStorage,
    generations::CurrentGeneration,
    persist::{Persister, Writer},
    staged::StagedSnapshot,
};
use crate::disk::is_disk_full;
use crate::snapshot::{InstallError, Installer, SnapshotInfo};
use std::{fmt, io, path::PathBuf, sync::Arc};

/// Why a received snapshot was not installed.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// The switch could not be written. The present contents stay in use.
    #[error("{}: {source}", real_path(path).display())]
    NotSwitched {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// It is unknown whether the switch is on disk. The present contents stay in use, but accept no
    /// more writes. A restart may use either contents, so the process must stop.
    #[error("{}: {source}; it is unknown whether the store or the received snapshot is used after a restart", real_path(path).display())]
    Unknown {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The snapshot was received for another store.
    #[error("the snapshot was received for another store")]
    OtherStore,
}

/// A completely received and verified snapshot, synced on disk, but not yet in use. Dropping it
/// removes it.
pub struct IncomingStore {
    /// Describes the snapshot.
    pub info: SnapshotInfo,
    /// Declared before the guard: the engine must be closed before its files are removed.
    pub(super) writer: Writer,
    guard: GenerationGuard,
}

impl IncomingStore {
    /// The received contents, to be read before the installation.
    pub fn view(&self) -> StoreView {
        let capture = StagedSnapshot {
            chunks: Vec::new(),
            position: self.info.position,
        };
        StoreView::new(self.writer.engine().snapshot(), capture)
    }
}

impl fmt::Debug for IncomingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncomingStore")
            .field("info", &self.info)
            .field("generation", &self.guard.generation)
            .finish_non_exhaustive()
    }
}

/// A generation that is being received: a separate store that is filled in the usual way. Dropping
/// it removes it.
#[derive(Debug)]
pub(crate) struct IncomingGeneration {
    pub(crate) store: Store,
    guard: GenerationGuard,
}

/// Removes a generation when dropped, unless it is in use.
struct GenerationGuard {
    generation_storage: Arc<GenerationStorage>,
    generation: u64,
    in_use: bool,
}

impl fmt::Debug for GenerationGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.generation.fmt(f)
    }
}

impl Drop for GenerationGuard {
    fn drop(&mut self) {
        if !self.in_use {
            self.generation_storage.discard(self.generation);
        }
        *self.generation_storage.incoming.lock() -= 1;
    }
}

impl IncomingGeneration {
    pub(super) fn begin(
        generation_storage: &Arc<GenerationStorage>,
        options: &StoreOptions,
    ) -> Result<IncomingGeneration, OpenError> {
        let generation = generation_storage.reserve();
        *generation_storage.incoming.lock() += 1;
        // From here on, the guard removes the files if anything fails.
        let guard = GenerationGuard {
            generation_storage: Arc::clone(generation_storage),
            generation,
            in_use: false,
        };
        let options = StoreOptions {
            // Nothing reads the rows while they arrive.
            cache_bytes: 0,
            ..options.clone()
        };
        let writer = generation_storage.begin(generation, &options)?;
        let store = Store::assemble(
            Arc::clone(generation_storage),
            writer,
            &Opened::default(),
            options,
        );
        Ok(IncomingGeneration { store, guard })
    }

    /// Writes and syncs what was staged, as the snapshot that `info` describes.
    pub(crate) fn finish(self, info: SnapshotInfo) -> Result<IncomingStore, PersistError> {
        self.store.stage(info.position, Vec::new());
        self.store.persist()?;
        self.store.checkpoint()?;
        let writer = self.store.persister.into_inner().writer;
        Ok(IncomingStore {
            info,
            writer,
            guard: self.guard,
        })
    }
}

impl Store {
    /// Begins to receive a snapshot beside the present contents, which stay in use. Takes up to 8
    /// MiB of memory, and twice that during writes. If `expected_cluster` is given, the snapshot
    /// must be of that cluster.
    ///
    /// # Errors
    /// [`InstallError::Open`] if there is no room for it.
    pub fn incoming(&self, expected_cluster: Option<u64>) -> Result<Installer, InstallError> {
        let generation = IncomingGeneration::begin(&self.generation_storage, &self.options)?;
        Ok(Installer::begin(generation, expected_cluster))
    }

    /// Replaces everything by a received snapshot: rows, records, staged changes and the applied
    /// position, which may decrease. On return, this holds for all new reads and after a crash;
    /// [`Opened::installed`] reports it until [`Store::confirm_install`]. Each concurrent read
    /// sees either the old or the new contents. Views and scans that began earlier continue with
    /// the old ones. A later [`Store::persist`] removes the old files when they have no more
    /// readers.
    ///
    /// Waits for a running [`Store::persist`] or [`Store::checkpoint`]. A position that the latter
    /// returns afterwards is one of the new contents. Only for the thread that stages.
    ///
    /// # Errors
    /// See [`ReplaceError`]; the present contents are still in use then.
    pub fn install(&self, incoming: IncomingStore) -> Result<(), ReplaceError> {
        let IncomingStore {
            info,
            writer,
            mut guard,
        } = incoming;
        if !Arc::ptr_eq(&self.generation_storage, &guard.generation_storage) {
            // Close the engine before its files are removed.
            drop(writer);
            return Err(ReplaceError::OtherStore);
        }
        let mut persister = self.persister.lock();
        let current = CurrentGeneration {
            generation: guard.generation,
            installed: true,
        };
        if let Err(failure) = self.generation_storage.switch(current) {
            if !failure.may_have_switched {
                drop(writer);
                return Err(ReplaceError::NotSwitched {
                    path: failure.path,
                    source: failure.source,
                });
            }
            guard.in_use = true;
            persister
                .writer
                .stop("the store may have been replaced by a snapshot");
            return Err(ReplaceError::Unknown {
                path: failure.path,
                source: failure.source,
            });
        }
        guard.in_use = true;
        let old = std::mem::replace(&mut persister.writer, writer);
        persister.writer.take_over_from(&old);
        persister.persisted = info.position;
        self.staged
            .replace(persister.writer.engine(), info.position, || {
                self.cache.clear();
            });
        // The persister thread closes it and removes its files.
        persister.retired.push(old.engine());
        persister.installed = true;
        persister.recorded = false;
        tracing::info!(
            index = info.position.index,
            term = info.position.term,
            generation = current.generation,
            rows = info.rows,
            "store replaced by a snapshot"
        );
        Ok(())
    }

    /// Clears [`Opened::installed`] on disk, because the raft log has durably recorded the
    /// snapshot. Does nothing if the flag is not set.
    ///
    /// # Errors
    /// [`ReplaceError::NotSwitched`]: after a restart [`Opened::installed`] may still be set, which
    /// is harmless. A full disk is not an error: the next checkpoints retry.
    pub fn confirm_install(&self) -> Result<(), ReplaceError> {
        let mut persister = self.persister.lock();
        persister.recorded = persister.installed;
        self.clear_installed_flag(&mut persister)
    }

    /// Clears [`Opened::installed`] on disk, if it is still set and the raft log has recorded the
    /// snapshot.
    pub(super) fn clear_installed_flag(
        &self,
        persister: &mut Persister,
    ) -> Result<(), ReplaceError> {
        if !persister.recorded {
            return Ok(());
        }
        let current = CurrentGeneration {
            generation: self.staged.generation(),
            installed: false,
        };
        match self.generation_storage.switch(current) {
            Err(failure) if is_disk_full(&failure.source) => {
                tracing::warn!(path = %failure.path.display(), "disk full: cannot record that the raft log has the installed snapshot; retrying later");
                return Ok(());
            }
            switched => switched.map_err(|failure| ReplaceError::NotSwitched {
                path: failure.path,
                source: failure.source,
            })?,
        }
        persister.installed = false;
        persister.recorded = false;
        Ok(())
    }

    /// Closes replaced engines that have no more readers, and removes their files.
    pub(super) fn remove_retired_engines(&self, persister: &mut Persister) {
        let retired = &mut persister.retired;
        while let Some(at) = retired.iter().position(|engine| engine.handles() == 1) {
            let engine = retired.swap_remove(at);
            let generation = engine.generation();
            drop(engine);
            self.generation_storage.discard(generation);
        }
    }
}
