//! The catalog's fjall database.
//!
//! fjall's journal keeps removed records, and a full disk in the journal or in a worker thread ends
//! all writing until a restart. So neither is used. Changes wait in an *overlay* in memory, as in
//! fjall's transactions, and a checkpoint ingests them as sorted tables. The persister merges.
//!
//! There is one keyspace, because an ingestion is atomic only within one.

use super::manifests::check_manifest;
use crate::backend::errors::OpenError;
use fjall::{
    CompressionType, Database, Keyspace, KeyspaceCreateOptions,
    config::{CompressionPolicy, FilterPolicy},
};
use holdfast_runtime::files::sync_dir;
use lsm_tree::{AnyTree, Memtable, SequenceNumberCounter};
use std::{fs, io, path::Path, sync::Arc};

/// The database's folder in that of the catalog.
pub(crate) const FJALL_DIR: &str = "fjall";
const CACHE_BYTES: u64 = 2 << 20;
const OPEN_FILES_MAX: usize = 16;
const KEYSPACE: &str = "catalog";
const KEYSPACES_DIR: &str = "keyspaces";
/// fjall's list of keyspaces, and the catalog.
const TREE_DIRS: [&str; 2] = ["keyspaces/0", "keyspaces/1"];
const JOURNAL_FILE: &str = "0.jnl";
/// The files whose contents never change.
const CONSTANT_FILES: [(&str, &[u8]); 3] =
    [("version", b"FJL\x03"), (JOURNAL_FILE, b""), ("lock", b"")];

pub(crate) fn io_error(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

fn fjall_error(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) => error,
        fjall::Error::Storage(error) => io_error(error),
        fjall::Error::Locked => io::ErrorKind::ResourceBusy.into(),
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

fn open_or_create(path: &Path) -> io::Result<Database> {
    Database::builder(path)
        .worker_threads_unchecked(0)
        .cache_size(CACHE_BYTES)
        .max_cached_files(Some(OPEN_FILES_MAX))
        .open()
        .map_err(fjall_error)
}

pub(crate) struct CatalogDatabase {
    /// All versions of the records that have changed since the last ingestion.
    pub(crate) overlay: Arc<Memtable>,
    keyspace: Keyspace,
    database: Database,
}

impl CatalogDatabase {
    fn with_keyspace(database: Database) -> io::Result<CatalogDatabase> {
        let options = || {
            KeyspaceCreateOptions::default()
                .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
                // All reads are by prefix.
                .filter_policy(FilterPolicy::disabled())
        };
        Ok(CatalogDatabase {
            overlay: Arc::new(Memtable::new(0)),
            keyspace: database.keyspace(KEYSPACE, options).map_err(fjall_error)?,
            database,
        })
    }

    /// Creates and syncs an empty database. The caller must sync the folder above it.
    pub(crate) fn create(path: &Path) -> io::Result<CatalogDatabase> {
        let created = Self::with_keyspace(open_or_create(path)?)?;
        // fjall has extended the unused journal to 64 MiB.
        let journal = fs::File::options()
            .write(true)
            .open(path.join(JOURNAL_FILE))?;
        journal.set_len(0)?;
        journal.sync_all()?;
        // fjall ignores a failed merge of its list, and does not sync the names of its trees.
        sync_dir(&path.join(TREE_DIRS[0]))?;
        sync_dir(&path.join(KEYSPACES_DIR))?;
        Ok(created)
    }

    /// Checks the files first. fjall takes a missing one for an unfinished creation: it would
    /// remove the keyspace, or show it as empty.
    pub(super) fn open(path: &Path) -> Result<CatalogDatabase, OpenError> {
        let unreadable = |error| OpenError::unreadable(path, error);
        for (name, expected) in CONSTANT_FILES {
            let file = path.join(name);
            if fs::read(&file).map_err(|error| OpenError::unreadable(&file, error))? != expected {
                return Err(OpenError::damaged(&file, "is malformed"));
            }
        }
        let trees = TREE_DIRS.map(|name| path.join(name));
        trees.iter().try_for_each(|tree| check_manifest(tree))?;
        for entry in fs::read_dir(path.join(KEYSPACES_DIR)).map_err(unreadable)? {
            let found = entry.map_err(unreadable)?.path();
            if !found.is_file() && !trees.contains(&found) {
                return Err(OpenError::damaged(&found, "is not a part of the catalog"));
            }
        }
        // The last process may have ended before it synced the checkpoint that is visible now.
        sync_dir(&trees[1]).map_err(unreadable)?;
        open_or_create(path)
            .and_then(|database| match database.keyspace_exists(KEYSPACE) {
                true => Self::with_keyspace(database),
                false => Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "has no keyspace",
                )),
            })
            .map_err(unreadable)
    }

    /// The keyspace's tree, for reads with the overlay and for merges.
    pub(super) fn tree(&self) -> AnyTree {
        self.keyspace.tree.clone()
    }

    /// Numbers the changes in the overlay, and also ingestions and merges.
    pub(super) fn sequence(&self) -> SequenceNumberCounter {
        self.database.supervisor.seqno.clone()
    }

    /// Durably writes all of the overlay or nothing. Views keep the old overlay, and do not see the
    /// new tables.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.overlay.is_empty() {
            return Ok(());
        }
        // The newest version of each key comes first.
        let mut previous = None;
        let newest = self
            .overlay
            .iter()
            .filter(|change| previous.replace(change.key.user_key.clone()) != previous);
        let mut ingestion = self.keyspace.start_ingestion().map_err(fjall_error)?;
        for change in newest {
            let written = if change.is_tombstone() {
                ingestion.write_tombstone(change.key.user_key)
            } else {
                ingestion.write(change.key.user_key, change.value)
            };
            written.map_err(fjall_error)?;
        }
        ingestion.finish().map_err(fjall_error)?;
        self.overlay = Arc::new(Memtable::new(0));
        Ok(())
    }
}
