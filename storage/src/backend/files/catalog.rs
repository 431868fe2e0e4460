//! The catalog: the LSM tree with the state records, the list of segments and the applied position.
//! Changes stay in memory until a flush writes all of them atomically. The tree is a keyspace of
//! fjall. At format level 1, it is a tree of fjall's engine, lsm-tree.
//!
//! The tree's sequence numbers also serve the store as a logical clock. For example, a file that
//! was replaced at number 70 can be removed once [`Catalog::oldest_view`] is at least 70.

use super::database::{
    CACHE_BYTES, CatalogDatabase, FJALL_DIR, OPEN_FILES_MAX, io_error, remove_unused,
};
use super::manifests::{CURRENT_FILE, TABLES_DIR, check_manifest};
use super::sealed_record;
use crate::backend::{StoreOptions, anchor::DirectoryAnchor, errors::OpenError};
use crate::keyring::{CipherError, Keyring};
use crate::level::SECOND_LEVEL;
use bytes::Bytes;
use holdfast_runtime::files::sync_dir;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, CompressionType, Config, DescriptorTable, Guard, InternalValue,
    Memtable, SeqNo, SequenceNumberCounter, ValueType,
    compaction::Leveled,
    config::{CompressionPolicy, FilterPolicy},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

/// The tree's keys have at most 65,535 bytes, one of which is the [`CatalogKind`].
pub(in crate::backend) const KEY_BYTES_MAX: usize = 65_534;
/// Small tables keep merges short, and the space that they need small.
const TABLE_BYTES: u64 = 2 << 20;
/// The tree cannot list more than 255 flushes that it has not merged.
const UNMERGED_FLUSHES_MAX: usize = 200;

/// The first byte of a key. All numbers are big endian.
#[derive(Clone, Copy)]
pub(super) enum CatalogKind {
    /// One record: `format u32 | applied index u64 | applied term u64`.
    Checkpoint = 0,
    /// `tenant u32 | number u64` to `length of the headers u32 | bitmap of the dropped rows`.
    Segment = 1,
    /// A record of the state machine.
    State = 2,
    /// `tenant u32` to nothing, while files may have data of that removed tenant.
    Erasure = 3,
}

impl CatalogKind {
    fn key(self, rest: &[u8]) -> Vec<u8> {
        [&[self as u8], rest].concat()
    }
}

/// The records at one moment.
#[derive(Clone)]
pub(super) struct CatalogView {
    tree: AnyTree,
    /// See [`CatalogDatabase::overlay`].
    overlay: Option<Arc<Memtable>>,
    folder: Arc<Path>,
    keyring: Option<Arc<Keyring>>,
    /// The view sees the changes with lower sequence numbers. The tree keeps those versions while a
    /// clone of this `Arc` exists.
    seqno_limit: Arc<SeqNo>,
    /// See [`Catalog::anchor`].
    _anchor: Arc<DirectoryAnchor>,
}

impl CatalogView {
    pub(super) fn path(&self) -> &Path {
        &self.folder
    }

    /// The records whose key begins with `prefix`. With a keyring, it reads all state records of
    /// the same kind and tenant.
    pub(super) fn records(
        &self,
        kind: CatalogKind,
        prefix: &[u8],
    ) -> io::Result<BTreeMap<Bytes, Bytes>> {
        let mut stored_prefix = kind.key(prefix);
        if self.keyring.is_some() {
            stored_prefix.truncate(sealed_record::plaintext_prefix(&stored_prefix).len());
        }
        let overlay = self
            .overlay
            .clone()
            .map(|overlay| (overlay, *self.seqno_limit));
        let found = self.tree.prefix(stored_prefix, *self.seqno_limit, overlay);
        // Copies, because a slice would keep its whole block in memory.
        let copies = found.map(|record| -> io::Result<(Bytes, Bytes)> {
            let (key, value) = record.into_inner().map_err(io_error)?;
            if let Some(keyring) = &self.keyring {
                return sealed_record::open(keyring, &key, &value).map_err(io::Error::other);
            }
            Ok((
                Bytes::copy_from_slice(&key[1..]),
                Bytes::copy_from_slice(&value),
            ))
        });
        copies
            .filter(|record| !matches!(record, Ok((key, _)) if !key.starts_with(prefix)))
            .collect()
    }
}

