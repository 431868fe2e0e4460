//! The state of the tenants, which readers and the watch hub share with the state machine.

pub(crate) mod admission;
pub(crate) mod alarms;
pub(crate) mod index;
pub(crate) mod key_bytes;
pub(crate) mod lag;
pub(crate) mod loading;
pub(crate) mod memory;
pub(crate) mod quarantine;
pub(crate) mod quota;
pub(crate) mod watches;

pub(crate) mod serving;
pub(crate) mod space;

use crate::leases::TenantLeases;
use crate::leases::shares::LeaseTotals;
use crate::request::response::Alarm;
use crate::tenant_registry::{
    DEFAULT_TENANT, LimitsInUse, TenantLimit, TenantLimits, TenantRecord, TenantUid,
};
use crate::tenant_state::alarms::Alarms;
use crate::tenant_state::index::{Index, Indexes, TenantIndex};
use crate::tenant_state::lag::Lag;
use crate::tenant_state::quarantine::{Quarantine, Quarantines};
use crate::tenant_state::serving::Serving;
use crate::tenant_state::space::{RowBytes, Space};
use crate::tenant_state::watches::Watches;
use crate::transfer::transfers::Transfers;
use bytes::Bytes;
use holdfast_auth::AuthState;
use holdfast_storage::lease::{LeaseTable, Millis};
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::{TenantId, crc32c};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// One tenant: a separate virtual etcd. Each part owns its locks. They are taken in the order
/// `auth`, `index`, `leases`, `alarms`, `serving`.
pub struct Tenant {
    /// Its number.
    pub id: TenantId,
    /// Its identity.
    pub uid: TenantUid,
    /// Which requests it serves.
    pub serving: Serving,
    /// How far it is behind the log on this member.
    pub lag: Lag,
    /// Whether it is closed on this member.
    pub quarantine: Quarantine,
    /// Its keys and their revisions.
    pub index: TenantIndex,
    /// Its leases.
    pub leases: TenantLeases,
    /// Its alarms.
    pub alarms: Alarms,
    /// Its watch streams on this member.
    pub watches: Watches,
    pub(crate) space: Space,
    /// Shared, so that long uses can take a reference and do not delay changes.
    pub(crate) auth: RwLock<Arc<AuthState>>,
    /// The log index of the last command by which an administrator changed users or roles.
    pub(crate) access_changed_at: AtomicU64,
    pub(crate) ca_generation: AtomicU64,
    name: RwLock<Arc<str>>,
    limits: LimitsInUse,
}

/// What all tenants of a member share.
pub(crate) struct Shared {
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) quarantines: Quarantines,
    pub(crate) lease_totals: Arc<Mutex<LeaseTotals>>,
    /// See [`crate::MachineOptions::lease_ownership`].
    pub(crate) lease_ownership: bool,
}

/// The replicated state of a tenant while it is not in use: just read from a store, or replaced.
pub(crate) struct TenantState {
    pub(crate) mvcc: Index,
    pub(crate) leases: LeaseTable,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) alarms: BTreeSet<Alarm>,

    pub(crate) bytes: RowBytes,
    /// Whether [`crate::Command::EnableLeaseOwnership`] was applied.
    pub(crate) owned_leases: bool,
    pub(crate) transfers: Transfers,
    pub(crate) access_changed_at: u64,
}

impl TenantState {
    /// The state of a tenant without stored data.
    pub(crate) fn empty(lease_checkpoint_interval: Millis) -> TenantState {
        TenantState {
            mvcc: Index::Loaded(Mvcc::new()),
            leases: LeaseTable::new(lease_checkpoint_interval),
            auth: Arc::new(AuthState::new()),
            alarms: BTreeSet::new(),
            bytes: RowBytes::default(),
            owned_leases: false,
            transfers: Transfers::default(),
            access_changed_at: 0,
        }
    }
}

/// The users and roles of a tenant. Root of the first tenant also administers the platform.
fn auth_of(id: TenantId, auth: Arc<AuthState>) -> Arc<AuthState> {
    if id == TenantId::DEFAULT {
        Arc::new(Arc::unwrap_or_clone(auth).of_platform())
    } else {
        auth
    }
}

impl Tenant {
    /// The name for operators, and in tokens, logs and audit records. It can change.
    pub fn name(&self) -> Arc<str> {
        self.name.read().clone()
    }

    /// [`TenantRecord::generation`], without the lock of the registry.
    pub fn ca_generation(&self) -> u64 {
        self.ca_generation.load(Ordering::Acquire)
    }

    /// Whether a setting means this tenant. A UID matches no name, because a tenant can be named
    /// like the UID of another.
    pub fn has_name_or_uid(&self, text: &str) -> bool {
        TenantUid::parse(text).map_or_else(|| *self.name() == *text, |uid| uid == self.uid)
    }

    /// The name in tokens. A tenant's own name can be given to another tenant, for which the token
    /// must not be valid, so this is the number. No name begins with a digit.
    pub fn token_name(&self) -> String {
        match self.id {
            TenantId::DEFAULT => DEFAULT_TENANT.to_owned(),
            id => id.to_string(),
        }
    }

