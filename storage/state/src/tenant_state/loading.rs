//! Loads and unloads the index of a tenant, which also yields its size and the keys of its leases.
//!
//! With thousands of tenants, not all indexes fit into memory. Above a budget, those of idle
//! tenants are dropped, the least recently used first, and the next request rebuilds them from the
//! store.

use crate::group_state::Tenants;
use crate::request::response::Refusal;
use crate::serving::state::ServingState;
use crate::serving::table::RequestKind;
use crate::tenant_state::Tenant;
use crate::tenant_state::index::{Index, IndexSummary, attach_keys, build_index};
use crate::tenant_state::quarantine::QuarantineCause;
use holdfast_storage::TenantId;
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::{Mvcc, Snapshot};
use parking_lot::{MappedRwLockReadGuard, RwLockReadGuard};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// An index is unloaded only after it was unused for `IDLE_MIN + 1,000 × its load time`: 21 s if
/// loading takes 20 ms. So no tenant can make a member spend more than a thousandth of its time on
/// loading.
const IDLE_MIN: Millis = Millis(1_000);

impl Tenant {
    /// Loads the index for the first time. Unloads it again if all indexes together would exceed
    /// `bytes_max`.
    pub(crate) fn preload_index(&self, bytes_max: u64) -> Result<(), Refusal> {
        let bytes = self.loaded_index()?.memory_bytes() as u64;
        let is_over = self.index.shared.bytes.load(Ordering::Relaxed) + bytes > bytes_max;
        // An index that stays loaded counts against the budget. Queued commands keep it loaded.
        if !is_over || self.lag.oldest_index().is_some() || self.unload_index().is_none() {
            self.index.shared.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Unloads the index, unless it is needed. Must not be called while a command of this tenant is
    /// applied.
    pub(crate) fn unload_index(&self) -> Option<Mvcc> {
        // Checked under the lock. A thread that pins the index later finds it unloaded, and loads
        // it again.
        let mut index = self.index.write();
        if self.is_index_needed() {
            return None;
        }
        index.unload(self.size_bytes())
    }

    /// Loads the index if necessary, which reads all rows of the tenant.
    ///
    /// # Errors
    /// An error of the store. The index then stays unloaded, and damage begins a quarantine.
    pub fn load_index(&self) -> Result<(), Refusal> {
        self.loaded_index().map(drop)
    }

    /// Locks the index for reading, after loading it if necessary.
    pub(crate) fn loaded_index(&self) -> Result<MappedRwLockReadGuard<'_, Mvcc>, Refusal> {
        self.index.note_use();
        loop {
            if let Ok(mvcc) = RwLockReadGuard::try_map(self.index.read(), Index::loaded) {
                return Ok(mvcc);
            }
            self.rebuild_index(|index, mvcc| {
                *index = Index::Loaded(mvcc);
                self.index.shared.loads.fetch_add(1, Ordering::Relaxed);
            })?;
        }
    }

    /// Like [`Tenant::loaded_index`], for a client's read. A rollback may have begun since its
    /// admission.
    pub(crate) fn readable_index(&self) -> Result<MappedRwLockReadGuard<'_, Mvcc>, Refusal> {
        let index = self.loaded_index()?;
        self.quarantine.check()?;
        self.serving
            .check_at(ServingState::Active, RequestKind::Read)?;
        Ok(index)
    }

