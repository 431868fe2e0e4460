//! The store: the rows that the indexes of all tenants refer to, and the state machine's small
//! records.
//!
//! A change passes through three stages. First it is *staged*: in memory and visible at once. Then
//! it is *persisted*: written to the engine without a sync. Finally a *checkpoint* syncs it, and
//! the raft log may be cut up to there. The raft log is what makes a change durable; a store opens
//! at its last checkpoint, and is brought up to date by replay.
//!
//! One thread, the persister, calls [`Store::persist`], [`Store::checkpoint`] and
//! [`Store::reclaim`]. They wait for the disk, so threads that answer requests must not call them.
//!
//! A member that is too far behind receives a snapshot. [`Store::incoming`] writes it beside the
//! present contents, and [`Store::install`] replaces them by it.
//!
//! Simulated members use the same store with an engine in memory that can crash; see
//! [`Store::open_external`].

mod anchor;
mod batch;
mod cache;
mod engine;
mod errors;
mod external;
mod files;
mod generation_storage;
mod generations;
mod open;
mod persist;
mod read;
mod reclaim;
mod record;
mod repair;
mod replace;
mod scan;
mod staged;
#[cfg(test)]
mod tests;

pub use batch::Batch;
pub use errors::{Damage, OpenError, PersistError, ReadError};
pub use external::{ExternalEngine, ExternalRows, ExternalSnapshot, ExternalStorage};
pub(crate) use files::{CatalogDatabase, FJALL_DIR, check_manifest, io_error, segment_owner};
pub use files::{Defragmentation, Reclaimed, StoreSpace};
pub use generations::CurrentGeneration;
pub(crate) use generations::current_generation_dir;
pub use persist::Persisted;
pub use read::Caching;
pub use record::{RowHeader, encode as encode_record};
pub use repair::RepairError;
pub use replace::{IncomingStore, ReplaceError};
pub use scan::{RowHeaders, RowScan, StoreView};

pub(crate) use record::decode as decode_record;
pub(crate) use replace::IncomingGeneration;

use crate::change::Change;
use crate::keyring::{KeyOwner, Keyring};
use crate::types::{LogPosition, Revision, TenantId};
use bytes::Bytes;
use cache::RowCache;
use generation_storage::GenerationStorage;
use parking_lot::Mutex;
use persist::{Persister, Writer};
use staged::StagedChanges;
use std::{path::Path, sync::Arc, time::Duration};

/// Staged changes are sealed at this size, so that no large vector grows while readers wait.
const CHUNK_BYTES: usize = 1 << 20;

/// Sizes of a [`Store`]. All are bounds on memory or disk; the defaults suit a node with 512 MiB.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Bytes of rows kept in memory after they were used or persisted; 0 for none.
    pub cache_bytes: u64,
    /// The size of the cache while many reads of single rows need it; see [`Store::adapt_cache`].
    pub grown_cache_bytes: u64,
    /// Bytes after which a tenant's rows continue in a new segment. Reclaiming copies this much at
    /// once.
    pub segment_bytes: u64,
    /// Bytes after which staged changes become one batch. One [`Store::stage`] call is never
    /// split, but it is encoded in pieces of about this size.
    pub max_batch_bytes: usize,
    /// Free bytes that must remain on the disk. Below that, [`Store::persist`] returns an error.
    /// `None` means the share of the disk that [`crate::disk::DiskSpace::reserve`] returns.
    pub reserve_bytes: Option<u64>,
    /// Whether a segment that the start finds damaged is an error. Otherwise it is left to
    /// [`Store::damage`]. Other damage is always an error, and nothing is changed.
    pub refuses_damaged_segments: bool,
    /// Encrypts the files. A store opens only with the keyring that it was created with. It removes
    /// the keys of erased tenants, so two stores must not share a keyring.
    pub keyring: Option<Arc<Keyring>>,
}

