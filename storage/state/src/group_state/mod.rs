//! All tenants of a raft group.

pub(crate) mod changes;
pub(crate) mod committed;
pub(crate) mod deferred;
pub(crate) mod hash;
pub(crate) mod journal;
pub(crate) mod purged;
pub(crate) mod reads;
pub(crate) mod verification;

use crate::command::Command;
use crate::group_state::verification::{TenantScan, Verification};
use crate::membership::Membership;
use crate::membership::token_key::TokenKeyRecord;
use crate::request::response::Refusal;
use crate::tenant_registry::Registry;
use crate::tenant_state::quarantine::{CopyState, QuarantineCause};
use crate::tenant_state::{Shared, Tenant};
use crate::watch::Inbox;
use futures::channel::oneshot;
use holdfast_auth::Caller;
use holdfast_storage::TenantId;
use holdfast_storage::backend::Store;
use holdfast_storage::level::OLDEST_LEVEL;
use holdfast_storage::planted::{Defect, is_planted};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// All tenants of one raft group, with the store behind them.
pub struct Tenants {
    pub(crate) store: Arc<Store>,
    pub(crate) shared: Shared,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) by_id: RwLock<HashMap<TenantId, Arc<Tenant>>>,
    pub(crate) registry: RwLock<Registry>,
    pub(crate) purged: Mutex<PurgedTenants>,
    /// Held while a repair replaces a tenant's records in the store.
    pub(crate) repairing: Mutex<()>,
    /// `None` without a continuous backup.
    pub(crate) journal: Mutex<Option<journal::Journal>>,
    pub(crate) installations: AtomicU64,
    /// Ordered by key id.
    pub(crate) token_keys: RwLock<Arc<Vec<TokenKeyRecord>>>,
    pub(crate) members: RwLock<Arc<Membership>>,
    /// Locked for writing while a raft entry is applied. The index shows a change slightly before
    /// its row is in the store, so a reader that misses a row waits here. So does a reader that
    /// meets the store of a received snapshot with the old index.
    pub(crate) applying: RwLock<()>,
    pub(crate) has_timeline: AtomicBool,
    pub(crate) auth_changes: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) newly_compacted: Mutex<BTreeSet<TenantId>>,
    pub(crate) verification: Mutex<Option<Arc<Verification>>>,
}

impl Tenants {
    /// Whether a leader has begun a continuous backup of this cluster. Reads no file.
    pub fn has_timeline(&self) -> bool {
        self.has_timeline.load(Ordering::Relaxed)
    }

    /// How often users, roles, or the use of authentication have changed in any tenant.
    pub fn auth_changes(&self) -> u64 {
        self.auth_changes.load(Ordering::Relaxed)
    }

    /// How often any tenant was compacted.
    pub fn compactions(&self) -> u64 {
        self.compactions.load(Ordering::Relaxed)
    }

    /// The tenants that were compacted since the last call.
    pub fn take_compacted(&self) -> BTreeSet<TenantId> {
        std::mem::take(&mut self.newly_compacted.lock())
    }

    /// A tenant, if it exists.
    pub fn get(&self, id: TenantId) -> Option<Arc<Tenant>> {
        self.by_id.read().get(&id).cloned()
    }

    /// Every tenant.
    pub fn all(&self) -> Vec<Arc<Tenant>> {
        self.by_id.read().values().cloned().collect()
    }

    /// The tenants in quarantine, in the order of their ids.
    pub fn quarantined(&self) -> Vec<Arc<Tenant>> {
        let ids: Vec<TenantId> = self.shared.quarantines.lock().keys().copied().collect();
        ids.into_iter().filter_map(|id| self.get(id)).collect()
    }

    /// The copies that are in quarantine or damaged. Without `--auto-repair`, a damaged tenant need
    /// not be in quarantine.
    pub fn closed_copies(&self) -> BTreeMap<TenantId, CopyState> {
        let mut closed = BTreeMap::new();
        for (id, report) in self.shared.quarantines.lock().iter() {
            if report.cause == QuarantineCause::Requested
                && !is_planted(Defect::HeldCountsAsDamaged)
            {
                closed.insert(*id, CopyState::Held);
            } else {
                closed.insert(*id, CopyState::Unusable);
            }
        }
        let damaged = self.store.damage().into_iter();
        closed.extend(damaged.map(|damage| (damage.tenant, CopyState::Unusable)));
        closed.retain(|id, _| self.get(*id).is_some());
        closed
    }