/// Writes the catalog. Readers use a [`CatalogView`].
pub(super) struct Catalog {
    pub(super) folder: Arc<Path>,
    pub(super) tree: AnyTree,
    /// The owner of `tree`; `None` at format level 1.
    database: Option<CatalogDatabase>,
    /// [`Catalog::next_seqno`] after a conversion, while the old files exist.
    converted_at: Option<SeqNo>,
    keyring: Option<Arc<Keyring>>,
    /// Why a record could not be encrypted. No flush may follow.
    failure: Option<CipherError>,
    sequence: SequenceNumberCounter,
    /// The sequence numbers of the views, oldest first.
    views: Vec<Weak<SeqNo>>,
    /// The memory of the changes since the last attempt to flush.
    pub(super) buffered_bytes: u64,
    /// Must be dropped after `tree`, whose last clone removes replaced tables by their paths.
    anchor: Arc<DirectoryAnchor>,
}

/// Opens or creates the tree of format level 1.
fn open_bare_tree(path: &Path) -> io::Result<(AnyTree, SequenceNumberCounter)> {
    let sequence = SequenceNumberCounter::default();
    let tree = Config::new(path, sequence.clone(), SequenceNumberCounter::default())
        .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
        .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES_MAX))))
        .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
        // All reads are by prefix.
        .filter_policy(FilterPolicy::disabled())
        .open()
        .map_err(io_error)?;
    Ok((tree, sequence))
}

impl Catalog {
    /// Creates an empty catalog in the format of [`StoreOptions::level`].
    pub(super) fn create(
        folder: &Path,
        options: &StoreOptions,
        anchor: &Arc<DirectoryAnchor>,
    ) -> io::Result<Catalog> {
        let mut database = None;
        if options.level >= SECOND_LEVEL {
            database = Some(CatalogDatabase::create(&folder.join(FJALL_DIR))?);
            sync_dir(folder)?;
        }
        Catalog::new(folder, database, options, anchor)
    }

    /// Opens an existing catalog of either format.
    pub(super) fn open(
        folder: &Path,
        options: &StoreOptions,
        anchor: &Arc<DirectoryAnchor>,
    ) -> Result<Catalog, OpenError> {
        let unreadable = |error| OpenError::unreadable(folder, error);
        let path = folder.join(FJALL_DIR);
        let database = if path.try_exists().map_err(unreadable)? {
            Some(CatalogDatabase::open(&path)?)
        } else {
            check_manifest(folder)?;
            // The last process may have ended before it synced the checkpoint that is visible now.
            sync_dir(folder).map_err(unreadable)?;
            None
        };
        Catalog::new(folder, database, options, anchor).map_err(unreadable)
    }

    fn new(
        folder: &Path,
        database: Option<CatalogDatabase>,
        options: &StoreOptions,
        anchor: &Arc<DirectoryAnchor>,
    ) -> io::Result<Catalog> {
        let (tree, sequence) = match &database {
            Some(database) => (database.tree(), database.sequence()),
            None => open_bare_tree(folder)?,
        };
        sequence.fetch_max(tree.get_highest_seqno().unwrap_or(0) + 1);
        Ok(Catalog {
            folder: folder.into(),
            tree,
            database,
            converted_at: None,
            keyring: options.keyring.clone(),
            failure: None,
            sequence,
            views: Vec::new(),
            buffered_bytes: 0,
            anchor: Arc::clone(anchor),
        })
    }

    pub(super) fn is_on_fjall(&self) -> bool {
        self.database.is_some()
    }

    /// Continues on a copy of all records. Existing views keep the old tree.
    pub(super) fn switch_to(&mut self, database: CatalogDatabase) {
        database.sequence().fetch_max(self.next_seqno() + 1);
        (self.tree, self.sequence) = (database.tree(), database.sequence());
        self.database = Some(database);
        self.converted_at = Some(self.next_seqno());
    }

