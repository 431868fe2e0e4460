//! Rebuilds the state from the store.

use super::Machine;
use super::backlogs::{Backlogs, Work};
use super::cost::INLINE_COST_MAX;
use super::executor::Executor;
use super::members::{stored_abandoned_term, stored_members, stored_or_founding};
use super::queued::QueuedCommand;
use crate::group_state::Tenants;
use crate::machine::options::MachineOptions;
use crate::membership::Membership;
use crate::membership::token_key::TokenKeyRecord;
use crate::records::error::{RestoreError, damaged};
use crate::records::tenant_records::{decode_alarm, decode_auth_state, stored_revision};
use crate::records::timeline::Timeline;
use crate::records::{
    ABANDONED_GROUP, LEVEL, MEMBER, REMOVED, Records, TIMELINE, TOKEN_KEY, record_key,
    revision_record, with_prefix,
};
use crate::tenant_registry::{LAST_TENANT, LIMITS, Registry, TENANT};
use crate::tenant_state::index::{Index, Indexes, attach_keys, build_index};
use crate::tenant_state::lag::CommandPosition;
use crate::tenant_state::quarantine::QuarantineCause;
use crate::tenant_state::space::RowBytes;
use crate::tenant_state::{Shared, Tenant, TenantState};
use crate::transfer::reset::initial_users;
use crate::transfer::rollback::STAGING_BIT;
use crate::transfer::transfers::Transfers;
use crate::watch::Inbox;
use bytes::Bytes;
use holdfast_storage::backend::{Store, StoreView};
use holdfast_storage::lease::{LeaseTable, Millis};
use holdfast_storage::{LogPosition, RecordKind, TenantId};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

impl Machine {
    /// Rebuilds the state from the store, which was applied up to `applied`. The indexes of other
    /// tenants than `default` are left to the [`Backlogs`]. Damaged tenants begin in quarantine.
    ///
    /// # Errors
    /// [`RestoreError`] if the store does not hold a complete state.
    pub fn restore(
        store: Arc<Store>,
        applied: LogPosition,
        options: MachineOptions,
        now: Millis,
    ) -> Result<Machine, RestoreError> {
        let view = store.view();
        let (members, founded) = stored_or_founding(&view, &options.founding)?;
        let records = view.meta_without_commands_of(&view.quarantined_tenants()?)?;
        let (registry, purged) = restore_registry(&view, &records)?;
        let tenants = Arc::new(Tenants {
            store: store.clone(),
            shared: Shared {
                indexes: Arc::new(Indexes::new(&store)),
                lease_totals: Arc::default(),
                quarantines: Arc::default(),
                lease_ownership: options.lease_ownership,
            },
            inbox: Arc::new(Inbox::default()),
            token_keys: RwLock::new(Arc::new(restore_token_keys(&view)?)),
            members: RwLock::new(Arc::new(members)),
            by_id: RwLock::default(),
            purged: Mutex::default(),
            repairing: Mutex::default(),
            journal: Mutex::default(),
            installations: Default::default(),
            registry: RwLock::default(),
            applying: RwLock::default(),
            has_timeline: (Timeline::read(&view)?.id != 0).into(),
            auth_changes: AtomicU64::new(0),
            compactions: AtomicU64::new(0),
            newly_compacted: Mutex::default(),
            verification: Mutex::default(),
        });
        let backlogs = Arc::new(Backlogs::new(tenants.clone()));
        for (id, record) in registry.iter() {
            let stored = StoredCopy::read_or_quarantine(&view, &records, id, &options, now)?;
            let limits = registry.limits_of(id, record, options.quota_bytes);
            let tenant = Arc::new(Tenant::new(
                id,
                record,
                &limits,
                stored.state,
                &tenants.shared,
            ));
            match stored.quarantine {
                Some((cause, reason)) => {
                    tenant.quarantine.begin(cause, &reason);
                    let found = QueuedCommand::find_waiting(&store, &tenant);
                    // Only the commands of `default` must be readable: they may change its users.
                    if id == TenantId::DEFAULT {
                        found?;
                    }
                }
                None if tenant.index.is_loaded() => {}
                None => backlogs.push(&tenant, Work::Load(options.index_bytes_max), now),
            }
            for command in stored.queued {
                backlogs.push(&tenant, Work::Command(command, None), now);
            }
            tenants.by_id.write().insert(id, tenant);
        }
        tenants.quarantine_damaged();
        tenants.share_lease_ownership();
        *tenants.registry.write() = registry;
        let purged = [purged, store.tenants_with_keys()].concat();
        tenants.purged.lock().replace(purged, &tenants.registry());
        let abandoned_term = stored_abandoned_term(&view)?;
        // The view would keep staged changes in memory.
        drop(view);
        // Staged now, not with the next entry, so that every later read of the store has the
        // members.
        if !founded.is_empty() {
            store.stage(applied, founded);
        }
        Ok(Machine {
            executor: Executor::new(tenants.clone()),
            tenants,
            backlogs,
            position: applied,
            abandoned_term,
            options,
            inline_cost_max: INLINE_COST_MAX,
            // The position is after all commands of the last applied entry.
            current: CommandPosition {
                index: applied.index,
                offset: u32::MAX,
                effect: 0,
            },
            queued: Vec::new(),
            to_verify: None,
            quarantined_names: Vec::new(),
        })
    }
}