    /// Begins a quarantine for each tenant in whose segments the store has found damage.
    pub fn quarantine_damaged(&self) {
        for damage in self.store.damage() {
            if let Some(tenant) = self.get(damage.tenant) {
                tenant
                    .quarantine
                    .begin(QuarantineCause::Damaged, &damage.to_string());
            }
        }
    }

    /// Applies the lease ownership of the tenant `default` to all tenants. So the rule changes at
    /// one position in the log, whenever a tenant was created or a member was restarted.
    pub(crate) fn share_lease_ownership(&self) {
        let tenants = self.by_id.read();
        let default = tenants.get(&TenantId::DEFAULT);
        if default.is_some_and(|tenant| tenant.leases.are_owned()) {
            for tenant in tenants.values() {
                tenant.leases.enable_ownership();
            }
        }
    }

    /// The records of the tenants. Changes wait for the guard.
    pub fn registry(&self) -> RwLockReadGuard<'_, Registry> {
        self.registry.read()
    }

    /// The keys that may sign tokens, ordered by id, including retired ones until they are removed.
    /// After a change this is another `Arc`.
    pub fn token_keys(&self) -> Arc<Vec<TokenKeyRecord>> {
        self.token_keys.read().clone()
    }

    /// The members of the group at the applied position. After a change this is another `Arc`.
    pub fn members(&self) -> Arc<Membership> {
        self.members.read().clone()
    }

    /// Checks that the cluster's format level has this command. Must be called before it is
    /// proposed.
    ///
    /// # Errors
    /// [`Refusal::NotFinalized`].
    pub fn check_readable(&self, command: &Command) -> Result<(), Refusal> {
        match command.level() {
            OLDEST_LEVEL => Ok(()),
            level if level <= self.members().level() => Ok(()),
            level => Err(Refusal::NotFinalized(level)),
        }
    }

    /// Whether a tenant has removed the CA of a caller's certificate. A lagging member still
    /// forwards the requests of such a caller.
    pub fn has_removed_ca(&self, id: TenantId, caller: &Caller) -> bool {
        let ca = caller.certificate().and_then(|certificate| certificate.ca);
        ca.is_some_and(|ca| {
            self.registry()
                .get(id)
                .is_some_and(|record| !record.accepts(ca))
        })
    }

    /// The store behind the tenants.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The hub's queue.
    pub fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    pub(crate) fn begin_verification(
        &self,
        index: u64,
        pending: Vec<TenantScan>,
        later: Vec<oneshot::Receiver<TenantScan>>,
    ) {
        *self.verification.lock() = Some(Arc::new(Verification::new(index, pending, later)));
    }

    /// The verification that began last, unless it was ended.
    pub fn verification(&self) -> Option<Arc<Verification>> {
        self.verification.lock().clone()
    }

    /// Releases what the verification at this log index holds.
    pub fn end_verification(&self, index: u64) {
        // Dropped after the lock, for which applying waits.
        let _ended = self.verification.lock().take_if(|last| last.index == index);
    }
}

/// Tenants that were removed, but whose data is still in the store.
#[derive(Default)]
pub(crate) struct PurgedTenants {
    pub(crate) ids: BTreeSet<TenantId>,
    /// Their contents in memory, to be freed by [`Tenants::find_purged`].
    pub(crate) memory: Vec<Arc<Tenant>>,
    /// How often the store was replaced by a received one.
    pub(crate) installs: u64,
}

impl PurgedTenants {
    pub(crate) fn add(&mut self, tenant: TenantId) {
        self.ids.insert(tenant);
    }

    /// The store was replaced by one with `registry`. Its files or the old ones have data of
    /// `tenants`.
    pub(crate) fn replace(&mut self, tenants: Vec<TenantId>, registry: &Registry) {
        self.installs += 1;
        self.ids.extend(tenants);
        self.ids.retain(|id| registry.is_former(*id));
    }
}
