//! Creates, switches and removes the generations of a store, in a directory or in memory.
//!
//! A generation is one complete version of the store's contents. A received snapshot is written as
//! a new generation beside the one in use (see [`super::generations`]).

use super::{
    StoreOptions,
    anchor::{DirectoryAnchor, real_path},
    engine::{MemoryStore, OpenToken, memory_path},
    errors::OpenError,
    files,
    generations::{self, CurrentGeneration, NotSwitched},
    persist::Writer,
};
use crate::disk::Purpose;
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Where the generations of one store are kept.
pub(super) struct GenerationStorage {
    location: Location,
    /// The highest generation number assigned.
    newest_generation: AtomicU64,
    /// The number of generations that are being received. They may use any key in the keyring.
    pub(super) incoming: Mutex<usize>,
}

enum Location {
    Directory {
        dir: PathBuf,
        anchor: Arc<DirectoryAnchor>,
    },
    Memory {
        store: MemoryStore,
        holder: Arc<OpenToken>,
    },
}

impl GenerationStorage {
    pub(super) fn directory(
        dir: &Path,
        anchor: Arc<DirectoryAnchor>,
        newest_generation: u64,
    ) -> GenerationStorage {
        GenerationStorage {
            location: Location::Directory {
                dir: dir.to_owned(),
                anchor,
            },
            newest_generation: AtomicU64::new(newest_generation),
            incoming: Mutex::new(0),
        }
    }

    pub(super) fn memory(
        store: MemoryStore,
        holder: Arc<OpenToken>,
        newest_generation: u64,
    ) -> GenerationStorage {
        GenerationStorage {
            location: Location::Memory { store, holder },
            newest_generation: AtomicU64::new(newest_generation),
            incoming: Mutex::new(0),
        }
    }

    /// The path that messages show.
    pub(super) fn path(&self) -> PathBuf {
        match &self.location {
            Location::Directory { dir, .. } => real_path(dir),
            Location::Memory { .. } => memory_path(),
        }
    }

    pub(super) fn is_memory(&self) -> bool {
        matches!(self.location, Location::Memory { .. })
    }

    /// Reserves the number of a new generation.
    pub(super) fn reserve(&self) -> u64 {
        self.newest_generation.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Creates the reserved generation, empty.
    pub(super) fn begin(
        &self,
        generation: u64,
        options: &StoreOptions,
    ) -> Result<Writer, OpenError> {
        match &self.location {
            Location::Directory { dir, anchor } => {
                let path = generations::directory_of(dir, generation);
                // The directory's name must be durable before anything refers to it.
                let created = files::create(&path, options, anchor)
                    .and_then(|()| holdfast_runtime::files::sync_dir(dir));
                created.map_err(OpenError::io(real_path(&path)))?;
                let (mut writer, _) = files::open(&path, generation, options, anchor)
                    .map_err(OpenError::with_real_path)?;
                // A snapshot is not optional work: it must fit even if clients have filled the disk
                // beyond that reserve.
                writer.purpose = Purpose::Accepted;
                Ok(Writer::Files(Box::new(writer)))
            }
            Location::Memory { store, holder } => {
                let (engine, _) = store.generation(generation, holder);
                Ok(Writer::Memory(engine))
            }
        }
    }

    /// Durably switches to a generation.
    pub(super) fn switch(&self, current: CurrentGeneration) -> Result<(), NotSwitched> {
        match &self.location {
            Location::Directory { dir, .. } => current.write(dir),
            Location::Memory { store, holder } => {
                store.switch(current, holder).map_err(|reason| NotSwitched {
                    path: memory_path(),
                    source: io::Error::other(reason),
                    may_have_switched: false,
                })
            }
        }
    }

    /// Removes the data of a generation that is not in use and has no readers.
    pub(super) fn discard(&self, generation: u64) {
        match &self.location {
            Location::Directory { dir, .. } => generations::discard(dir, generation),
            Location::Memory { store, holder } => store.remove(generation, holder),
        }
    }
}
