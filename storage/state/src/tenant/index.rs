//! A tenant's index, which is dropped while the tenant is idle and rebuilt on its next use.
//!
//! Each member decides this on its own, and no answer depends on it. The store has exactly the rows
//! of an unloaded index, and they do not change: commands and pruning need a loaded one.

use crate::kv::bounds::ROW_OVERHEAD_BYTES;
use crate::records::error::RestoreError;
use crate::request::answer::Refusal;
use crate::serving::state::ServingState;
use crate::serving::table::RequestKind;
use crate::tenant::Tenant;
use crate::tenant::space::RowBytes;
use crate::tenants::Tenants;
use holdfast_storage::TenantId;
use holdfast_storage::backend::{RowHeaders, Store};
use holdfast_storage::lease::{LeaseTable, Millis};
use holdfast_storage::mvcc::{KeySpan, Mvcc, RowHeader, Snapshot};
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// An index stays loaded if loading it is estimated to take longer. The tenant's next request
/// would wait for that long.
const LOAD_MICROS_MAX: u64 = 100_000;
/// Loading takes about a microsecond for each row, and one for so many bytes of rows.
const LOADED_BYTES_PER_MICRO: u64 = 512;
/// An index must be unused for this time, plus a millisecond for each microsecond that loading it
/// takes. So no tenant can make a member spend more than a thousandth of its time on loading.
const IDLE_MIN: Millis = Millis(1_000);

/// A tenant's index, or what is known of it without reading the store.
pub(crate) enum Index {
    Loaded(Mvcc),
    /// Another `Arc` each time, by which a loader sees that the state has changed meanwhile.
    Unloaded(Arc<IndexSummary>),
}

/// The numbers that are kept of an unloaded index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexSummary {
    pub(crate) revision: i64,
    pub(crate) compacted: i64,
    pub(crate) keys: usize,
    pub(crate) versions: usize,
    /// Whether the index was never loaded. The numbers of keys and versions are then 0.
    pub(crate) is_unread: bool,
}

impl IndexSummary {
    fn of(mvcc: &Mvcc) -> IndexSummary {
        IndexSummary {
            revision: mvcc.revision(),
            compacted: mvcc.compacted(),
            keys: mvcc.keys(),
            versions: mvcc.versions(),
            is_unread: false,
        }
    }
}

