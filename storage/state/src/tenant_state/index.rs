//! A tenant's index, which is dropped while the tenant is idle and rebuilt on its next use.
//!
//! Each member decides this on its own, and no response depends on it. The store has exactly the
//! rows of an unloaded index, and they do not change: commands and pruning need a loaded one.

use crate::kv::bounds::ROW_OVERHEAD_BYTES;
use crate::kv::read;
use crate::kv::row_pins::{RowPin, RowPins};
use crate::records::error::RestoreError;
use crate::request::response::Refusal;
use crate::tenant_state::space::RowBytes;
use holdfast_auth::KeyRange;
use holdfast_storage::backend::{RowHeaders, Store};
use holdfast_storage::lease::LeaseTable;
use holdfast_storage::mvcc::{KeptTombstones, KeySpan, Mvcc, RowHeader};
use holdfast_storage::{Revision, TenantId};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// An index stays loaded if loading it is estimated to take longer. The tenant's next request
/// would wait for that long.
const LOAD_MICROS_MAX: u64 = 100_000;
/// Loading takes about a microsecond for each row, and one for so many bytes of rows.
const LOADED_BYTES_PER_MICRO: u64 = 512;

/// A tenant's index, or what is known of it without reading the store.
pub(crate) enum Index {
    Loaded(Mvcc),
    /// Each unload creates a new `Arc`. A loader compares the pointer to detect that the state was
    /// replaced while it read the store.
    Unloaded(Arc<IndexSummary>),
}

/// The numbers that are kept of an unloaded index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexSummary {
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) keys: usize,
    pub(crate) deleted_keys: usize,
    pub(crate) key_bytes: usize,
    pub(crate) versions: usize,
    /// The estimated memory of the loaded index.
    pub(crate) memory_bytes: usize,
    pub(crate) kept_tombstones: KeptTombstones,
    /// Whether the index was never loaded. The numbers of keys and versions are then 0.
    pub(crate) is_unread: bool,
}

impl IndexSummary {
    pub(super) fn of(mvcc: &Mvcc) -> IndexSummary {
        IndexSummary {
            revision: mvcc.revision(),
            compacted: mvcc.compacted(),
            keys: mvcc.keys(),
            deleted_keys: mvcc.deleted_keys(),
            key_bytes: mvcc.key_bytes(),
            versions: mvcc.versions(),
            memory_bytes: mvcc.memory_bytes(),
            kept_tombstones: mvcc.kept_tombstones(),
            is_unread: false,
        }
    }

    /// The length of the keys that count for the limit `total-key-bytes`.
    pub(super) fn charged_key_bytes(&self) -> u64 {
        self.key_bytes
            .saturating_sub(self.kept_tombstones.key_bytes) as u64
    }
}

impl Index {
    pub(crate) fn unread(revision: i64, compacted: i64) -> Index {
        Index::Unloaded(Arc::new(IndexSummary {
            revision,
            compacted,
            keys: 0,
            deleted_keys: 0,
            key_bytes: 0,
            versions: 0,
            memory_bytes: 0,
            kept_tombstones: KeptTombstones::default(),
            is_unread: true,
        }))
    }

    pub(crate) fn loaded(&self) -> Option<&Mvcc> {
        match self {
            Index::Loaded(mvcc) => Some(mvcc),
            Index::Unloaded(_) => None,
        }
    }

    /// The index for a change. [`crate::Machine`] loads it before it executes a command.
    pub(crate) fn loaded_mut(&mut self) -> Result<&mut Mvcc, Refusal> {
        match self {
            Index::Loaded(mvcc) => Ok(mvcc),
            Index::Unloaded(_) => Err(Refusal::Storage("the index is not loaded".to_owned())),
        }
    }

