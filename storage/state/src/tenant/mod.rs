//! The state of the tenants, which readers and the watch hub share with the state machine.

pub(crate) mod admission;
pub(crate) mod index;
pub(crate) mod lag;
pub(crate) mod lease_expiry;
pub(crate) mod options;
pub(crate) mod serving;
pub(crate) mod space;

use crate::kv::read;
use crate::kv::row_pins::RowPins;
use crate::leases::reservation::Reserved;
use crate::leases::rules::LeaseLife;
use crate::leases::shares::LeaseShare;
use crate::records::alarm_bit;
use crate::registry::{DEFAULT_TENANT, LimitsInUse, TenantLimit, TenantLimits, TenantRecord};
use crate::request::answer::{Alarm, AlarmKind};
use crate::request::{Op, Put, Txn};
use crate::tenant::index::{Index, IndexUse, Indexes};
use crate::tenant::lag::Lag;
use crate::tenant::options::MachineOptions;
use crate::tenant::serving::Serving;
use crate::tenant::space::{RowBytes, Space};
use crate::tenants::Tenants;
use crate::transfer::transfers::Transfers;
use bytes::Bytes;
use holdfast_auth::{AuthState, KeyRange};
use holdfast_storage::lease::{LeaseTable, Millis, NotPrimary};
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::{Revision, TenantId, crc32c};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, AtomicUsize, Ordering};

/// Leases that are listed each time their lock is taken: some 50 µs for those of one owner.
const LEASES_LISTED_AT_ONCE: usize = 512;

/// One tenant: a separate virtual etcd.
pub struct Tenant {
    /// Its number.
    pub id: TenantId,
    /// How far it is behind the log.
    pub lag: Lag,
    /// See [`crate::records::ACCESS_CHANGED`].
    pub(crate) access_changed_at: AtomicU64,
    name: RwLock<Arc<str>>,
    /// Which requests it serves.
    pub serving: Serving,
    /// Read through [`Tenant::index`].
    pub(crate) mvcc: RwLock<Index>,
    pub(crate) index_use: IndexUse,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) leases: Mutex<LeaseTable>,
    pub(crate) lease_share: Mutex<LeaseShare>,
    /// Locked after `leases`.
    pub(crate) reserved: Mutex<Reserved>,
    /// Held while the index is changed outside the thread that applies ([`Tenant::prune`]), and
    /// while a command is applied to a copy of it. Otherwise versions removed meanwhile would come
    /// back with the copy.
    pub(crate) pruning: Mutex<()>,
    /// No other lock is taken while this one is held.
    pub(crate) row_pins: Mutex<RowPins>,
    /// The number of open watch streams. A stream is counted before its first watch reads the
    /// revision, so that no event is missed: later changes are applied under the index's lock, and
    /// see the count.
    pub(crate) watch_streams: AtomicUsize,
    pub(crate) published: AtomicI64,
    /// The logical size of the rows not yet pruned.
    pub(crate) bytes: AtomicU64,
    pub(crate) space: Space,
    pub(crate) alarms: RwLock<BTreeSet<Alarm>>,
    /// One bit per raised kind, for fast checks.
    pub(crate) alarm_bits: AtomicU8,
    /// Shared, so that long uses can take a reference and do not delay changes.
    pub(crate) auth: RwLock<Arc<AuthState>>,
    limits: LimitsInUse,

    /// New keys of commands in the log, if keys are limited.
    pub(crate) reserved_keys: AtomicU64,
    /// Whether leases belong to their creators, by [`MachineOptions::lease_ownership`] or
    /// [`TenantState::owned_leases`].
    pub(crate) lease_ownership: AtomicBool,
    /// How often a received state has replaced this one. Changes only while `mvcc` is locked for
    /// writing.
    replaced: AtomicU64,
    /// [`Tenant::replaced`] at the last [`Tenant::prune`].
    pruned_after: AtomicU64,
}

/// The replicated state of a tenant while it is not in use: just read from a store, or replaced.
pub(crate) struct TenantState {
    pub(crate) mvcc: Index,
    pub(crate) leases: LeaseTable,
    pub(crate) auth: Arc<AuthState>,
    pub(crate) alarms: BTreeSet<Alarm>,
    /// See [`Tenant::bytes`].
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

    /// The name in tokens. A tenant's own name can be given to another tenant, for which the token
    /// must not be valid, so this is the number. No name begins with a digit.
    pub fn token_name(&self) -> String {
        match self.id {
            TenantId::DEFAULT => DEFAULT_TENANT.to_owned(),
            id => id.to_string(),
        }
    }