impl Default for StoreOptions {
    fn default() -> StoreOptions {
        StoreOptions {
            cache_bytes: 4 << 20,
            grown_cache_bytes: 64 << 20,
            segment_bytes: 8 << 20,
            max_batch_bytes: 8 << 20,
            reserve_bytes: None,
            refuses_damaged_segments: true,
            keyring: None,
        }
    }
}

/// What [`Store::open`] found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Opened {
    /// The last log entry whose changes are completely in the store. Replay begins after it. If
    /// the raft log begins later than the next entry, the store cannot be brought up to date. The
    /// caller must then refuse to start, or fetch a snapshot.
    pub applied: LogPosition,
    /// The contents came as a snapshot ([`Store::install`]), and [`Store::confirm_install`] has
    /// not confirmed yet that the raft log knows it. If the log does not hold the entry at
    /// `applied`, it must be restarted there.
    pub installed: bool,
}

/// The store of one replica: rows and records of all its tenants.
pub struct Store {
    generation_storage: Arc<GenerationStorage>,
    options: StoreOptions,
    staged: StagedChanges,
    cache: RowCache,
    persister: Mutex<Persister>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store")
            .field("home", &self.generation_storage.path())
            .field("generation", &self.staged.generation())
            .field("staged_bytes", &self.staged.bytes())
            .finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the store in `dir`, creating it if it is missing.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(dir: &Path, options: StoreOptions) -> Result<(Store, Opened), OpenError> {
        let (generation_storage, writer, opened) = open::open(dir, &options)?;
        let writer = Writer::Files(Box::new(writer));
        let store = Store::assemble(Arc::new(generation_storage), writer, &opened, options);
        Ok((store, opened))
    }

    fn assemble(
        generation_storage: Arc<GenerationStorage>,
        writer: Writer,
        opened: &Opened,
        options: StoreOptions,
    ) -> Store {
        Store {
            staged: StagedChanges::new(
                writer.engine(),
                opened.applied,
                options.max_batch_bytes.min(CHUNK_BYTES),
            ),
            cache: RowCache::new(
                options.cache_bytes,
                options.grown_cache_bytes,
                generation_storage.is_external(),
            ),
            persister: Mutex::new(Persister {
                persisted: opened.applied,
                writer,
                installed: opened.installed,
                recorded: false,
                retired: Vec::new(),
            }),
            generation_storage,
            options,
        }
    }

    /// Stages the changes of the log entries up to `position`, in memory only. One thread must make
    /// these calls, in log order. A crash keeps all of a call's changes or none, so spread a
    /// large compaction over many calls (dropping rows late is harmless).
    pub fn stage(&self, position: LogPosition, changes: Vec<Change>) {
        self.uncache_dropped(&changes);
        self.staged.stage(Some(position), changes);
    }

    fn uncache_dropped(&self, changes: &[Change]) {
        if self.cache.enabled() {
            let generation = self.staged.generation();
            for change in changes {
                if let Change::DropRow(tenant, revision) = change {
                    self.cache.remove(generation, *tenant, *revision);
                }
            }
        }
    }

    /// Like [`Store::stage`], for a command of an earlier entry. Any thread may call it, but only
    /// one for each tenant.
    pub fn stage_between_entries(&self, changes: Vec<Change>) {
        self.uncache_dropped(&changes);
        self.staged.stage(None, changes);
    }

    /// [`Store::staged_bytes`] without the large calls of [`Store::stage_between_entries`]. Only
    /// the threads that make those calls should wait for them.
    pub fn staged_entry_bytes(&self) -> usize {
        self.staged.entry_bytes()
    }

    /// Bytes of memory that staged changes hold (an estimate that includes overhead).
    pub fn staged_bytes(&self) -> usize {
        self.staged.bytes()
    }

    /// Waits until at most `limit` bytes are staged, or `timeout` has passed. Returns whether the
    /// limit is met. This is the backpressure from the disk on applying entries.
    pub fn wait_until_staged_below(&self, limit: usize, timeout: Duration) -> bool {
        self.staged.wait_below(limit, timeout)
    }

