//! The catalog: the LSM tree with the state records, the list of segments and the applied position.
//! Changes stay in memory until a flush writes all of them atomically. The tree is a keyspace of
//! fjall.
//!
//! The tree's sequence numbers also serve the store as a logical clock. For example, a file that
//! was replaced at number 70 can be removed once [`Catalog::oldest_view`] is at least 70.

use super::database::{CatalogDatabase, DatabaseReader, FJALL_DIR, SeqNo};
use super::sealed_record;
use crate::backend::{StoreOptions, anchor::DirectoryAnchor, errors::OpenError};
use crate::keyring::{CipherError, Keyring};
use bytes::Bytes;
use holdfast_runtime::files::sync_dir;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Weak},
};

/// The tree's keys have at most 65,535 bytes, one of which is the [`CatalogKind`].
pub(in crate::backend) const KEY_BYTES_MAX: usize = 65_534;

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
    reader: DatabaseReader,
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

    /// The records whose key begins with `prefix`, and that `is_kept` accepts. With a keyring, it
    /// reads all state records of the same kind and tenant, unless `prefix` is the whole key of a
    /// queued command.
    pub(super) fn records(
        &self,
        kind: CatalogKind,
        prefix: &[u8],
        is_kept: &mut dyn FnMut(&Bytes, &Bytes) -> bool,
    ) -> io::Result<BTreeMap<Bytes, Bytes>> {
        let mut stored_prefix = kind.key(prefix);
        if let Some(keyring) = &self.keyring {
            stored_prefix = sealed_record::stored_prefix(keyring, &stored_prefix);
        }
        let found = self.reader.records(stored_prefix, *self.seqno_limit);
        // Copies, because a slice would keep its whole block in memory.
        let copies = found.map(|record| -> io::Result<(Bytes, Bytes)> {
            let (key, value) = record?;
            if let Some(keyring) = &self.keyring {
                return sealed_record::open(keyring, &key, &value).map_err(io::Error::other);
            }
            Ok((
                Bytes::copy_from_slice(&key[1..]),
                Bytes::copy_from_slice(&value),
            ))
        });
        copies
            .filter(|record| match record {
                Ok((key, value)) => key.starts_with(prefix) && is_kept(key, value),
                Err(_) => true,
            })
            .collect()
    }
}

/// Writes the catalog. Readers use a [`CatalogView`].
pub(super) struct Catalog {
    folder: Arc<Path>,
    pub(super) database: CatalogDatabase,
    keyring: Option<Arc<Keyring>>,
    /// Why a record could not be encrypted. No flush may follow.
    failure: Option<CipherError>,
    /// The sequence numbers of the views, oldest first.
    views: Vec<Weak<SeqNo>>,
    /// The memory of the changes since the last attempt to flush.
    pub(super) buffered_bytes: u64,
    /// Must be dropped after `database`, whose last reader removes replaced tables by their paths.
    anchor: Arc<DirectoryAnchor>,
}

impl Catalog {
    /// Creates an empty catalog.
    pub(super) fn create(
        folder: &Path,
        options: &StoreOptions,
        anchor: &Arc<DirectoryAnchor>,
    ) -> io::Result<Catalog> {
        let database = CatalogDatabase::create(&folder.join(FJALL_DIR))?;
        sync_dir(folder)?;
        Ok(Catalog::new(folder, database, options, anchor))
    }

    /// Opens an existing catalog.
    pub(super) fn open(
        folder: &Path,
        options: &StoreOptions,
        anchor: &Arc<DirectoryAnchor>,
    ) -> Result<Catalog, OpenError> {
        let database = CatalogDatabase::open(&folder.join(FJALL_DIR))?;
        Ok(Catalog::new(folder, database, options, anchor))
    }

    fn new(
        folder: &Path,
        database: CatalogDatabase,
        options: &StoreOptions,
        anchor: &Arc<DirectoryAnchor>,
    ) -> Catalog {
        Catalog {
            folder: folder.into(),
            database,
            keyring: options.keyring.clone(),
            failure: None,
            views: Vec::new(),
            buffered_bytes: 0,
            anchor: Arc::clone(anchor),
        }
    }

    /// Writes a record in memory. A `value` of `None` removes the record.
    pub(super) fn set(&mut self, kind: CatalogKind, key: &[u8], value: Option<&[u8]>) {
        let key = kind.key(key);
        match (&self.keyring, value) {
            (None, value) => self.buffer(&key, value),
            (Some(keyring), Some(value)) => match sealed_record::seal(keyring, &key, value) {
                Ok((key, value)) => self.buffer(&key, Some(&value)),
                Err(error) => self.failure = Some(error),
            },
            (Some(keyring), None) => {
                // A tenant without a key has no records.
                if let Ok(key) = sealed_record::stored_key(keyring, &key) {
                    self.buffer(&key, None);
                }
            }
        }
    }

    fn buffer(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.buffered_bytes += self.database.buffer(key, value);
    }

    /// Fails if any [`Catalog::set`] has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure
            .map_or(Ok(()), |error| Err(io::Error::other(error)))
    }

    /// A number above those of all changes, flushes and merges so far.
    pub(super) fn next_seqno(&self) -> SeqNo {
        self.database.next_seqno()
    }

    pub(super) fn view(&mut self) -> CatalogView {
        let seqno_limit = Arc::new(self.next_seqno());
        self.views.retain(|view| view.strong_count() > 0);
        self.views.push(Arc::downgrade(&seqno_limit));
        CatalogView {
            reader: self.database.reader(),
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
    pub(super) fn remove_replaced(&self) -> io::Result<()> {
        self.database.remove_replaced(self.oldest_view())
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.database.disk_bytes()
    }

    /// Makes all changes durable.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.check()?;
        if self.database.must_merge() {
            self.merge_all()?;
        }
        self.buffered_bytes = 0;
        self.database.flush()
    }

    /// Merges some tables, if a level has too many.
    pub(super) fn merge_some(&self) -> io::Result<()> {
        self.database.merge_some(self.oldest_view())
    }

    /// Rewrites all tables, without the records that were removed before the oldest view.
    pub(super) fn merge_all(&self) -> io::Result<()> {
        self.database.merge_all(self.oldest_view())
    }
}