    /// The number in audit records, by which they are found after the name has changed. `default`
    /// always has its name.
    pub fn audit_id(&self) -> Option<u32> {
        (self.id != TenantId::DEFAULT).then_some(self.id.0)
    }

    pub(crate) fn new(
        id: TenantId,
        record: &TenantRecord,
        limits: &TenantLimits,
        state: TenantState,
        options: &MachineOptions,
        tenants: &Tenants,
    ) -> Tenant {
        Tenant {
            id,
            lag: Lag::default(),
            access_changed_at: AtomicU64::new(state.access_changed_at),
            name: RwLock::new(record.name.as_str().into()),
            serving: Serving::new(record.serving_state(), state.transfers),
            published: AtomicI64::new(state.mvcc.revision()),
            mvcc: RwLock::new(state.mvcc),
            index_use: IndexUse::default(),
            indexes: tenants.indexes.clone(),
            lease_share: Mutex::new(LeaseShare::new(
                tenants.lease_totals.clone(),
                state.leases.len(),
            )),
            leases: Mutex::new(state.leases),
            reserved: Mutex::default(),
            pruning: Mutex::new(()),
            row_pins: Mutex::default(),
            watch_streams: AtomicUsize::new(0),
            bytes: AtomicU64::new(state.bytes.total),
            space: Space::new(state.bytes),
            alarm_bits: AtomicU8::new(alarm_bits(&state.alarms)),
            alarms: RwLock::new(state.alarms),
            auth: RwLock::new(auth_of(id, state.auth)),
            limits: LimitsInUse::new(limits),

            reserved_keys: AtomicU64::new(0),
            lease_ownership: AtomicBool::new(options.lease_ownership || state.owned_leases),
            replaced: AtomicU64::new(0),
            pruned_after: AtomicU64::new(0),
        }
    }

    /// Adopts a changed record.
    pub(crate) fn set_record(&self, record: &TenantRecord, limits: &TenantLimits) {
        if *self.name() != *record.name {
            *self.name.write() = record.name.as_str().into();
        }
        self.serving.set_of_platform(record.serving_state());
        self.limits.set(limits);
    }

    pub(crate) fn set_limits(&self, limits: &TenantLimits) {
        self.limits.set(limits);
    }

    /// The value of a limit; `None` if there is none, or if the server's settings have it.
    pub fn limit(&self, limit: TenantLimit) -> Option<u64> {
        self.limits.get(limit)
    }

    /// Replaces the state and returns the previous one, to be dropped where that delays nobody. The
    /// caller notifies the hub, and updates [`Tenant::published`].
    pub(crate) fn replace(&self, mut state: TenantState) -> TenantState {
        state.auth = auth_of(self.id, state.auth);
        // All are locked at once, in the same order as everywhere. Permissions to read must be
        // checked with the users and roles that belong to the index.
        let mut auth = self.auth.write();
        let mut mvcc = self.mvcc.write();
        let mut leases = self.leases.lock();
        let mut alarms = self.alarms.write();
        std::mem::swap(&mut *auth, &mut state.auth);
        std::mem::swap(&mut *mvcc, &mut state.mvcc);
        std::mem::swap(&mut *leases, &mut state.leases);
        std::mem::swap(&mut *alarms, &mut state.alarms);
        self.serving
            .change_transfers(|own| std::mem::swap(own, &mut state.transfers));
        self.access_changed_at
            .store(state.access_changed_at, Ordering::Relaxed);
        state.bytes.total = self.bytes.swap(state.bytes.total, Ordering::Relaxed);
        self.space.swap(&mut state.bytes);
        self.lease_share.lock().set_leases(leases.len());
        self.alarm_bits
            .store(alarm_bits(&alarms), Ordering::Release);
        // This setting is never undone.
        self.lease_ownership
            .fetch_or(state.owned_leases, Ordering::Release);
        self.index_use
            .has_pruned_rows
            .store(false, Ordering::Relaxed);
        self.replaced.fetch_add(1, Ordering::Relaxed);
        state
    }

    /// How often a received state has replaced this one.
    pub(crate) fn replacements(&self) -> u64 {
        self.replaced.load(Ordering::Relaxed)
    }

    /// Whether the state is still the one that was last pruned. If not, that pass has removed
    /// nothing from the current one.
    pub fn is_what_was_pruned(&self) -> bool {
        let _unchanged = self.mvcc.read();
        self.pruned_after.load(Ordering::Relaxed) == self.replaced.load(Ordering::Relaxed)
    }

    /// Whether leases belong to their creators.
    pub fn has_owned_leases(&self) -> bool {
        self.lease_ownership.load(Ordering::Acquire)
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.mvcc.read().revision()
    }

