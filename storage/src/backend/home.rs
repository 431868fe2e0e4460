//! The place of a store's generations: a directory or memory.

use super::{
    StoreOptions,
    anchor::{Anchor, shown},
    engine::{Holder, MemoryStore, memory_place},
    errors::OpenError,
    files,
    generations::{self, Current, NotSwitched},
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

pub(super) struct Home {
    place: Place,
    /// The highest generation number assigned.
    newest: AtomicU64,
    /// The number of generations that are being received. They may use any key in the keyring.
    pub(super) incoming: Mutex<usize>,
}

enum Place {
    Directory {
        dir: PathBuf,
        anchor: Arc<Anchor>,
    },
    Memory {
        store: MemoryStore,
        holder: Arc<Holder>,
    },
}

impl Home {
    pub(super) fn directory(dir: &Path, anchor: Arc<Anchor>, newest: u64) -> Home {
        Home {
            place: Place::Directory {
                dir: dir.to_owned(),
                anchor,
            },
            newest: AtomicU64::new(newest),
            incoming: Mutex::new(0),
        }
    }

    pub(super) fn memory(store: MemoryStore, holder: Arc<Holder>, newest: u64) -> Home {
        Home {
            place: Place::Memory { store, holder },
            newest: AtomicU64::new(newest),
            incoming: Mutex::new(0),
        }
    }

    /// The path that messages show.
    pub(super) fn path(&self) -> PathBuf {
        match &self.place {
            Place::Directory { dir, .. } => shown(dir),
            Place::Memory { .. } => memory_place(),
        }
    }

    pub(super) fn is_memory(&self) -> bool {
        matches!(self.place, Place::Memory { .. })
    }

    /// Reserves the number of a new generation.
    pub(super) fn reserve(&self) -> u64 {
        self.newest.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Creates the reserved generation, empty.
    pub(super) fn begin(
        &self,
        generation: u64,
        options: &StoreOptions,
    ) -> Result<Writer, OpenError> {
        match &self.place {
            Place::Directory { dir, anchor } => {
                let path = generations::home(dir, generation);
                // The directory's name must be durable before anything refers to it.
                let created = files::create(&path, options, anchor)
                    .and_then(|()| holdfast_files::sync_dir(dir));
                created.map_err(OpenError::io(shown(&path)))?;
                let (mut writer, _) =
                    files::open(&path, generation, options, anchor).map_err(OpenError::shown)?;
                // Clients may fill the disk beyond the reserve for optional work.
                writer.purpose = Purpose::Accepted;
                Ok(Writer::Files(Box::new(writer)))
            }
            Place::Memory { store, holder } => {
                let (engine, _) = store.generation(generation, holder);
                Ok(Writer::Memory(engine))
            }
        }
    }

    /// Durably switches to a generation.
    pub(super) fn switch(&self, current: Current) -> Result<(), NotSwitched> {
        match &self.place {
            Place::Directory { dir, .. } => current.write(dir),
            Place::Memory { store, holder } => {
                store.switch(current, holder).map_err(|reason| NotSwitched {
                    path: memory_place(),
                    source: io::Error::other(reason),
                    maybe: false,
                })
            }
        }
    }

    /// Removes the data of a generation that is not in use and has no readers.
    pub(super) fn discard(&self, generation: u64) {
        match &self.place {
            Place::Directory { dir, .. } => generations::discard(dir, generation),
            Place::Memory { store, holder } => store.remove(generation, holder),
        }
    }
}