    pub(crate) fn summary(&self) -> IndexSummary {
        match self {
            Index::Loaded(mvcc) => IndexSummary::of(mvcc),
            Index::Unloaded(summary) => **summary,
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.summary().revision
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.loaded().map_or(0, |mvcc| mvcc.memory_bytes() as u64)
    }

    /// The estimated time to load the index again; `None` if it cannot or should not be unloaded.
    pub(super) fn reload_micros(&self, row_bytes: u64) -> Option<u64> {
        let mvcc = self.loaded().filter(|mvcc| mvcc.is_pruned())?;
        let micros = mvcc.versions() as u64 + row_bytes / LOADED_BYTES_PER_MICRO;
        (1..=LOAD_MICROS_MAX).contains(&micros).then_some(micros)
    }

    /// Unloads the index and returns it, unless it is empty, too large or not pruned.
    pub(crate) fn unload(&mut self, row_bytes: u64) -> Option<Mvcc> {
        self.reload_micros(row_bytes)?;
        self.take()
    }

    /// Unloads the index and returns it, however long it takes to load.
    pub(crate) fn take(&mut self) -> Option<Mvcc> {
        self.loaded()?;
        let unloaded = Index::Unloaded(Arc::new(self.summary()));
        match std::mem::replace(self, unloaded) {
            Index::Loaded(mvcc) => Some(mvcc),
            Index::Unloaded(_) => None,
        }
    }
}

/// Builds an index. Also returns the logical size of the rows.
pub(crate) fn build_index(
    tenant: TenantId,
    revision: i64,
    compacted: i64,
    headers: RowHeaders,
) -> Result<(Mvcc, RowBytes), RestoreError> {
    let rows_fault = |source| RestoreError::Rows { tenant, source };
    let mut restore = Mvcc::restore(revision, compacted);
    let mut bytes = RowBytes::default();
    for header in headers {
        let header = header?;
        let size = ROW_OVERHEAD_BYTES + header.key.len() as u64 + header.value_bytes;
        bytes.add(header.writer, size);
        bytes.longest_key = bytes.longest_key.max(header.key.len());
        restore
            .row(RowHeader {
                revision: header.revision,
                key: &header.key,
                create_revision: header.create_revision,
                version: header.version,
                lease: header.lease,
                tombstone: header.tombstone,
            })
            .map_err(rows_fault)?;
    }
    Ok((restore.finish().map_err(rows_fault)?, bytes))
}

/// Attaches the keys in the index to their leases. A lease's record does not list its keys; only
/// the rows name their lease.
pub(crate) fn attach_keys(mvcc: &Mvcc, leases: &Mutex<LeaseTable>, is_importing: bool) {
    if leases.lock().is_empty() && !is_importing {
        return;
    }
    let keys = mvcc.view().range_at(KeySpan::ALL, mvcc.revision());
    for (key, version) in keys.filter(|(_, version)| version.lease != 0) {
        match is_importing {
            true => leases.lock().import_key(key, 0, version.lease),
            false => drop(leases.lock().attach(version.lease, key)),
        }
    }
}

/// What the indexes of all tenants share.
#[derive(Default)]
pub(crate) struct Indexes {
    /// Weak, so that a reference to a tenant does not keep the store's files open.
    pub(super) store: Weak<Store>,
    /// Locked for writing during the installation of a snapshot, while the store is already
    /// replaced and the indexes are not.
    pub(crate) installing: RwLock<()>,
    /// The estimated memory of all loaded indexes.
    pub(super) bytes: AtomicU64,
    /// The number of loaded indexes.
    pub(super) loaded: AtomicU64,
    /// Each [`crate::DroppedIndexes`] has a clone.
    pub(crate) dropped: Arc<()>,
    /// How often an unloaded index was loaded again.
    pub(super) loads: AtomicU64,
}

impl Indexes {
    pub(crate) fn new(store: &Arc<Store>) -> Indexes {
        Indexes {
            store: Arc::downgrade(store),
            ..Indexes::default()
        }
    }
}

/// The index of a tenant, with what keeps it loaded and its rows from being pruned.
pub struct TenantIndex {
    index: RwLock<Index>,
    pub(super) shared: Arc<Indexes>,
    /// Whether it was used since the last [`crate::Tenants::indexes_to_unload`].
    pub(super) is_used: AtomicBool,
    /// The time of the last such call that found it used.
    pub(super) used_at: AtomicU64,
    /// The number of [`IndexPin`]s.
    pins: AtomicUsize,
    /// Held while the index is built.
    pub(super) loading: Mutex<()>,
    /// Whether the store still has rows that were pruned from the index.
    has_pruned_rows: AtomicBool,
    pruning: Mutex<()>,
    /// No other lock is taken while this one is held.
    row_pins: Mutex<RowPins>,
    /// How often a snapshot or repair has replaced the index. Changes only while `index` is locked
    /// for writing.
    replaced: AtomicU64,
    /// `replaced` at the last [`TenantIndex::prune`].
    pruned_after: AtomicU64,
}

impl TenantIndex {
    pub(super) fn new(index: Index, shared: Arc<Indexes>) -> TenantIndex {
        TenantIndex {
            index: RwLock::new(index),
            shared,
            is_used: false.into(),
            used_at: 0.into(),
            pins: 0.into(),
            loading: Mutex::default(),
            has_pruned_rows: false.into(),
            pruning: Mutex::default(),
            row_pins: Mutex::default(),
            replaced: 0.into(),
            pruned_after: 0.into(),
        }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Index> {
        self.index.read()
    }

    pub(crate) fn try_read(&self) -> Option<RwLockReadGuard<'_, Index>> {
        self.index.try_read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Index> {
        self.index.write()
    }

    /// Blocks pruning while a queued command changes a copy of the index. Publishing that copy
    /// would bring back the versions that were pruned meanwhile.
    pub(crate) fn pause_pruning(&self) -> MutexGuard<'_, ()> {
        self.pruning.lock()
    }

    /// Keeps pruning from passing the revision `compacted`. The index must be locked, or its
    /// pruning paused.
    pub(crate) fn pin_rows(&self, compacted: i64, is_for_export: bool) -> Arc<RowPin> {
        self.row_pins.lock().pin(compacted, is_for_export)
    }

    pub(crate) fn note_rows_dropped(&self) {
        self.has_pruned_rows.store(false, Ordering::Relaxed);
    }

    pub(super) fn note_replaced(&self) {
        self.note_rows_dropped();
        self.replaced.fetch_add(1, Ordering::Relaxed);
    }