    /// A snapshot for work that visits all tenants. It does not count as a use, and an unloaded
    /// index is built for this snapshot only.
    pub(crate) fn snapshot_without_loading(&self) -> Result<Snapshot, Refusal> {
        loop {
            if let Some(mvcc) = self.index.read().loaded() {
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
        let damaged = |reason: String| {
            self.quarantine.begin(QuarantineCause::Damaged, &reason);
            Refusal::Damaged(reason)
        };
        let _alone = self.index.loading.lock();
        self.quarantine.check()?;
        let summary = match &*self.index.read() {
            Index::Loaded(_) => return Ok(None),
            Index::Unloaded(summary) => summary.clone(),
        };
        let store = self.index.shared.store.upgrade();
        let store = store.ok_or_else(|| failed("the store is closed"))?;
        let headers = store.row_headers(self.id);
        let built = build_index(self.id, summary.revision, summary.compacted, headers);
        // The rows may be of a received store, whose index is about to replace this one.
        let _guard = self.index.shared.installing.read();
        if !matches!(&*self.index.read(), Index::Unloaded(current) if Arc::ptr_eq(current, &summary))
        {
            return Ok(None);
        }
        let (mvcc, mut bytes) = built.map_err(|error| match error.is_of_tenant() {
            true => damaged(error.redacted()),
            false => failed(&error.to_string()),
        })?;
        // The first load also yields the keys of the leases, and the tenant's size.
        if summary.is_unread {
            attach_keys(
                &mvcc,
                self.leases.table(),
                self.serving.transfers().import.is_some(),
            );

            self.space.swap(&mut bytes);
            *self.index.write() = Index::Loaded(mvcc);
            return Ok(None);
        }
        // A later load must give the index that was unloaded. Only the count of kept tombstones
        // may differ, because writes can make it too low.
        let loaded = IndexSummary {
            kept_tombstones: summary.kept_tombstones,
            ..IndexSummary::of(&mvcc)
        };
        if loaded != *summary {
            return Err(damaged(format!(
                "the store has {} rows and {} keys instead of {} and {}",
                mvcc.versions(),
                mvcc.keys(),
                summary.versions,
                summary.keys
            )));
        }
        Ok(Some(take(&mut self.index.write(), mvcc)))
    }

    /// Whether requests, watches or pruning need the index now.
    pub(crate) fn is_index_needed(&self) -> bool {
        self.index.is_needed() || self.watches.stream_count() > 0
    }
}

impl Tenants {
    /// The estimated memory of all loaded indexes, at the last [`Tenants::indexes_to_unload`].
    pub fn index_bytes(&self) -> u64 {
        self.shared.indexes.bytes.load(Ordering::Relaxed)
    }

    /// The number of tenants whose index was loaded at that time.
    pub fn loaded_indexes(&self) -> u64 {
        self.shared.indexes.loaded.load(Ordering::Relaxed)
    }

    /// How often an unloaded index was loaded.
    pub fn index_loads(&self) -> u64 {
        self.shared.indexes.loads.load(Ordering::Relaxed)
    }

    /// Measures all indexes, and returns the idle tenants for [`crate::Machine::unload_index`] so
    /// that the rest takes `bytes_max`. The least recently used come first. Call it regularly.
    /// `default` is never among them: a cluster without tenants pays nothing for this.
    pub fn indexes_to_unload(&self, bytes_max: u64, now: Millis) -> Vec<Arc<Tenant>> {
        let (mut total, mut loaded, mut idle) = (0, 0, Vec::new());
        for tenant in self.all() {
            let index = tenant.index.read();
            let bytes = index.memory_bytes();
            let micros = index.reload_micros(tenant.size_bytes());
            total += bytes;
            loaded += u64::from(index.loaded().is_some());
            drop(index);
            let usage = &tenant.index;
            if usage.is_used.swap(false, Ordering::Relaxed) || tenant.is_index_needed() {
                usage.used_at.store(now.0, Ordering::Relaxed);
            }
            let used_at = Millis(usage.used_at.load(Ordering::Relaxed));
            // Taking microseconds as milliseconds gives the factor 1,000 of `IDLE_MIN`.
            let is_idle = |micros| now.since(used_at) >= IDLE_MIN.plus(Millis(micros));
            if tenant.id != TenantId::DEFAULT && micros.is_some_and(is_idle) {
                idle.push((used_at, bytes, tenant));
            }
        }
        self.shared.indexes.bytes.store(total, Ordering::Relaxed);
        self.shared.indexes.loaded.store(loaded, Ordering::Relaxed);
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
