//! Repairs a tenant that is in quarantine on this member (`docs/internals/damage.md`).
//!
//! During a quarantine, the tenant's committed commands wait in the store. A repair replaces the
//! tenant's data by a validated copy, and then applies the waiting commands that the copy lacks. It
//! never takes the tenant back to an earlier revision, which clients may already have passed.

use super::Machine;
use super::backlogs::Backlogs;
use super::executor::{ApplyError, Executor};
use super::install::hub_messages;
use super::options::MachineOptions;
use super::panic_context::PanicContext;
use super::queued::QueuedCommand;
use super::startup::{StoredCopy, restore_tenant};
use crate::command::Command;
use crate::group_state::Tenants;
use crate::records::error::RestoreError;
use crate::records::{key_suffix, record_key};
use crate::tenant_state::lag::CommandPosition;
use crate::tenant_state::quarantine::{QuarantineCause, quarantine_key};
use crate::tenant_state::{Shared, Tenant, TenantState};
use bytes::Bytes;
use holdfast_storage::backend::{self, IncomingStore, ReadError, StoreView};
use holdfast_storage::lease::Millis;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{Change, RecordKind, TenantId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The replay ends when this much is left. The rest becomes the tenant's backlog, in memory.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// An attempt fails if the waiting commands grow by this much during the replay. The tenant then
/// writes faster than this member replays, and would keep the other tenants from their repairs.
const REPLAY_GROWTH_BYTES_MAX: usize = 128 << 20;

/// Why an attempt to repair a tenant has failed. The tenant stays in quarantine.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The copy is damaged or incomplete.
    #[error("the copy cannot be used: {}", .0.redacted())]
    Invalid(#[from] RestoreError),
    /// The copy is known to be wrong.
    #[error("the copy cannot be used: {}", .0.describe())]
    Quarantined(QuarantineCause),
    /// The copy could take the tenant back to an earlier revision.
    #[error("the copy lacks commands that this member has received")]
    Behind,
    /// This member would apply commands that the copy already has.
    #[error("this member has not reached the log position of the copy")]
    Ahead,
    /// A waiting command has met damage in the copy.
    #[error("the copy is damaged")]
    Damaged,
    /// A waiting command has failed for another reason.
    #[error(transparent)]
    Replay(#[from] ApplyError),
    /// The replay does not catch up with the log.
    #[error("the tenant writes faster than this member replays its commands")]
    TooSlow,
    /// The attempt is no longer needed, or no longer enough.
    #[error("the tenant or its quarantine has changed meanwhile")]
    Obsolete,
    /// The store has not taken the copy.
    #[error(transparent)]
    Store(#[from] backend::RepairError),
}

impl From<ReadError> for RepairError {
    fn from(error: ReadError) -> RepairError {
        RepairError::Invalid(error.into())
    }
}

/// One attempt to repair a tenant. A member makes one at a time.
///
/// 1. [`Machine::begin_repair`] fixes the log position that a copy should have reached.
/// 2. On any thread, [`Repair::install`] puts another member's copy into the store, or
///    [`Repair::reload`] reads this member's own copy again.
/// 3. On any thread, [`Repair::replay_next`] applies the waiting commands from the store, until few
///    are left. The log goes on meanwhile, and adds further ones.
/// 4. [`Machine::finish_repair`] replaces the state in memory, and queues the remaining commands.
pub struct Repair {
    /// The tenant.
    pub tenant: Arc<Tenant>,
    /// A copy that has applied the tenant's commands up to this log index is recent enough.
    pub min_index: u64,
    tenants: Arc<Tenants>,
    backlogs: Arc<Backlogs>,
    options: MachineOptions,
    /// This and the next field have their values from the start of the attempt.
    cause: QuarantineCause,
    generation: u64,
}

/// The state of a tenant during its repair. Dropping it takes long for a large index.
pub struct RepairedState {
    /// A second instance of the tenant. No request or watch knows it, so the replay can change it.
    tenant: Arc<Tenant>,
    waiting_bytes_max: usize,
}

impl Repair {
    /// Validates another member's copy, and replaces the tenant's rows and records by it. The
    /// commands after the copy's position keep waiting. Of an older copy, it can use only the rows.
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn install(&self, copy: &IncomingStore, now: Millis) -> Result<RepairedState, RepairError> {
        let (id, view, store) = (self.tenant.id, copy.view(), &self.tenants.store);
        let index = view.position().index;
        if index > store.staged_position().index && !is_planted(Defect::RepairAhead) {
            return Err(RepairError::Ahead);
        }
        self.drop_old_index();
        let stored = StoredCopy::read(&view, &view.records_of(id)?, id, &self.options, now, true)?;
        if let Some((cause, _)) = stored.quarantine {
            return Err(RepairError::Quarantined(cause));
        }
        // The log index up to which the copy has applied the tenant's commands.
        let applied = stored
            .queued
            .first()
            .map_or(index, |first| first.position.index - 1);
        // The whole copy is usable if this member can replay all later commands. Otherwise this
        // member keeps its own state records, and takes only the rows, which must match them.
        let takes_records = self.waits_after(applied);
        if !takes_records && !self.has_same_rows(&view)? {
            return Err(RepairError::Behind);
        }
        let not_erased = self.tenants.repairing.lock();
        self.check_current()?;
        store.replace_tenant(id, copy, self.generation, |key| {
            !takes_records || is_newer_than_copy(key, index)
        })?;
        drop(not_erased);
        if takes_records {
            self.begin_replay(stored.state)
        } else {
            drop(stored);
            self.reload(false, now)
        }
    }

    /// Makes room for the new index. That of a tenant in quarantine is never used again.
    fn drop_old_index(&self) {
        // A snapshot may end the quarantine at any other time.
        let applying = self.tenants.applying.read();
        let is_closed = self.tenant.quarantine.is_active();
        let old = is_closed.then(|| self.tenant.index.write().take());
        drop(applying);
        drop(old);
    }

    /// Whether all of the tenant's commands after this log index wait in the store.
    fn waits_after(&self, index: u64) -> bool {
        let first = self.tenant.quarantine.first_waiting();
        index >= self.min_index
            || (!self.cause.needs_other_copy() && first.is_some_and(|first| first.index <= index))
    }

    /// Whether an older copy has the rows that this member should have. One log has made both, so
    /// equal revisions mean equal rows. Only a rollback stages rows without a revision.
    fn has_same_rows(&self, copy: &StoreView) -> Result<bool, ReadError> {
        let mut is_same = !self.cause.needs_other_copy();
        for kind in [RecordKind::Revision, RecordKind::Rollback] {
            let key = record_key(kind, self.tenant.id, &[]);
            is_same &= copy.meta(&key)? == self.tenants.store.meta(&key)?;
        }
        Ok(is_same)
    }

    /// Reads the state from this member's own store. With `scrubs`, all values must be intact, too.
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn reload(&self, scrubs: bool, now: Millis) -> Result<RepairedState, RepairError> {
        let (id, store) = (self.tenant.id, &self.tenants.store);
        if self.cause.needs_other_copy() {
            return Err(RepairError::Quarantined(self.cause));
        }
        if scrubs {
            store.scrub(id)?;
        }
        self.drop_old_index();
        let (view, mut records) = (store.view(), Vec::new());
        for kind in RecordKind::ALL
            .iter()
            .filter(|it| **it != RecordKind::Queued)
        {
            records.extend(view.meta(&record_key(*kind, id, &[]))?);
        }
        records.sort_unstable();
        self.begin_replay(restore_tenant(
            &view,
            &records,
            id,
            &self.options,
            now,
            true,
        )?)
    }

    /// Prepares the replay of the waiting commands on `state`, which is the one in the store.
    fn begin_replay(&self, state: TenantState) -> Result<RepairedState, RepairError> {
        let (id, quarantine) = (self.tenant.id, &self.tenant.quarantine);
        {
            let _not_replaced = self.backlogs.running.read();
            self.check_current()?;
            QueuedCommand::find_waiting(&self.tenants.store, &self.tenant)?;
        }
        let shared = Shared {
            indexes: self.tenants.shared.indexes.clone(),
            quarantines: Arc::default(),
            lease_totals: Arc::default(),
            lease_ownership: self.tenant.leases.are_owned(),
        };
        let registry = self.tenants.registry();
        let record = registry.get(id).ok_or(RepairError::Obsolete)?;
        let limits = registry.limits_of(id, record, self.options.quota_bytes);
        Ok(RepairedState {
            tenant: Arc::new(Tenant::new(id, record, &limits, state, &shared)),
            waiting_bytes_max: quarantine.waiting_bytes() + REPLAY_GROWTH_BYTES_MAX,
        })
    }

    /// Applies the first waiting command to `state` and to the store. Returns `false` instead if
    /// [`Machine::finish_repair`] is due: few commands are left, and all are newer than this
    /// attempt. So no client has seen a later state on this member.
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn replay_next(&self, state: &RepairedState, now: Millis) -> Result<bool, RepairError> {
        let _not_replaced = self.backlogs.running.read();
        let _not_erased = self.tenants.repairing.lock();
        self.check_current()?;
        let quarantine = &self.tenant.quarantine;
        let bytes = quarantine.waiting_bytes();
        if bytes > state.waiting_bytes_max {
            return Err(RepairError::TooSlow);
        }
        let is_due = |it: &CommandPosition| it.index <= self.min_index || bytes > BACKLOG_BYTES_MAX;
        let Some(position) = quarantine.first_waiting().filter(is_due) else {
            return Ok(false);
        };
        if let Some(command) = self.read_waiting(position)? {
            let _context = PanicContext::enter(&self.tenant);
            let mut executor = Executor::new(self.tenants.clone());
            executor.keeps_responses = false;
            let applied = executor.apply_queued(&state.tenant, &command, now)?;
            applied.ok_or(RepairError::Damaged)?;
        }
        quarantine.remove_waiting(position);
        Ok(true)
    }

    /// `None` if the command was noted twice, and is already applied.
    fn read_waiting(&self, at: CommandPosition) -> Result<Option<QueuedCommand>, RepairError> {
        let id = self.tenant.id;
        let records = self.tenants.store.meta(&QueuedCommand::key(id, at))?;
        Ok(QueuedCommand::restore(&records, id)?.pop())
    }

    /// Checks that the attempt is not obsolete.
    fn check_current(&self) -> Result<(), RepairError> {
        let is_current = self.tenants.get(self.tenant.id).is_some()
            && self.tenants.store.generation() == self.generation;
        let report = self
            .tenant
            .quarantine
            .report()
            .filter(|report| is_current && report.cause == self.cause && !report.is_held);
        report.map(drop).ok_or(RepairError::Obsolete)
    }
}

/// Whether a record is one that a member goes on writing during a quarantine.
fn is_newer_than_copy(key: &Bytes, copy_index: u64) -> bool {
    match RecordKind::of_key(key) {
        Some((RecordKind::Queued, _)) if is_planted(Defect::RepairDropsLaterCommands) => false,
        Some((RecordKind::Queued, _)) => key_suffix(key)
            .first_chunk()
            .is_some_and(|index| u64::from_be_bytes(*index) > copy_index),
        Some((RecordKind::Quarantine | RecordKind::AccessChanged, _)) => true,
        _ => false,
    }
}

impl Tenants {
    /// A view for another member's [`Repair`]. `None` until the tenant has applied the log up to
    /// `min_index`, and while it is in quarantine or damaged here.
    pub fn view_for_repair(&self, tenant: &Tenant, min_index: u64) -> Option<StoreView> {
        let _guard = self.applying.read();
        let is_ready = self.store.staged_position().index >= min_index
            && !tenant.lag.is_before(min_index)
            && !self.closed_copies().contains_key(&tenant.id)
            && self.get(tenant.id).is_some();
        is_ready.then(|| self.store.view())
    }
}

impl Machine {
    /// Applies no command of a tenant with one of these names or UIDs, also if the log has yet to
    /// create or rename it. Must be called before any backlog runs.
    pub fn quarantine_by_name(&mut self, names: Vec<String>) {
        self.quarantined_names = names;
        for tenant in self.tenants.all() {
            self.quarantine_if_named(&tenant);
        }
    }

    pub(super) fn quarantine_if_named(&self, tenant: &Tenant) {
        if self
            .quarantined_names
            .iter()
            .any(|name| tenant.has_name_or_uid(name))
        {
            tenant.quarantine.hold();
        }
    }

    /// Whether an entry can be dispatched before the quarantined tenants are repaired. If it needs
    /// the state of one, this also records that the member needs a snapshot.
    pub(super) fn can_pass_quarantines(&self, entry: &[u8]) -> bool {
        // `default` has the lowest id, so it is the first if it is in quarantine.
        let first = self
            .tenants
            .shared
            .quarantines
            .lock()
            .keys()
            .next()
            .copied();
        let Some(first) = first else {
            return true;
        };
        let needs = Command::dependencies(entry);
        let needs_default = |default: Arc<Tenant>| {
            needs.is_inline(default.id)
                || (needs.reads_platform_users && default.quarantine.has_outdated_platform_users())
        };
        let is_blocked = (needs.changes_all_tenants && !self.tenants.quarantined().is_empty())
            || (first == TenantId::DEFAULT && self.tenants.get(first).is_some_and(needs_default));
        self.backlogs
            .is_blocked
            .store(is_blocked, Ordering::Relaxed);
        let has_many_waiting = |it: &Arc<Tenant>| it.quarantine.waiting_bytes() > 2_000;
        if is_planted(Defect::RepairHoldsLog) {
            return !self.tenants.quarantined().iter().any(has_many_waiting);
        }
        !is_blocked
    }

    /// Stages the records of the quarantines, and returns whether one has changed.
    pub fn record_quarantines(&mut self) -> bool {
        let all = self.tenants.quarantined().into_iter();
        let records: Vec<_> = all
            .filter_map(|tenant| tenant.quarantine.take_record())
            .collect();
        let has_changed = !records.is_empty();
        self.tenants.store.stage(self.position, records);
        has_changed
    }

    /// `None` outside a quarantine, while a setting holds the tenant, and until its backlog has
    /// ended.
    pub fn begin_repair(&mut self, tenant: &Arc<Tenant>) -> Option<Repair> {
        let report = tenant.quarantine.report()?;
        if report.is_held || tenant.lag.has_backlog() {
            return None;
        }
        Some(Repair {
            tenant: tenant.clone(),
            min_index: self.position.index,
            tenants: self.tenants.clone(),
            backlogs: self.backlogs.clone(),
            options: self.options.clone(),
            cause: report.cause,
            generation: self.tenants.store.generation(),
        })
    }

    /// Removes the waiting commands of a quarantined tenant, and returns their number. Only another
    /// member's copy can repair the tenant afterwards. No [`Repair`] of it may be in progress.
    pub fn drop_waiting_commands(&mut self, tenant: &Tenant) -> usize {
        if !tenant.quarantine.is_active() || tenant.lag.has_backlog() {
            return 0;
        }
        let cause = QuarantineCause::Incomplete;
        tenant.quarantine.begin(cause, cause.describe());
        let positions = tenant.quarantine.waiting();
        tenant.quarantine.clear_waiting();
        let changes = positions
            .iter()
            .map(|position| Change::DropMeta(QueuedCommand::key(tenant.id, *position)))
            .chain(tenant.quarantine.take_record());
        self.tenants.store.stage(self.position, changes.collect());
        positions.len()
    }

    /// Opens the tenant with `repaired`, which gets the previous state in exchange. A leader
    /// extends the leases as in [`Machine::promote_leases`].
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn finish_repair(
        &mut self,
        repair: &Repair,
        repaired: &RepairedState,
        now: Millis,
        extend: Millis,
    ) -> Result<(), RepairError> {
        repair.check_current()?;
        let Repair {
            tenant, tenants, ..
        } = repair;
        let mut commands = Vec::new();
        for position in tenant.quarantine.waiting() {
            commands.extend(repair.read_waiting(position)?);
        }
        let empty = TenantState::empty(self.options.lease_checkpoint_interval);
        let mut state = repaired.tenant.replace(empty);
        let _applying = tenants.applying.write();
        tenants.install((Some(tenant.id), self.position.index), || {
            let lifted = Change::DropMeta(quarantine_key(tenant.id));
            tenants.store.stage(self.position, vec![lifted]);
        });
        state.access_changed_at = tenant.access_changed_at.load(Ordering::Relaxed);
        let before = {
            let _installing = tenants.shared.indexes.installing.write();
            tenant.replace(state)
        };
        tenants.auth_changes.fetch_add(1, Ordering::Relaxed);
        tenants.inbox.push_all(hub_messages(tenant, &before));
        tenant.publish_revision();
        self.backlogs.resume(tenant, commands, now);
        if self.leads() {
            let leadership = self.backlogs.leadership.load(Ordering::SeqCst);
            self.promote_leases_of(tenant, leadership, now, extend);
        }
        repaired.tenant.replace(before);
        Ok(())
    }
}