    /// The UID in audit records, by which they are found. `default` has only its name.
    pub fn audit_uid(&self) -> Option<u128> {
        (self.id != TenantId::DEFAULT).then_some(self.uid.0)
    }

    /// The number in audit records. `default` has none.
    pub fn audit_id(&self) -> Option<u32> {
        (self.id != TenantId::DEFAULT).then_some(self.id.0)
    }

    pub(crate) fn new(
        id: TenantId,
        record: &TenantRecord,
        limits: &TenantLimits,
        mut state: TenantState,
        shared: &Shared,
    ) -> Tenant {
        let tenant = Tenant {
            id,
            uid: record.uid,
            serving: Serving::new(record.serving_state(), state.transfers),
            lag: Lag::default(),
            quarantine: Quarantine::new(id, shared.quarantines.clone()),
            index: TenantIndex::new(state.mvcc, shared.indexes.clone()),
            leases: TenantLeases::new(state.leases, shared.lease_totals.clone()),
            alarms: Alarms::default(),
            watches: Watches::default(),
            space: Space::default(),
            auth: RwLock::new(auth_of(id, state.auth)),
            access_changed_at: AtomicU64::new(state.access_changed_at),
            ca_generation: AtomicU64::new(record.generation),
            name: RwLock::new(record.name.as_str().into()),
            limits: LimitsInUse::new(limits),
        };
        tenant.alarms.change(|alarms| *alarms = state.alarms);
        tenant.space.swap(&mut state.bytes);
        if shared.lease_ownership || state.owned_leases {
            tenant.leases.enable_ownership();
        }
        tenant.publish_revision();
        tenant
    }

    /// Must be called when the hub's inbox has all messages up to the current revision.
    pub(crate) fn publish_revision(&self) {
        self.watches
            .published
            .store(self.revision(), Ordering::Release);
    }

    /// Adopts a changed record.
    pub(crate) fn set_record(&self, record: &TenantRecord, limits: &TenantLimits) {
        if *self.name() != *record.name {
            *self.name.write() = record.name.as_str().into();
        }
        self.ca_generation
            .store(record.generation, Ordering::Release);
        self.serving.set_platform_state(record.serving_state());
        self.limits.set(limits);
    }

    pub(crate) fn set_limits(&self, limits: &TenantLimits) {
        self.limits.set(limits);
    }

    /// The value of a limit; `None` if there is none, or if the server's settings have it.
    pub fn limit(&self, limit: TenantLimit) -> Option<u64> {
        self.limits.get(limit)
    }

    /// Replaces the state. Returns the previous one, so that the caller can free it outside of any
    /// lock. The caller notifies the hub, and calls [`Tenant::publish_revision`].
    pub(crate) fn replace(&self, mut state: TenantState) -> TenantState {
        state.auth = auth_of(self.id, state.auth);
        // All are locked at once, in the same order as everywhere. Permissions to read must be
        // checked with the users and roles that belong to the index.
        let mut auth = self.auth.write();
        let mut mvcc = self.index.write();
        let mut leases = self.leases.lock();

        std::mem::swap(&mut *auth, &mut state.auth);
        std::mem::swap(&mut *mvcc, &mut state.mvcc);
        std::mem::swap(&mut *leases, &mut state.leases);
        self.alarms
            .change(|own| std::mem::swap(own, &mut state.alarms));
        self.serving
            .change_transfers(|own| std::mem::swap(own, &mut state.transfers));
        self.access_changed_at
            .store(state.access_changed_at, Ordering::Relaxed);
        self.space.swap(&mut state.bytes);
        self.leases.share().set_leases(leases.len());
        if state.owned_leases {
            self.leases.enable_ownership();
        }
        self.index.note_replaced();
        state
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.index.read().revision()
    }

    /// The compacted revision; -1 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.index.read().summary().compacted
    }

    /// The logical size of all rows not yet pruned, bytes.
    pub fn size_bytes(&self) -> u64 {
        self.space.bytes.load(Ordering::Relaxed)
    }

    /// The number of keys that exist.
    pub fn keys(&self) -> usize {
        self.index.read().summary().keys
    }

    /// The quota in bytes; `None` means no limit.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.limit(TenantLimit::Bytes)
    }

    /// The current users and roles. Changes wait for the guard.
    pub fn auth(&self) -> RwLockReadGuard<'_, Arc<AuthState>> {
        self.auth.read()
    }

    /// Like [`Tenant::auth`], but holds no lock, for longer use.
    pub fn auth_copy(&self) -> Arc<AuthState> {
        self.auth.read().clone()
    }

    /// A checksum over the users and roles: the same on every member that applied the same changes.
    pub fn auth_hash(&self) -> u32 {
        let state = self.auth.read().clone();
        hash_of_auth(&state)
    }
}

pub(crate) fn hash_of_auth(state: &AuthState) -> u32 {
    let mut records: Vec<(Bytes, Bytes)> = state.records().collect();
    records.sort_unstable();
    records.into_iter().fold(0, |hash, (key, value)| {
        [key, value].iter().fold(hash, |hash, part| {
            // With its length, so that different lists of records never give the same input.
            let hash = crc32c(hash, &(part.len() as u64).to_le_bytes());
            crc32c(hash, part)
        })
    })
}
