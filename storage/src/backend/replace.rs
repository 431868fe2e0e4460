//! Replaces the contents of an open store by a received snapshot.

use super::{
    OpenError, Opened, PersistError, Store, StoreOptions, StoreView,
    anchor::shown,
    generations::Current,
    home::Home,
    persist::{Persister, Writer},
    staged::Capture,
};
use crate::disk::is_disk_full;
use crate::level::SECOND_LEVEL;
use crate::snapshot::{InstallError, Installer, SnapshotInfo};
use std::{fmt, io, path::PathBuf, sync::Arc};

/// Why a received snapshot was not installed.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// The switch could not be written. The present contents stay in use.
    #[error("{}: {source}", shown(path).display())]
    NotSwitched {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// It is unknown whether the switch is on disk. The present contents stay in use, but accept no
    /// more writes. A restart may use either contents, so the process must stop.
    #[error("{}: {source}; it is unknown whether the store or the received snapshot is used after a restart", shown(path).display())]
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
        let capture = Capture {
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
    home: Arc<Home>,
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
            self.home.discard(self.generation);
        }
        *self.home.incoming.lock() -= 1;
    }
}

impl IncomingGeneration {
    pub(super) fn begin(
        home: &Arc<Home>,
        options: &StoreOptions,
    ) -> Result<IncomingGeneration, OpenError> {
        let generation = home.reserve();
        *home.incoming.lock() += 1;
        // From here on, the guard removes the files if anything fails.
        let guard = GenerationGuard {
            home: Arc::clone(home),
            generation,
            in_use: false,
        };
        let options = StoreOptions {
            // Nothing reads the rows while they arrive.
            cache_bytes: 0,
            ..options.clone()
        };
        let writer = home.begin(generation, &options)?;
        let store = Store::assemble(Arc::clone(home), writer, &Opened::default(), options);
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
        let mut options = self.options.clone();
        if !self.has_old_catalog() {
            // The directory's level may have risen since the start.
            options.level = options.level.max(SECOND_LEVEL);
        }
        let generation = IncomingGeneration::begin(&self.home, &options)?;
        Ok(Installer::begin(generation, expected_cluster))
    }

    /// Replaces everything by a received snapshot: rows, records, staged changes and the applied
    /// position, which may decrease. On return, this holds for all new reads and after a crash;
    /// [`Opened::installed`] reports it until [`Store::installed_recorded`]. Each concurrent read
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
        if !Arc::ptr_eq(&self.home, &guard.home) {
            // Close the engine before its files are removed.
            drop(writer);
            return Err(ReplaceError::OtherStore);
        }
        let mut persister = self.persister.lock();
        let current = Current {
            generation: guard.generation,
            installed: true,
        };
        if let Err(failure) = self.home.switch(current) {
            if !failure.maybe {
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
        persister.writer.succeed(&old);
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

    /// Sets [`Opened::installed`] for the next start, in a copy of a store that has it set.
    pub(crate) fn note_installed(&self) -> io::Result<()> {
        let current = Current {
            generation: self.staged.generation(),
            installed: true,
        };
        self.home.switch(current).map_err(|failure| failure.source)
    }

    /// Clears the note that the contents came as a snapshot, because the raft log has durably
    /// recorded it. Does nothing if there is no such note.
    ///
    /// # Errors
    /// [`ReplaceError::NotSwitched`]: after a restart [`Opened::installed`] may still be set, which
    /// is harmless. A full disk is not an error: the next checkpoints retry.
    pub fn installed_recorded(&self) -> Result<(), ReplaceError> {
        let mut persister = self.persister.lock();
        persister.recorded = persister.installed;
        self.note_recorded(&mut persister)
    }

    /// Clears the note of an installed snapshot, if the raft log has recorded it and the note still
    /// exists.
    pub(super) fn note_recorded(&self, persister: &mut Persister) -> Result<(), ReplaceError> {
        if !persister.recorded {
            return Ok(());
        }
        let current = Current {
            generation: self.staged.generation(),
            installed: false,
        };
        match self.home.switch(current) {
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
    pub(super) fn sweep(&self, persister: &mut Persister) {
        let retired = &mut persister.retired;
        while let Some(at) = retired.iter().position(|engine| engine.handles() == 1) {
            let engine = retired.swap_remove(at);
            let generation = engine.generation();
            drop(engine);
            self.home.discard(generation);
        }
    }
}