    /// The position of the last [`Store::stage`] call, or the applied position at opening.
    pub fn staged_position(&self) -> LogPosition {
        self.staged.position()
    }

    /// Lets the cache of rows grow or shrink with the load. Call it several times a second. `now`
    /// is the time since any fixed moment. It may take milliseconds.
    pub fn adapt_cache(&self, now: Duration) {
        self.cache.adapt(now);
    }

    /// The rows of `tenant` from `from` through transaction `through_main`, in revision order, as
    /// of this moment. Rows staged later are not included. Each row appears exactly once, whatever
    /// the persister does meanwhile.
    pub fn scan(&self, tenant: TenantId, from: Revision, through_main: i64) -> RowScan {
        RowScan::new(self.rows_between(tenant, from, through_main))
    }

    /// The headers of all rows of `tenant` in revision order, to build an index from. Values are
    /// not read.
    pub fn row_headers(&self, tenant: TenantId) -> RowHeaders {
        RowHeaders::new(self.rows_between(tenant, Revision::first(0), i64::MAX))
    }

    fn rows_between(
        &self,
        tenant: TenantId,
        from: Revision,
        through_main: i64,
    ) -> scan::MergedRows {
        let (capture, snapshot) = self.staged.capture_range(tenant, from, through_main);
        scan::MergedRows::new(&snapshot, capture, tenant, from, through_main)
    }

    /// The state records whose key begins with `prefix`, in key order.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the store cannot be read.
    pub fn meta(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        self.view().meta(prefix)
    }

    /// The tenants that have rows, in order of their ids.
    ///
    /// # Errors
    /// [`ReadError::Io`] if the store cannot be read.
    pub fn tenants(&self) -> Result<Vec<TenantId>, ReadError> {
        self.view().tenants()
    }

    /// A consistent view of rows and records at the last staged position. Until it is dropped, it
    /// keeps the changes staged now in memory. It also keeps the store's files open, even if the
    /// store is dropped.
    pub fn view(&self) -> StoreView {
        let (capture, snapshot) = self.staged.capture();
        StoreView::new(snapshot, capture)
    }

    /// See [`StoreOptions::keyring`].
    pub fn keyring(&self) -> Option<&Arc<Keyring>> {
        self.options.keyring.as_ref()
    }

    /// The tenants in the keyring. After a snapshot, a key may be all that is left of one.
    pub fn tenants_with_keys(&self) -> Vec<TenantId> {
        let keys = self
            .keyring()
            .into_iter()
            .flat_map(|keyring| keyring.list());
        keys.filter_map(|(_, owner)| match owner {
            KeyOwner::Tenant(tenant) => Some(tenant),
            _ => None,
        })
        .collect()
    }

    /// The sum of [`Store::space`].
    pub fn disk_bytes(&self) -> u64 {
        let space = self.space();
        space.live_bytes + space.reclaimable_bytes
    }

    /// Writes everything staged so far to the engine, and unpins it. After a crash, the store has
    /// exactly the changes up to its applied position. Only for the persister thread.
    ///
    /// # Errors
    /// See [`PersistError`]: what was not moved stays staged.
    pub fn persist(&self) -> Result<Persisted, PersistError> {
        let mut persister = self.persister.lock();
        self.remove_retired_engines(&mut persister);
        persister.persist(&self.staged, &self.cache, &self.options)
    }

    /// Syncs what was persisted, and removes the files that this makes needless. The raft log
    /// may be cut up to the returned position, not further. Only for the persister thread.
    ///
    /// # Errors
    /// See [`PersistError`]; the raft log must not be cut then.
    pub fn checkpoint(&self) -> Result<LogPosition, PersistError> {
        let mut persister = self.persister.lock();
        self.remove_retired_engines(&mut persister);
        if let Err(error) = self.clear_installed_flag(&mut persister) {
            tracing::warn!(%error, "cannot record that the raft log has the installed snapshot; retrying later");
        }
        persister.checkpoint()
    }
}