impl Index {
    pub(crate) fn unread(revision: i64, compacted: i64) -> Index {
        Index::Unloaded(Arc::new(IndexSummary {
            revision,
            compacted,
            keys: 0,
            versions: 0,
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
    fn reload_micros(&self, row_bytes: u64) -> Option<u64> {
        let mvcc = self.loaded().filter(|mvcc| mvcc.is_pruned())?;
        let micros = mvcc.versions() as u64 + row_bytes / LOADED_BYTES_PER_MICRO;
        (1..=LOAD_MICROS_MAX).contains(&micros).then_some(micros)
    }

    /// Unloads the index and returns it, unless it is empty, too large or not pruned.
    pub(crate) fn unload(&mut self, row_bytes: u64) -> Option<Mvcc> {
        self.reload_micros(row_bytes)?;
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

/// Tells leases their keys, which only the rows record.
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
    store: Weak<Store>,
    /// Locked for writing while the store is a received one, and the indexes are not yet.
    pub(crate) installing: RwLock<()>,
    bytes: AtomicU64,
    loaded: AtomicU64,
    loads: AtomicU64,
}

impl Indexes {
    pub(crate) fn new(store: &Arc<Store>) -> Indexes {
        Indexes {
            store: Arc::downgrade(store),
            ..Indexes::default()
        }
    }
}

/// How a tenant's index is used.
#[derive(Default)]
pub(crate) struct IndexUse {
    /// Whether it was used since the last [`Tenants::indexes_to_unload`].
    is_used: AtomicBool,
    /// The time of the last such call that found it used.
    used_at: AtomicU64,
    pins: AtomicUsize,
    /// Held while the index is built.
    loading: Mutex<()>,
    /// Whether the store still has rows that were pruned from the index.
    pub(crate) has_pruned_rows: AtomicBool,
}

impl IndexUse {
    pub(crate) fn note(&self) {
        // Reading first keeps the cache line shared between the cores.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }
}

/// Keeps a tenant's index from being unloaded, until it is dropped.
pub struct IndexPin<'a>(&'a IndexUse);

impl Drop for IndexPin<'_> {
    fn drop(&mut self) {
        self.0.pins.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Tenant {
    /// Whether the index is in memory. If not, the next read blocks its thread to load it.
    pub fn is_index_loaded(&self) -> bool {
        self.mvcc.read().loaded().is_some()
    }

    /// Whether the index was not loaded since the start. Until then, the tenant's size and its number
    /// of keys are 0, its leases have no keys, and it has a backlog.
    pub fn is_loading(&self) -> bool {
        self.mvcc.read().summary().is_unread
    }

    /// Loads the index for the first time. It stays if all take at most `bytes_max`.
    pub(crate) fn preload_index(&self, bytes_max: u64) -> Result<(), Refusal> {
        let bytes = self.index()?.memory_bytes() as u64;
        let is_over = self.indexes.bytes.load(Ordering::Relaxed) + bytes > bytes_max;
        if !is_over || self.lag.oldest_index().is_some() || self.unload_index().is_none() {
            self.indexes.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// No entry may be applying commands of this tenant.
    pub(crate) fn unload_index(&self) -> Option<Mvcc> {
        // Checked under the lock: whoever pins the index looks afterwards whether it is loaded.
        let mut index = self.mvcc.write();
        if self.is_index_needed() {
            return None;
        }
        index.unload(self.size_bytes())
    }

    /// Keeps the index from being unloaded, but does not load it.
    pub fn pin_index(&self) -> IndexPin<'_> {
        self.index_use.pins.fetch_add(1, Ordering::Relaxed);
        IndexPin(&self.index_use)
    }

    /// Loads the index if necessary, which reads all rows of the tenant.
    ///
    /// # Errors
    /// [`Refusal::Storage`]. The index then stays unloaded.
    pub fn load_index(&self) -> Result<(), Refusal> {
        self.index().map(drop)
    }

    /// Locks the index for reading, after loading it if necessary.
    pub(crate) fn index(&self) -> Result<MappedRwLockReadGuard<'_, Mvcc>, Refusal> {
        self.index_use.note();
        loop {
            if let Ok(mvcc) = RwLockReadGuard::try_map(self.mvcc.read(), Index::loaded) {
                return Ok(mvcc);
            }
            self.rebuild_index(|index, mvcc| {
                *index = Index::Loaded(mvcc);
                self.indexes.loads.fetch_add(1, Ordering::Relaxed);
            })?;
        }
    }

    /// Like [`Tenant::index`], for a client's read. A rollback may have begun since its admission.
    pub(crate) fn readable_index(&self) -> Result<MappedRwLockReadGuard<'_, Mvcc>, Refusal> {
        let index = self.index()?;
        self.serving
            .check_at(ServingState::Active, RequestKind::Read)?;
        Ok(index)
    }

    /// A snapshot for work that visits all tenants. It does not count as a use, and an unloaded
    /// index is built for this snapshot only.
    pub(crate) fn snapshot_without_loading(&self) -> Result<Snapshot, Refusal> {
        loop {
            if let Some(mvcc) = self.mvcc.read().loaded() {
                return Ok(mvcc.snapshot());
            }
            if let Some(snapshot) = self.rebuild_index(|_, mvcc| mvcc.snapshot())? {
                return Ok(snapshot);
            }
        }
    }

    /// Builds an unloaded index, and passes it to `take`. Returns `None` if the index was loaded or
    /// replaced meanwhile, or is loaded now for the first time.
    #[cold]
    fn rebuild_index<T>(
        &self,
        take: impl FnOnce(&mut Index, Mvcc) -> T,
    ) -> Result<Option<T>, Refusal> {
        let failed = |reason: &str| Refusal::Storage(format!("cannot load the index: {reason}"));
        let _alone = self.index_use.loading.lock();
        let summary = match &*self.mvcc.read() {
            Index::Loaded(_) => return Ok(None),
            Index::Unloaded(summary) => summary.clone(),
        };
        let store = self.indexes.store.upgrade();
        let store = store.ok_or_else(|| failed("the store is closed"))?;
        let headers = store.row_headers(self.id);
        let built = build_index(self.id, summary.revision, summary.compacted, headers);
        // The rows may be of a received store, whose index is about to replace this one.
        let _settled = self.indexes.installing.read();
        if !matches!(&*self.mvcc.read(), Index::Unloaded(current) if Arc::ptr_eq(current, &summary))
        {
            return Ok(None);
        }
        let (mvcc, mut bytes) = built.map_err(|error| failed(&error.to_string()))?;
        if summary.is_unread {
            attach_keys(
                &mvcc,
                &self.leases,
                self.serving.transfers().import.is_some(),
            );
            self.bytes.store(bytes.total, Ordering::Relaxed);
            self.space.swap(&mut bytes);
            *self.mvcc.write() = Index::Loaded(mvcc);
            return Ok(None);
        }
        if IndexSummary::of(&mvcc) != *summary {
            return Err(failed(&format!(
                "the store has {} rows and {} keys instead of {} and {}",
                mvcc.versions(),
                mvcc.keys(),
                summary.versions,
                summary.keys
            )));
        }
        Ok(Some(take(&mut self.mvcc.write(), mvcc)))
    }

    /// Whether requests, watches or pruning need the index now.
    pub(crate) fn is_index_needed(&self) -> bool {
        self.index_use.pins.load(Ordering::Relaxed) > 0
            || self.watch_stream_count() > 0
            || self.index_use.has_pruned_rows.load(Ordering::Relaxed)
    }
}

impl Tenants {
    /// The estimated memory of all loaded indexes, at the last [`Tenants::indexes_to_unload`].
    pub fn index_bytes(&self) -> u64 {
        self.indexes.bytes.load(Ordering::Relaxed)
    }

    /// The number of tenants whose index was loaded at that time.
    pub fn loaded_indexes(&self) -> u64 {
        self.indexes.loaded.load(Ordering::Relaxed)
    }

    /// How often an unloaded index was loaded.
    pub fn index_loads(&self) -> u64 {
        self.indexes.loads.load(Ordering::Relaxed)
    }

    /// Measures all indexes, and returns the idle tenants for [`crate::Machine::unload_index`] so
    /// that the rest takes `bytes_max`. The least recently used come first. Call it regularly.
    /// `default` is never among them: a cluster without tenants pays nothing for this.
    pub fn indexes_to_unload(&self, bytes_max: u64, now: Millis) -> Vec<Arc<Tenant>> {
        let (mut total, mut loaded, mut idle) = (0, 0, Vec::new());
        for tenant in self.all() {
            let index = tenant.mvcc.read();
            let bytes = index.memory_bytes();
            let micros = index.reload_micros(tenant.size_bytes());
            total += bytes;
            loaded += u64::from(index.loaded().is_some());
            drop(index);
            let usage = &tenant.index_use;
            if usage.is_used.swap(false, Ordering::Relaxed) || tenant.is_index_needed() {
                usage.used_at.store(now.0, Ordering::Relaxed);
            }
            let used_at = Millis(usage.used_at.load(Ordering::Relaxed));
            let is_idle = |micros| now.since(used_at) >= IDLE_MIN.plus(Millis(micros));
            if tenant.id != TenantId::DEFAULT && micros.is_some_and(is_idle) {
                idle.push((used_at, bytes, tenant));
            }
        }
        self.indexes.bytes.store(total, Ordering::Relaxed);
        self.indexes.loaded.store(loaded, Ordering::Relaxed);
        let mut chosen = Vec::new();
        if total > bytes_max {
            idle.sort_unstable_by_key(|(used_at, _, tenant)| (*used_at, tenant.id));
        }
        for (_, bytes, tenant) in idle {
            if total <= bytes_max {
                break;
            }
            total -= bytes;
            chosen.push(tenant);
        }
        chosen
    }
}
