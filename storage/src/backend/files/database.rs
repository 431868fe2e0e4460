//! The catalog's fjall database. This is the only file that uses undocumented parts of fjall.
//!
//! Changes wait in an *overlay* in memory, and a checkpoint ingests them as sorted tables. There is
//! one keyspace, because an ingestion is atomic only within one. fjall's journal is not used: it
//! keeps removed records.
//!
//! Each undocumented part is here because a test fails without it:
//!
//! * `worker_threads_unchecked(0)`, and merges through the keyspace's `tree`. A merge in fjall's
//!   thread takes the space that a checkpoint needs, and a full disk ends that thread for good:
//!   `a_member_with_a_full_disk_accepts_deletes_and_compactions`.
//! * `major_compact` and the removal of replaced tables. No documented call says when a removed
//!   record has left the files:
//!   `a_defragmentation_ends_when_no_file_has_the_tenants_applied_commands`. Both need the
//!   sequence number of the oldest view, so views read the tree at its own numbers.
//! * The checks of fjall's files, here and in `manifests.rs`. fjall does not verify its list of
//!   tables, and takes a missing one for an empty keyspace:
//!   `a_flipped_truncated_or_deleted_file_of_a_catalog_never_gives_other_contents`.

use super::manifests::{CURRENT_FILE, TABLES_DIR, check_manifest};
use crate::backend::errors::OpenError;
use fjall::{
    CompressionType, Database, Keyspace, KeyspaceCreateOptions, Slice,
    config::{CompressionPolicy, FilterPolicy},
};
use holdfast_runtime::files::sync_dir;
use lsm_tree::{
    AbstractTree, AnyTree, Guard, InternalValue, Memtable, ValueType, compaction::Leveled,
};
use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Numbers the changes in the overlay, and also ingestions and merges.
pub(super) type SeqNo = u64;

/// Small tables keep merges short, and the space that they need small.
const TABLE_BYTES: u64 = 2 << 20;
/// The tree cannot list more than 255 flushes that it has not merged.
const UNMERGED_FLUSHES_MAX: usize = 200;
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

/// Reads the tree, and the overlay that was current at its creation.
#[derive(Clone)]
pub(super) struct DatabaseReader {
    tree: AnyTree,
    overlay: Arc<Memtable>,
}

impl DatabaseReader {
    /// The records with this prefix, as the changes below `limit` have left them.
    pub(super) fn records(
        &self,
        prefix: Vec<u8>,
        limit: SeqNo,
    ) -> impl Iterator<Item = io::Result<(Slice, Slice)>> {
        let overlay = Some((Arc::clone(&self.overlay), limit));
        let found = self.tree.prefix(prefix, limit, overlay);
        found.map(|record| record.into_inner().map_err(io_error))
    }
}

pub(crate) struct CatalogDatabase {
    /// All versions of the records that have changed since the last ingestion.
    overlay: Arc<Memtable>,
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
        let keyspace = database.keyspace(KEYSPACE, options).map_err(fjall_error)?;
        let highest = keyspace.tree.get_highest_seqno().unwrap_or(0);
        database.supervisor.seqno.fetch_max(highest + 1);
        Ok(CatalogDatabase {
            overlay: Arc::new(Memtable::new(0)),
            keyspace,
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

    pub(super) fn reader(&self) -> DatabaseReader {
        DatabaseReader {
            tree: self.keyspace.tree.clone(),
            overlay: Arc::clone(&self.overlay),
        }
    }

    /// A number above those of all changes, flushes and merges so far.
    pub(super) fn next_seqno(&self) -> SeqNo {
        self.database.supervisor.seqno.get()
    }

    /// Adds a change to the overlay, and returns its memory. A `value` of `None` removes the record.
    pub(crate) fn buffer(&self, key: &[u8], value: Option<&[u8]>) -> u64 {
        let kind = value.map_or(ValueType::Tombstone, |_| ValueType::Value);
        let seqno = self.database.supervisor.seqno.next();
        let change = InternalValue::from_components(key, value.unwrap_or_default(), seqno, kind);
        self.overlay.insert(change).0
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.keyspace.disk_space()
    }

    /// Whether the tables may have removed records.
    pub(super) fn has_tombstones(&self) -> bool {
        self.keyspace.tree.tombstone_count() > 0
    }

    /// Whether [`Self::merge_all`] must precede the next flush.
    pub(super) fn must_merge(&self) -> bool {
        self.keyspace.tree.l0_run_count() >= UNMERGED_FLUSHES_MAX
    }

    /// Merges some tables, if a level has too many. Keeps what a view at `oldest` can see.
    pub(super) fn merge_some(&self, oldest: SeqNo) -> io::Result<()> {
        let strategy = Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES));
        self.write(|| {
            self.keyspace
                .tree
                .compact(strategy, oldest)
                .map_err(io_error)
        })
    }

    /// Rewrites all tables, without the records that were removed before `oldest`.
    pub(super) fn merge_all(&self, oldest: SeqNo) -> io::Result<()> {
        self.write(|| {
            self.keyspace
                .tree
                .major_compact(TABLE_BYTES, oldest)
                .map_err(io_error)
        })
    }

    /// Removes the files that were replaced before `oldest`.
    pub(super) fn remove_replaced(&self, oldest: SeqNo) -> io::Result<()> {
        let mut versions = self.keyspace.tree.get_version_history_lock();
        versions
            .maintenance(self.keyspace.path(), oldest)
            .map_err(io_error)
    }

    /// Durably writes all of the overlay or nothing. Readers keep the old overlay.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if self.overlay.is_empty() {
            return Ok(());
        }
        self.write(|| self.ingest())?;
        self.overlay = Arc::new(Memtable::new(0));
        Ok(())
    }

    fn ingest(&self) -> io::Result<()> {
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
        ingestion.finish().map_err(fjall_error)
    }

    /// Runs a flush or a merge, and removes its unfinished tables if it fails. After an error for a
    /// full disk, nothing has changed, and the call can be repeated.
    fn write(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let path = self.keyspace.path();
        let current = || fs::read(path.join(CURRENT_FILE));
        let tables = || -> io::Result<BTreeSet<PathBuf>> {
            fs::read_dir(path.join(TABLES_DIR))?
                .map(|file| Ok(file?.path()))
                .collect()
        };
        let (current_before, tables_before) = (current()?, tables()?);
        let Err(error) = work() else {
            return Ok(());
        };
        if current()? != current_before {
            // The tree does not know its new list of tables, and would overwrite it.
            return Err(io::Error::other(error));
        }
        // The tree would remove unfinished tables only at the next start.
        tables()?
            .difference(&tables_before)
            .try_for_each(fs::remove_file)?;
        Err(error)
    }
}