/// One tenant as a store has it.
pub(super) struct StoredCopy {
    pub(super) state: TenantState,
    /// Its backlog. The commands that wait for a repair are not read.
    pub(super) queued: Vec<QueuedCommand>,
    pub(super) quarantine: Option<(QuarantineCause, String)>,
}

impl StoredCopy {
    /// Builds no index of a tenant in quarantine.
    pub(super) fn read(
        view: &StoreView,
        records: &Records,
        id: TenantId,
        options: &MachineOptions,
        now: Millis,
        builds_index: bool,
    ) -> Result<StoredCopy, RestoreError> {
        let cause = QuarantineCause::stored(records, id);
        Ok(StoredCopy {
            state: restore_tenant(
                view,
                records,
                id,
                options,
                now,
                builds_index && cause.is_none(),
            )?,
            queued: QueuedCommand::restore(records, id)?,
            quarantine: cause.map(|cause| (cause, cause.describe().to_owned())),
        })
    }

    /// Like [`StoredCopy::read`], but a damaged tenant begins in quarantine instead of failing the
    /// start. Only the records of `default` must be readable.
    fn read_or_quarantine(
        view: &StoreView,
        records: &Records,
        id: TenantId,
        options: &MachineOptions,
        now: Millis,
    ) -> Result<StoredCopy, RestoreError> {
        let is_default = id == TenantId::DEFAULT;
        let error = match StoredCopy::read(view, records, id, options, now, is_default) {
            Err(error) if error.is_of_tenant() => error,
            read => return read,
        };
        let cause = QuarantineCause::stored(records, id).max(Some(QuarantineCause::Damaged));
        let quarantine = cause.map(|cause| (cause, error.redacted()));
        if is_default {
            let stored = StoredCopy::read(view, records, id, options, now, false)?;
            return Ok(StoredCopy {
                quarantine,
                ..stored
            });
        }
        // The tenant's records are unusable, so it gets a placeholder state until its repair.
        let state = TenantState {
            mvcc: Index::unread(1, -1),
            // Without users, authentication would count as disabled.
            auth: Arc::new(initial_users().map_err(|_| error)?.0),
            access_changed_at: access_changed_at(view, id)?,
            ..TenantState::empty(options.lease_checkpoint_interval)
        };
        Ok(StoredCopy {
            state,
            queued: Vec::new(),
            quarantine,
        })
    }
}

fn access_changed_at(view: &StoreView, id: TenantId) -> Result<u64, RestoreError> {
    Ok(revision_record(view, RecordKind::AccessChanged, id)?.map_or(0, i64::cast_unsigned))
}

/// The complete stored state, ready to be used.
pub(super) struct StoredState {
    pub(super) registry: Registry,
    pub(super) tenants: Vec<(TenantId, StoredCopy)>,
    /// Removed tenants that still have data.
    pub(super) purged: Vec<TenantId>,
    /// Ordered by key id.
    pub(super) token_keys: Vec<TokenKeyRecord>,
    pub(super) members: Membership,
    pub(super) abandoned_term: Option<u64>,
    pub(super) has_timeline: bool,
}

impl StoredState {
    /// Reads the whole state. Takes about a second for a million rows.
    pub(super) fn read(
        view: &StoreView,
        options: &MachineOptions,
        now: Millis,
    ) -> Result<StoredState, RestoreError> {
        let records = view.meta_without_commands_of(&view.quarantined_tenants()?)?;
        let (registry, purged) = restore_registry(view, &records)?;
        let mut tenants = Vec::with_capacity(registry.iter().len());
        let mut index_bytes = 0;
        for (id, _) in registry.iter() {
            // Each index is built, because that validates the rows.
            let mut stored = StoredCopy::read(view, &records, id, options, now, true)?;
            let state = &mut stored.state;
            if id != TenantId::DEFAULT
                && index_bytes + state.mvcc.memory_bytes() > options.index_bytes_max
            {
                state.mvcc.unload(state.bytes.total);
            }
            index_bytes += state.mvcc.memory_bytes();
            tenants.push((id, stored));
        }
        Ok(StoredState {
            members: stored_members(view)?,
            abandoned_term: stored_abandoned_term(view)?,
            has_timeline: Timeline::read(view)?.id != 0,
            token_keys: restore_token_keys(view)?,
            registry,
            tenants,
            purged,
        })
    }
}

