//! The LSM tree with all small records. Changes stay in memory until a flush writes all or none.

use super::manifests::{CURRENT_FILE, TABLES_DIR};
use super::sealed_record;
use crate::backend::anchor::Anchor;
use crate::keyring::{CipherError, Keyring};
use bytes::Bytes;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, CompressionType, Config, DescriptorTable, Guard, SeqNo,
    SequenceNumberCounter,
    compaction::Leveled,
    config::{CompressionPolicy, FilterPolicy},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

/// The tree's keys have at most 65,535 bytes, one of which is the [`Kind`].
pub(in crate::backend) const KEY_BYTES_MAX: usize = 65_534;
/// Small tables keep merges short, and the space that they need small.
const TABLE_BYTES: u64 = 2 << 20;
const CACHE_BYTES: u64 = 2 << 20;
const OPEN_FILES_MAX: usize = 16;
/// The tree cannot list more than 255 flushes that it has not merged.
const UNMERGED_FLUSHES_MAX: usize = 200;

/// The first byte of a key. All numbers are big endian.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// One record: `format u32 | applied index u64 | applied term u64`.
    Checkpoint = 0,
    /// `tenant u32 | number u64` to `length of the headers u32 | bitmap of the dropped rows`.
    Segment = 1,
    /// A record of the state machine.
    State = 2,
    /// `tenant u32` to nothing, while files may have data of that removed tenant.
    Erasure = 3,
}

impl Kind {
    fn key(self, rest: &[u8]) -> Vec<u8> {
        [&[self as u8], rest].concat()
    }
}

fn io_error(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

/// The records at one moment.
#[derive(Clone)]
pub(super) struct CatalogView {
    tree: AnyTree,
    keyring: Option<Arc<Keyring>>,
    /// The tree keeps its state at this sequence number while a clone exists.
    before: Arc<SeqNo>,
    /// See [`Catalog::anchor`].
    _anchor: Arc<Anchor>,
}

impl CatalogView {
    pub(super) fn path(&self) -> &Path {
        &self.tree.tree_config().path
    }

    /// The records whose key begins with `prefix`. With a keyring, it reads all state records of the
    /// same kind and tenant.
    pub(super) fn records(&self, kind: Kind, prefix: &[u8]) -> io::Result<BTreeMap<Bytes, Bytes>> {
        let mut stored_prefix = kind.key(prefix);
        if self.keyring.is_some() {
            stored_prefix.truncate(sealed_record::visible(&stored_prefix).len());
        }
        let found = self.tree.prefix(stored_prefix, *self.before, None);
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

/// The writing side.
pub(super) struct Catalog {
    tree: AnyTree,
    keyring: Option<Arc<Keyring>>,
    /// Why a record could not be encrypted. No flush may follow.
    failure: Option<CipherError>,
    sequence: SequenceNumberCounter,
    /// The oldest first.
    views: Vec<Weak<SeqNo>>,
    /// The memory of the changes since the last attempt to flush.
    pub(super) buffered_bytes: u64,
    /// Must be dropped after `tree`, whose last clone removes replaced tables by their paths.
    anchor: Arc<Anchor>,
}

impl Catalog {
    /// Opens the tree, or creates it.
    pub(super) fn open(
        path: &Path,
        keyring: Option<Arc<Keyring>>,
        anchor: &Arc<Anchor>,
    ) -> io::Result<Catalog> {
        let sequence = SequenceNumberCounter::default();
        let tree = Config::new(path, sequence.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
            .use_descriptor_table(Some(Arc::new(DescriptorTable::new(OPEN_FILES_MAX))))
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
            // All reads are by prefix.
            .filter_policy(FilterPolicy::disabled())
            .open()
            .map_err(io_error)?;
        sequence.set(tree.get_highest_seqno().unwrap_or(0) + 1);
        Ok(Catalog {
            tree,
            keyring,
            failure: None,
            sequence,
            views: Vec::new(),
            buffered_bytes: 0,
            anchor: Arc::clone(anchor),
        })
    }

    /// `None` removes the record.
    pub(super) fn set(&mut self, kind: Kind, key: &[u8], value: Option<&[u8]>) {
        let (key, now) = (kind.key(key), self.sequence.next());
        (_, self.buffered_bytes) = match (&self.keyring, value) {
            (None, Some(value)) => self.tree.insert(key, value, now),
            (None, None) => self.tree.remove(key, now),
            (Some(keyring), Some(value)) => match sealed_record::seal(keyring, &key, value) {
                Ok((key, value)) => self.tree.insert(key, value, now),
                Err(error) => {
                    self.failure = Some(error);
                    return;
                }
            },
            (Some(keyring), None) => match sealed_record::stored_key(keyring, &key) {
                Ok(key) => self.tree.remove(key, now),
                // A tenant without a key has no records.
                Err(_) => return,
            },
        };
    }

    /// Fails if any [`Catalog::set`] has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure
            .map_or(Ok(()), |error| Err(io::Error::other(error)))
    }

    /// A number above those of all changes, flushes and merges so far.
    pub(super) fn now(&self) -> SeqNo {
        self.sequence.get()
    }

    pub(super) fn view(&mut self) -> CatalogView {
        let before = Arc::new(self.now());
        self.views.retain(|view| view.strong_count() > 0);
        self.views.push(Arc::downgrade(&before));
        CatalogView {
            tree: self.tree.clone(),
            keyring: self.keyring.clone(),
            before,
            _anchor: Arc::clone(&self.anchor),
        }
    }

    /// [`Catalog::now`] of the oldest view. A flush or merge removes the files that were replaced
    /// before it.
    pub(super) fn oldest_view(&self) -> SeqNo {
        self.views
            .iter()
            .find_map(Weak::upgrade)
            .map_or(self.now(), |before| *before)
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
        self.tree.rotate_memtable();
        self.buffered_bytes = 0;
        self.write(|tree, oldest| tree.flush(&tree.get_flush_lock(), oldest).map(drop))
    }

    /// Merges some tables, if a level has too many.
    pub(super) fn merge_some(&self) -> io::Result<()> {
        let strategy = Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES));
        self.write(|tree, oldest| tree.compact(strategy, oldest))
    }

    /// Rewrites all tables, without the records that were removed before the oldest view.
    pub(super) fn merge_all(&self) -> io::Result<()> {
        self.write(|tree, oldest| tree.major_compact(TABLE_BYTES, oldest))
    }

    /// If the error says that the disk is full, nothing has changed, and the call can be repeated.
    fn write(&self, work: impl FnOnce(&AnyTree, SeqNo) -> lsm_tree::Result<()>) -> io::Result<()> {
        let path = &self.tree.tree_config().path;
        let current = || fs::read(path.join(CURRENT_FILE));
        let tables = || -> io::Result<BTreeSet<PathBuf>> {
            fs::read_dir(path.join(TABLES_DIR))?
                .map(|file| Ok(file?.path()))
                .collect()
        };
        let (current_before, tables_before) = (current()?, tables()?);
        let Err(error) = work(&self.tree, self.oldest_view()).map_err(io_error) else {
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