    /// Unloads the index of a state that is about to be replaced, and returns it. It stays if the
    /// store has rows that it lacks, because it could not be loaded again.
    pub(crate) fn take(&self) -> Option<Mvcc> {
        let _pruning = self.pruning.try_lock()?;
        let mut index = self.write();
        if self.has_pruned_rows.load(Ordering::Relaxed) {
            return None;
        }
        index.take()
    }

    /// Whether requests or pruning need it now.
    pub(super) fn is_needed(&self) -> bool {
        self.pins.load(Ordering::Relaxed) > 0 || self.has_pruned_rows.load(Ordering::Relaxed)
    }

    /// Whether the state is still the one that was last pruned. If not, that pass has removed
    /// nothing from the current one.
    pub fn not_replaced_since_prune(&self) -> bool {
        let _unchanged = self.read();
        self.pruned_after.load(Ordering::Relaxed) == self.replaced.load(Ordering::Relaxed)
    }

    /// How often a received state has replaced this one.
    pub fn replacements(&self) -> u64 {
        self.replaced.load(Ordering::Relaxed)
    }

    /// The number of keys in a range that the index has, including deleted ones that are not pruned
    /// yet. A read of an old revision may visit all of them. If the index is not loaded, this is an
    /// upper bound.
    pub fn stored_keys(&self, keys: &KeyRange) -> u64 {
        match &*self.read() {
            Index::Loaded(mvcc) => mvcc.view().stored_keys(read::span(keys)),
            Index::Unloaded(summary) => summary.versions as u64,
        }
    }

    /// Removes up to `max` versions from the index that are garbage at the compacted revision and
    /// not [pinned](TenantIndex::has_pinned_rows). Returns their revisions, and whether no garbage
    /// is left. Their rows must be dropped ([`crate::Machine::drop_rows`]) before the next call.
    /// Only one thread may do this.
    pub fn prune(&self, max: usize) -> (Vec<Revision>, bool) {
        // The other tenants must not wait for a long command of this one.
        let Some(_pruning) = self.pruning.try_lock() else {
            return (Vec::new(), false);
        };
        let mut index = self.write();
        self.pruned_after
            .store(self.replaced.load(Ordering::Relaxed), Ordering::Relaxed);
        let Index::Loaded(mvcc) = &mut *index else {
            // Only pruned indexes are unloaded, and those that are about to be replaced.
            return (Vec::new(), true);
        };
        let mark = self.row_pins.lock().prunable();
        let pruned = mvcc.prune_as_of(mark, max);
        if !pruned.dropped.is_empty() {
            self.has_pruned_rows.store(true, Ordering::Relaxed);
        }
        drop(index);
        (pruned.dropped, pruned.done)
    }

    /// Continues a call of [`TenantIndex::prune`] whose rows are not dropped yet. `None` if a
    /// snapshot has replaced the index since: rows of two indexes must not be dropped together.
    /// Also `None` while a queued command runs.
    pub fn prune_more(&self, max: usize) -> Option<(Vec<Revision>, bool)> {
        let _pruning = self.pruning.try_lock()?;
        let mut mvcc = self.write();
        if self.pruned_after.load(Ordering::Relaxed) != self.replaced.load(Ordering::Relaxed) {
            return None;
        }
        let mark = self.row_pins.lock().prunable();
        let pruned = mvcc.loaded_mut().ok()?.prune_as_of(mark, max);
        Some((pruned.dropped, pruned.done))
    }

    /// Whether [`TenantIndex::prune`] leaves compacted rows, because a [`DeferredResponse`] may
    /// need them.
    pub fn has_pinned_rows(&self) -> bool {
        let compacted = self.read().summary().compacted;
        self.row_pins.lock().prunable() < compacted
    }

    /// Whether the index has no version left that a compaction has made unreadable.
    pub fn is_pruned(&self) -> bool {
        self.read().loaded().is_none_or(Mvcc::is_pruned)
    }

    /// Lets the compaction at this revision be pruned. Responses from before it may then be lost.
    pub fn unpin_rows(&self, compacted: i64) {
        self.row_pins.lock().remove_before(compacted);
    }

    /// Whether the index is in memory. If not, the next read blocks its thread to load it.
    pub fn is_loaded(&self) -> bool {
        self.read().loaded().is_some()
    }

    /// Whether the index was not loaded since the start. Until then, the tenant's size and its
    /// number of keys are 0, its leases have no keys, and it has a backlog.
    pub fn is_loading(&self) -> bool {
        self.read().summary().is_unread
    }

    /// Keeps the index from being unloaded, but does not load it.
    pub fn pin(&self) -> IndexPin<'_> {
        self.pins.fetch_add(1, Ordering::Relaxed);
        IndexPin(self)
    }

    pub(crate) fn note_use(&self) {
        // Reading first keeps the cache line shared between the cores.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }
}

/// Keeps a tenant's index from being unloaded, until it is dropped.
pub struct IndexPin<'a>(&'a TenantIndex);

impl Drop for IndexPin<'_> {
    fn drop(&mut self) {
        self.0.pins.fetch_sub(1, Ordering::Relaxed);
    }
}