    /// Writes a record in memory. A `value` of `None` removes the record.
    pub(super) fn set(&mut self, kind: CatalogKind, key: &[u8], value: Option<&[u8]>) {
        let (key, seqno) = (kind.key(key), self.sequence.next());
        match (&self.keyring, value) {
            (None, value) => self.buffer(key, value, seqno),
            (Some(keyring), Some(value)) => match sealed_record::seal(keyring, &key, value) {
                Ok((key, value)) => self.buffer(key, Some(&value), seqno),
                Err(error) => self.failure = Some(error),
            },
            (Some(keyring), None) => {
                // A tenant without a key has no records.
                if let Ok(key) = sealed_record::stored_key(keyring, &key) {
                    self.buffer(key, None, seqno);
                }
            }
        }
    }

    fn buffer(&mut self, key: Vec<u8>, value: Option<&[u8]>, seqno: SeqNo) {
        let (bytes, _) = match (&self.database, value) {
            (Some(database), value) => {
                let kind = value.map_or(ValueType::Tombstone, |_| ValueType::Value);
                let change =
                    InternalValue::from_components(key, value.unwrap_or_default(), seqno, kind);
                database.overlay.insert(change)
            }
            (None, Some(value)) => self.tree.insert(key, value, seqno),
            (None, None) => self.tree.remove(key, seqno),
        };
        self.buffered_bytes += bytes;
    }

    /// Fails if any [`Catalog::set`] has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure
            .map_or(Ok(()), |error| Err(io::Error::other(error)))
    }

    /// A number above those of all changes, flushes and merges so far.
    pub(super) fn next_seqno(&self) -> SeqNo {
        self.sequence.get()
    }

    pub(super) fn view(&mut self) -> CatalogView {
        let seqno_limit = Arc::new(self.next_seqno());
        self.views.retain(|view| view.strong_count() > 0);
        self.views.push(Arc::downgrade(&seqno_limit));
        CatalogView {
            tree: self.tree.clone(),
            overlay: self
                .database
                .as_ref()
                .map(|database| Arc::clone(&database.overlay)),
            folder: Arc::clone(&self.folder),
            keyring: self.keyring.clone(),
            seqno_limit,
            _anchor: Arc::clone(&self.anchor),
        }
    }

    /// [`Catalog::next_seqno`] of the oldest view.
    pub(super) fn oldest_view(&self) -> SeqNo {
        self.views
            .iter()
            .find_map(Weak::upgrade)
            .map_or(self.next_seqno(), |seqno_limit| *seqno_limit)
    }

    /// Removes the files that were replaced before the oldest view.
    pub(super) fn remove_replaced(&mut self) -> io::Result<()> {
        let (path, oldest) = (&self.tree.tree_config().path, self.oldest_view());
        if self.converted_at.take_if(|at| *at <= oldest).is_some() {
            remove_unused(&self.folder, true)?;
        }
        self.tree
            .get_version_history_lock()
            .maintenance(path, oldest)
            .map_err(io_error)
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.tree.disk_space()
    }

    /// Makes all changes durable.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.check()?;
        if self.tree.l0_run_count() >= UNMERGED_FLUSHES_MAX {
            self.merge_all()?;
        }
        self.buffered_bytes = 0;
        let (tree, oldest) = (&self.tree, self.oldest_view());
        Self::write(tree, || match &mut self.database {
            Some(database) => database.flush(),
            None => {
                tree.rotate_memtable();
                tree.flush(&tree.get_flush_lock(), oldest)
                    .map(drop)
                    .map_err(io_error)
            }
        })
    }

    /// Merges some tables, if a level has too many.
    pub(super) fn merge_some(&self) -> io::Result<()> {
        let strategy = Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES));
        let (tree, oldest) = (&self.tree, self.oldest_view());
        Self::write(tree, || tree.compact(strategy, oldest).map_err(io_error))
    }

    /// Rewrites all tables, without the records that were removed before the oldest view.
    pub(super) fn merge_all(&self) -> io::Result<()> {
        let (tree, oldest) = (&self.tree, self.oldest_view());
        Self::write(tree, || {
            tree.major_compact(TABLE_BYTES, oldest).map_err(io_error)
        })
    }

    /// Runs a flush or a merge, and removes its unfinished tables if it fails. After an error for a
    /// full disk, nothing has changed, and the call can be repeated.
    fn write(tree: &AnyTree, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let path = &tree.tree_config().path;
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
