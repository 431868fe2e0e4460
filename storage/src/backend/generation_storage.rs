//! Creates, switches and removes the generations of a store, in a directory or externally.
//!
//! A generation is one complete version of the store's contents. A received snapshot is written as
//! a new generation beside the one in use (see [`super::generations`]).

use super::{
    StoreOptions,
    anchor::{DirectoryAnchor, real_path},
    errors::OpenError,
    external::ExternalStorage,
    files,
    generations::{self, CurrentGeneration, NotSwitched},
    persist::Writer,
};
use crate::disk::Purpose;
use parking_lot::Mutex;
use std::{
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
    External(Box<dyn ExternalStorage>),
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

    pub(super) fn external(
        storage: Box<dyn ExternalStorage>,
        newest_generation: u64,
    ) -> GenerationStorage {
        GenerationStorage {
            location: Location::External(storage),
            newest_generation: AtomicU64::new(newest_generation),
            incoming: Mutex::new(0),
        }
    }

    /// The path that messages show.
    pub(super) fn path(&self) -> PathBuf {
        match &self.location {
            Location::Directory { dir, .. } => real_path(dir),
            Location::External(storage) => storage.path(),
        }
    }

    pub(super) fn is_external(&self) -> bool {
        matches!(self.location, Location::External(_))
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
            Location::External(storage) => {
                let (engine, _) = storage.open(generation);
                Ok(Writer::External(engine))
            }
        }
    }

    /// Durably switches to a generation.
    pub(super) fn switch(&self, current: CurrentGeneration) -> Result<(), NotSwitched> {
        match &self.location {
            Location::Directory { dir, .. } => current.write(dir),
            Location::External(storage) => storage.switch(current).map_err(|source| NotSwitched {
                path: storage.path(),
                source,
                may_have_switched: false,
            }),
        }
    }

    /// Removes the data of a generation that is not in use and has no readers.
    pub(super) fn discard(&self, generation: u64) {
        match &self.location {
            Location::Directory { dir, .. } => generations::discard(dir, generation),
            Location::External(storage) => storage.discard(generation),
        }
    }
}