    /// The compacted revision; -1 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.mvcc.read().summary().compacted
    }

    /// The logical size of all rows not yet pruned, bytes.
    pub fn size_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The number of keys that exist.
    pub fn keys(&self) -> usize {
        self.mvcc.read().summary().keys
    }

    /// The number of keys in a range that the index has, including deleted ones that are not pruned
    /// yet. A read of an old revision may visit all of them. If the index is not loaded, this is an
    /// upper bound.
    pub fn stored_keys(&self, keys: &KeyRange) -> u64 {
        match &*self.mvcc.read() {
            Index::Loaded(mvcc) => mvcc.view().stored_keys(read::span(keys)),
            Index::Unloaded(summary) => summary.versions as u64,
        }
    }

    /// The quota in bytes; `None` means no limit.
    pub fn quota_bytes(&self) -> Option<u64> {
        self.limit(TenantLimit::Bytes)
    }

    /// The raised alarms.
    pub fn alarms(&self) -> Vec<Alarm> {
        self.alarms.read().iter().copied().collect()
    }

    /// Whether an alarm of this kind is raised.
    pub fn is_alarmed(&self, kind: AlarmKind) -> bool {
        self.alarm_bits.load(Ordering::Acquire) & alarm_bit(kind) != 0
    }

    /// The current users and roles. Changes wait for the guard, so clone the `Arc` in it for longer
    /// use.
    pub fn auth(&self) -> RwLockReadGuard<'_, Arc<AuthState>> {
        self.auth.read()
    }

    /// A checksum over the users and roles: the same on every member that applied the same changes.
    pub fn auth_hash(&self) -> u32 {
        let state = self.auth.read().clone();
        hash_of_auth(&state)
    }

    /// Whether a request that needs `cost` more bytes fits into the quota.
    pub fn has_space(&self, cost: u64) -> bool {
        self.quota_bytes()
            .is_none_or(|quota| self.size_bytes().saturating_add(cost) < quota)
    }

    /// A watch stream was opened; see [`Tenant::watch_stream_closed`].
    pub fn watch_stream_opened(&self) {
        self.watch_streams.fetch_add(1, Ordering::SeqCst);
    }

    /// A watch stream that was counted is closed.
    pub fn watch_stream_closed(&self) {
        self.watch_streams.fetch_sub(1, Ordering::SeqCst);
    }

    /// How many watch streams are open.
    pub fn watch_stream_count(&self) -> usize {
        self.watch_streams.load(Ordering::Relaxed)
    }

    /// Whether a lease exists.
    pub fn has_lease(&self, id: i64) -> bool {
        self.leases.lock().contains(id)
    }

    /// The keys attached to a lease; `None` if there are more than `most`.
    pub fn lease_keys(&self, id: i64, most: usize) -> Option<Vec<Vec<u8>>> {
        let leases = self.leases.lock();
        let keys = leases.keys(id).take(most + 1).map(<[u8]>::to_vec);
        Some(keys.collect()).filter(|keys: &Vec<_>| keys.len() <= most)
    }

    /// How many leases there are.
    pub fn lease_count(&self) -> usize {
        self.leases.lock().len()
    }

    /// All leases, ordered by expiry. The table is locked for a part of them at a time, so that
    /// listing them does not delay the application of entries.
    pub fn lease_ids(&self) -> Vec<i64> {
        self.lease_ids_of(None)
    }

    /// Like [`Tenant::lease_ids`]; with an owner, only its leases.
    pub(crate) fn lease_ids_of(&self, owner: Option<&[u8]>) -> Vec<i64> {
        let mut all: Vec<(Millis, i64)> = Vec::new();
        loop {
            let before = all.len();
            let last = all.last().map(|(_, id)| *id);
            all.reserve(LEASES_LISTED_AT_ONCE);
            let leases = self.leases.lock();
            match owner {
                Some(owner) => {
                    all.extend(leases.deadlines_of(owner, last).take(LEASES_LISTED_AT_ONCE))
                }
                None => all.extend(leases.deadlines_after(last).take(LEASES_LISTED_AT_ONCE)),
            }
            MutexGuard::unlock_fair(leases);
            if all.len() < before + LEASES_LISTED_AT_ONCE {
                break;
            }
        }
        all.sort_unstable();
        all.into_iter().map(|(_, id)| id).collect()
    }

    /// The lifetime of a lease, and its keys if requested. `None` if there is no such lease.
    pub fn lease_time_to_live(&self, id: i64, keys: bool, now: Millis) -> Option<LeaseLife> {
        let leases = self.leases.lock();
        let time = leases.time_to_live(id, now)?;
        let keys = if keys {
            leases.keys(id).map(<[u8]>::to_vec).collect()
        } else {
            Vec::new()
        };
        Some((time, keys))
    }

    /// Renews a lease. Returns its TTL in seconds, and whether a checkpoint must be cleared through
    /// the log ([`crate::Command::LeaseCheckpoint`] with 0) before the client gets its answer.
    /// `None` if there is no such lease, or it has expired.
    ///
    /// # Errors
    /// [`NotPrimary`] unless this member is the leader. Only the leader knows whether the lease has
    /// expired, so the client must not be told that it has.
    pub fn renew_lease(&self, id: i64, now: Millis) -> Result<Option<(i64, bool)>, NotPrimary> {
        let renewal = self.leases.lock().renew(id, now)?;
        Ok(renewal.map(|renewal| (renewal.ttl_secs, renewal.clear_checkpoint)))
    }

    /// Whether this member is the leader, which counts the time of leases.
    pub fn counts_leases(&self) -> bool {
        self.leases.lock().is_primary()
    }

    /// On the leader, restarts the time of all leases, whose holders could not renew them.
    pub(crate) fn restart_leases(&self, now: Millis) {
        let mut leases = self.leases.lock();
        if leases.is_primary() {
            leases.promote(now, Millis(0));
        }
    }

    /// The total length of a lease's keys.
    pub fn lease_key_bytes(&self, id: i64) -> u64 {
        self.leases.lock().key_bytes(id) as u64
    }

    /// The number of keys of a lease, 0 if there is no such lease.
    pub fn lease_key_count(&self, id: i64) -> usize {
        self.leases.lock().key_count(id)
    }

    /// Removes up to `max` versions from the index that are garbage at the compacted revision and
    /// not [pinned](Tenant::has_pinned_rows). Returns their revisions, and whether no garbage is left.
    /// Their rows must be dropped ([`crate::Machine::drop_rows`]) before the next call. Only one
    /// thread may do this.
    pub fn prune(&self, max: usize) -> (Vec<Revision>, bool) {
        // The other tenants must not wait for a long command of this one.
        let Some(_alone) = self.pruning.try_lock() else {
            return (Vec::new(), false);
        };
        let mut index = self.mvcc.write();
        self.pruned_after
            .store(self.replaced.load(Ordering::Relaxed), Ordering::Relaxed);
        let Index::Loaded(mvcc) = &mut *index else {
            // Only pruned indexes are unloaded.
            return (Vec::new(), true);
        };
        let mark = self.row_pins.lock().prunable();
        let pruned = mvcc.prune_as_of(mark, max);
        if !pruned.dropped.is_empty() {
            self.index_use
                .has_pruned_rows
                .store(true, Ordering::Relaxed);
        }
        drop(index);
        (pruned.dropped, pruned.done)
    }

    /// Continues a call of [`Tenant::prune`] whose rows are not dropped yet. `None` if a snapshot
    /// has replaced the index since: rows of two indexes must not be dropped together. Also `None`
    /// while a queued command runs.
    pub fn prune_more(&self, max: usize) -> Option<(Vec<Revision>, bool)> {
        let _alone = self.pruning.try_lock()?;
        let mut mvcc = self.mvcc.write();
        if self.pruned_after.load(Ordering::Relaxed) != self.replaced.load(Ordering::Relaxed) {
            return None;
        }
        let mark = self.row_pins.lock().prunable();
        let pruned = mvcc.loaded_mut().ok()?.prune_as_of(mark, max);
        Some((pruned.dropped, pruned.done))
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

pub(crate) fn alarm_bits(alarms: &BTreeSet<Alarm>) -> u8 {
    alarms
        .iter()
        .fold(0, |bits, alarm| bits | alarm_bit(alarm.kind))
}

/// The size of a put for the quota, in bytes (etcd's estimate).
pub fn put_quota_bytes(put: &Put) -> u64 {
    256 + put.key.len() as u64 + put.value.len() as u64
}

/// The size of a lease for the quota, in bytes (etcd's estimate).
pub const LEASE_QUOTA_BYTES: u64 = 64;

/// The size of a transaction for the quota, in bytes: that of its larger arm.
pub fn txn_quota_bytes(txn: &Txn) -> u64 {
    let arm = |ops: &[Op]| {
        ops.iter()
            .map(|op| match op {
                Op::Put(put) => put_quota_bytes(put),
                Op::Txn(txn) => txn_quota_bytes(txn),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            })
            .sum::<u64>()
    };
    arm(&txn.success).max(arm(&txn.failure))
}