/// The tenant of a record; `None` if it belongs to the whole group.
fn record_tenant(key: &Bytes) -> Result<Option<TenantId>, RestoreError> {
    if let Some((_, id)) = RecordKind::of_key(key) {
        return Ok(Some(id));
    }
    match key.as_ref() {
        [
            TOKEN_KEY | MEMBER | REMOVED | ABANDONED_GROUP | LEVEL | TIMELINE,
            ..,
        ] => Ok(None),
        _ => Err(damaged(key, "unknown kind")),
    }
}

fn restore_token_keys(store: &StoreView) -> Result<Vec<TokenKeyRecord>, RestoreError> {
    let mut keys = Vec::new();
    for (key, value) in store.meta(&[TOKEN_KEY])? {
        let record = TokenKeyRecord::decode(&key[1..], &value);
        keys.push(record.map_err(|error| damaged(&key, error))?);
    }
    keys.sort_by(|a, b| a.kid.cmp(&b.kid));
    Ok(keys)
}

/// The tenants, and the numbers of removed ones that still have data.
fn restore_registry(
    store: &StoreView,
    records: &Records,
) -> Result<(Registry, Vec<TenantId>), RestoreError> {
    let mut registry = Registry::default();
    let mut with_data: BTreeSet<TenantId> = store
        .tenants()?
        .into_iter()
        .map(|id| TenantId(id.0 & !STAGING_BIT))
        .collect();
    for (key, value) in records {
        match key.first() {
            Some(&(TENANT | LAST_TENANT | LIMITS)) => registry
                .restore(key, value)
                .map_err(|error| damaged(key, error))?,
            _ => with_data.extend(record_tenant(key)?),
        }
    }
    with_data.retain(|id| registry.get(*id).is_none());
    if let Some(id) = with_data.iter().find(|id| !registry.is_former(**id)) {
        return Err(RestoreError::UnknownTenant(*id));
    }
    Ok((registry, with_data.into_iter().collect()))
}

/// Reads one tenant's state. Without `builds_index`, its rows are read only when the index is first
/// loaded.
pub(super) fn restore_tenant(
    store: &StoreView,
    records: &Records,
    id: TenantId,
    options: &MachineOptions,
    now: Millis,
    builds_index: bool,
) -> Result<TenantState, RestoreError> {
    let compacted = revision_record(store, RecordKind::Compacted, id)?.unwrap_or(-1);
    let revision = stored_revision(store, id)?;

    let mut leases = LeaseTable::new(options.lease_checkpoint_interval);
    for (key, value) in with_prefix(records, &record_key(RecordKind::Lease, id, &[])) {
        let lease = key
            .get(5..)
            .and_then(|rest| <[u8; 8]>::try_from(rest).ok())
            .map(i64::from_be_bytes)
            .ok_or_else(|| damaged(key, "no lease id"))?;
        leases
            .decode(lease, value, now)
            .map_err(|error| damaged(key, error))?;
    }
    let transfers = Transfers::decode(records, id)?;
    let leases = Mutex::new(leases);
    // A tenant that was never written has no rows to read.
    let (mvcc, bytes) = if builds_index || revision == 1 {
        let (mvcc, bytes) = build_index(id, revision, compacted, store.row_headers(id))?;
        attach_keys(&mvcc, &leases, transfers.import.is_some());
        (Index::Loaded(mvcc), bytes)
    } else {
        (Index::unread(revision, compacted), RowBytes::default())
    };
    let auth = decode_auth_state(records, id)?;
    let alarms = with_prefix(records, &record_key(RecordKind::Alarm, id, &[])).iter();
    let alarms = alarms.map(decode_alarm).collect::<Result<_, _>>()?;
    let owned_leases = !store
        .meta(&record_key(RecordKind::OwnedLeases, id, &[]))?
        .is_empty();
    Ok(TenantState {
        owned_leases,
        transfers,
        mvcc,
        leases: leases.into_inner(),
        access_changed_at: access_changed_at(store, id)?,
        auth: Arc::new(auth),
        alarms,
        bytes,
    })
}
