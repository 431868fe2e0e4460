//! The replicated state machine: applies committed entries to memory, in log order, and returns the
//! changes for the store.
//!
//! It is deterministic: the same entries lead to the same state and responses on every member. Time
//! is a parameter. It only affects when a lease expires on this member, never what is stored.
//!
//! [`Machine::dispatch`] applies short commands at once, and leaves long ones to their tenant's
//! backlog ([`Backlogs`]). Members may choose differently, because the choice changes no result.

mod alarm;
mod auth;
mod backlogs;
mod checks;
mod cost;
mod executor;
mod import;
mod inline;
mod install;
mod lease;
mod members;
mod options;
mod panic_context;
mod queued;
mod repair;
mod revocations;
mod rollback;
mod startup;
mod tenants;

pub use auth::check_auth_counts;
pub use backlogs::Backlogs;
pub use cost::{INLINE_COST_MAX, WriteCost};
pub use executor::{Applied, ApplyError, Outcome};
pub use install::{DroppedIndexes, IncomingState, InstallFault};
pub use members::{check_stored_level, reset_to_new_cluster};
pub use options::MachineOptions;
pub use panic_context::applying_tenant;
pub use repair::{Repair, RepairError, RepairedState};

use crate::command::Command;
use crate::group_state::Tenants;
use crate::group_state::verification::TenantScan;
use crate::request::response::{CommandResponse, Refusal};
use crate::tenant_registry::TenantError;
use crate::tenant_state::Tenant;
use crate::tenant_state::lag::CommandPosition;
use crate::tenant_state::space::RowBytes;
use backlogs::{Responder, Work};
use bytes::Bytes;
use executor::{Executor, unless_quarantined};
use futures::channel::oneshot;
use holdfast_auth::{Caller, Denied};
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{Change, LogPosition, Revision, TenantId};
use panic_context::PanicContext;
use queued::{PlatformContext, QueuedCommand};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The response to a command of the platform. It has no revision, because a tenant's revision at
/// that moment depends on this member's backlog.
const PLATFORM_DONE: CommandResponse = CommandResponse::Done {
    alarms: Vec::new(),
    revision: 0,
};

/// What has happened to a command of an entry.
#[derive(Debug)]
pub enum Dispatched {
    /// It was applied.
    Applied(Applied),
    /// The command is in its tenant's backlog. The receiver is canceled if a snapshot replaces the
    /// backlog, or if the tenant enters quarantine.
    Queued(oneshot::Receiver<Applied>),
}

impl Dispatched {
    /// The result, unless the command is queued.
    pub fn applied(&self) -> Option<&Applied> {
        match self {
            Dispatched::Applied(applied) => Some(applied),
            Dispatched::Queued(_) => None,
        }
    }
}

/// A tenant with commands in the current entry.
struct EntryTenant {
    tenant: Arc<Tenant>,
    /// The remaining budget for applying the tenant's commands inline; `None` once they are queued.
    cost_left: Option<u64>,
    has_applied: bool,
}

/// The state machine of one raft group.
pub struct Machine {
    tenants: Arc<Tenants>,
    backlogs: Arc<Backlogs>,
    position: LogPosition,
    /// Set while entries of an abandoned group may follow: the last term of that group.
    abandoned_term: Option<u64>,
    options: MachineOptions,
    /// See [`Machine::set_inline_cost_max`].
    inline_cost_max: u64,
    executor: Executor,
    /// The position of the current command.
    current: CommandPosition,
    /// Work of the current entry. It must not run before the entry is staged.
    queued: Vec<(Arc<Tenant>, Work)>,
    /// The tenants whose verification begins after the current entry.
    to_verify: Option<RangeInclusive<TenantId>>,
    /// See [`Machine::quarantine_by_name`].
    quarantined_names: Vec<String>,
}

impl Machine {
    /// The state, for readers.
    pub fn tenants(&self) -> &Arc<Tenants> {
        &self.tenants
    }

    /// The work that other threads must do.
    pub fn backlogs(&self) -> &Arc<Backlogs> {
        &self.backlogs
    }

    /// The last entry whose commands are applied or queued.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// The options of this machine.
    pub fn options(&self) -> &MachineOptions {
        &self.options
    }

    /// Must be called when this member is the leader and has applied everything committed before.
    /// Restarts the time of all leases from their last checkpoint, extended by `extend`. See
    /// [`LeaseTable::promote`](holdfast_storage::lease::LeaseTable::promote) for how long that must
    /// be.
    pub fn promote_leases(&self, now: Millis, extend: Millis) {
        let leadership = self.count_leadership(true);
        for tenant in self.tenants.all() {
            self.promote_leases_of(&tenant, leadership, now, extend);
        }
    }

    fn promote_leases_of(
        &self,
        tenant: &Arc<Tenant>,
        leadership: u64,
        now: Millis,
        extend: Millis,
    ) {
        // Queued checkpoints change the time from which leases restart.
        match tenant.lag.oldest_index() {
            Some(_) => {
                tenant.leases.lock().demote();
                self.backlogs
                    .push(tenant, Work::Lead { leadership, extend }, now);
            }
            None => self.backlogs.lead(tenant, leadership, now, extend),
        }
    }

    /// Must be called when this member is no longer the leader. It then expires, checkpoints and
    /// renews no leases.
    pub fn demote_leases(&self) {
        self.count_leadership(false);
        for tenant in self.tenants.all() {
            tenant.leases.lock().demote();
        }
    }

    /// Advances the counter of leadership changes to its next odd value if this member leads, or
    /// else to its next even value. Returns the new value.
    fn count_leadership(&self, leads: bool) -> u64 {
        let step = if self.leads() == leads { 2 } else { 1 };
        self.backlogs.leadership.fetch_add(step, Ordering::SeqCst) + step
    }

    fn leads(&self) -> bool {
        self.backlogs.leadership.load(Ordering::SeqCst) % 2 == 1
    }

    /// Whether the outcomes of the next entries contain the keys and values that the commands
    /// return. They are kept until the whole entry is applied, which can take much memory, and are
    /// useless where no client waits for them. The state is the same in both cases.
    pub fn keep_responses(&mut self, keeps_responses: bool) {
        self.executor.keeps_responses = keeps_responses;
    }

    /// From now on a command reads at most this many rows for its response, and fewer if they are
    /// large. If it has more, its response is [`CommandResponse::Deferred`].
    pub fn defer_rows_after(&mut self, rows: u64) {
        self.executor.applied_rows_max = Some(rows);
        *self.backlogs.applied_rows_max.lock() = Some(rows);
    }

    /// Replaces [`INLINE_COST_MAX`] for the next entries. No result depends on it.
    pub fn set_inline_cost_max(&mut self, cost: u64) {
        self.inline_cost_max = cost;
    }

    /// Whether [`Machine::dispatch`] may be called with this entry before more queued work is done.
    pub fn can_dispatch(&self, entry: &[u8]) -> bool {
        // In this order, because commands pass from a backlog to a quarantine.
        self.can_pass_backlogs(entry) && self.can_pass_quarantines(entry)
    }

    /// Whether an entry may be dispatched before the backlogs are applied: they have room, and the
    /// entry does not depend on their commands.
    fn can_pass_backlogs(&self, entry: &[u8]) -> bool {
        if self.backlogs.tenant_count() == 0 {
            return true;
        }
        let dependencies = Command::dependencies(entry);
        let default_lags = || {
            self.tenants
                .get(TenantId::DEFAULT)
                .is_some_and(|default| default.lag.has_backlog())
        };
        let must_wait = self.backlogs.is_full()
            || dependencies.changes_all_tenants
            || (dependencies.is_inline(TenantId::DEFAULT) && default_lags())
            || (dependencies.reads_platform_users
                && self.backlogs.has_auth_change(TenantId::DEFAULT));
        !must_wait
    }

    /// Applies the short commands of an entry, and queues the others. Appends one result for each
    /// command, in order.
    ///
    /// # Errors
    /// [`ApplyError`]; the process must stop.
    pub fn dispatch(
        &mut self,
        position: LogPosition,
        entry: &Bytes,
        now: Millis,
        results: &mut Vec<Dispatched>,
    ) -> Result<(), ApplyError> {
        let tenants = self.tenants.clone();
        let applying = tenants.applying.write();
        self.forget_abandoned_group(position.term);
        self.current = CommandPosition {
            index: position.index,
            ..CommandPosition::default()
        };
        let touched = self.dispatch_commands(entry, now, results)?;
        self.position = position;
        tenants.stage(position, self.executor.take_changes(&touched));
        let deferred = self.executor.notify_changes(&tenants, &touched);
        if let Some(ids) = self.to_verify.take() {
            self.begin_verification(&ids);
        }
        self.release_queued(now);
        drop(applying);
        if let Some(deferred) = deferred {
            deferred.deliver();
        }
        Ok(())
    }

    /// Applies an entry and all backlogs on the calling thread, which must be the only one that
    /// does.
    ///
    /// # Errors
    /// [`ApplyError`]; the process must stop.
    pub fn apply(
        &mut self,
        position: LogPosition,
        entry: Bytes,
        now: Millis,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), ApplyError> {
        let mut results = Vec::new();
        self.backlogs.run_all(now)?;
        self.dispatch(position, &entry, now, &mut results)?;
        self.backlogs.run_all(now)?;
        let applied = results.into_iter().filter_map(|result| match result {
            Dispatched::Applied(applied) => Some(applied),
            Dispatched::Queued(mut receiver) => receiver.try_recv().ok()?,
        });
        outcomes.extend(applied.map(|applied| applied.outcome));
        Ok(())
    }

    /// Applies or queues each command of an entry. Returns the tenants of the applied commands.
    fn dispatch_commands(
        &mut self,
        entry: &Bytes,
        now: Millis,
        results: &mut Vec<Dispatched>,
    ) -> Result<Vec<Arc<Tenant>>, ApplyError> {
        let (mut all, mut rest, mut start) = (Vec::new(), entry.clone(), 0);
        let dependencies = Command::dependencies(entry);
        let at_once = |outcome| Dispatched::Applied(Applied { outcome, cost: 0 });
        while let Some((id, caller, command)) = Command::decode_next(&mut rest)? {
            let encoded = &entry[start..entry.len() - rest.len()];
            start += encoded.len();
            results.push(match self.entry_tenant(&mut all, id) {
                // Removed since this was proposed.
                None => at_once(Err(TenantError::NotFound.into())),
                // The registry does not wait for backlogs, so this cannot be checked later.
                Some(_) if self.tenants.has_removed_ca(id, &caller) => {
                    at_once(Err(Denied::Revoked.into()))
                }
                Some(entry_state) if command.changes_platform() => at_once(
                    self.apply_platform_command(&entry_state.tenant, &caller, &command, now),
                ),
                Some(entry_state) => {
                    let _context = PanicContext::enter(&entry_state.tenant);
                    self.note_access_change(&entry_state.tenant, &command);
                    self.executor.context =
                        PlatformContext::of(&self.tenants, &entry_state.tenant, &command);
                    match self.apply_if_short(
                        entry_state,
                        dependencies.is_inline(id),
                        &caller,
                        &command,
                        now,
                    )? {
                        Some(applied) => Dispatched::Applied(applied),
                        // The quarantine has begun within the entry, whose later commands need this
                        // one.
                        None if dependencies.is_inline(id)
                            && entry_state.tenant.quarantine.is_active() =>
                        {
                            return Err(ApplyError::unreadable(
                                &entry_state.tenant,
                                &Refusal::Quarantined,
                            ));
                        }
                        None => Dispatched::Queued(self.queue(&entry_state.tenant, encoded)),
                    }
                }
            });
            if self.current.effect > 0 {
                // A command of the platform has queued commands in tenants (its effects). Later
                // commands of those tenants in this entry must be queued behind them.
                for entry_state in &mut all {
                    entry_state
                        .cost_left
                        .take_if(|_| self.has_queued_commands(&entry_state.tenant));
                }
            }
            (self.current.offset, self.current.effect) = (self.current.offset + 1, 0);
        }
        let touched = all
            .into_iter()
            .filter(|entry_state| entry_state.has_applied);
        Ok(touched.map(|entry_state| entry_state.tenant).collect())
    }

    fn entry_tenant<'a>(
        &self,
        all: &'a mut Vec<EntryTenant>,
        id: TenantId,
    ) -> Option<&'a mut EntryTenant> {
        if let Some(at) = all
            .iter()
            .position(|entry_state| entry_state.tenant.id == id)
        {
            return all.get_mut(at);
        }
        let tenant = self.tenants.get(id)?;
        self.quarantine_if_named(&tenant);
        let lags = tenant.lag.has_backlog() || self.has_queued_commands(&tenant);
        all.push(EntryTenant {
            cost_left: (!lags).then_some(self.inline_cost_max),
            has_applied: false,
            tenant,
        });
        all.last_mut()
    }

    /// Applies a command on this thread if it fits into its tenant's budget for the entry, or if
    /// `is_forced`. Returns `None` if it must be queued.
    fn apply_if_short(
        &mut self,
        entry_state: &mut EntryTenant,
        is_forced: bool,
        caller: &Caller,
        command: &Command,
        now: Millis,
    ) -> Result<Option<Applied>, ApplyError> {
        // The budget is put back only on success. So after one queued command, the tenant's later
        // commands are queued, too, and keep their order.
        let (tenant, Some(cost_left)) = (&entry_state.tenant, entry_state.cost_left.take()) else {
            return Ok(None);
        };
        if !tenant.index.is_loaded() && cost::needs_index(tenant, command) {
            let is_loaded = is_forced && unless_quarantined(tenant, tenant.load_index())?.is_some();
            if !is_loaded {
                return Ok(None);
            }
        }
        let other = || cost::besides_keys(tenant, caller, command);
        let short = inline::cost_if_short(tenant, command, other);
        if !is_forced && short.is_none_or(|cost| cost > cost_left) {
            return Ok(None);
        }
        let Some(applied) = self.executor.execute(tenant, caller, command, now)? else {
            return Ok(None);
        };
        entry_state.cost_left =
            Some(cost_left.saturating_sub(short.unwrap_or(cost_left).max(applied.cost)));
        entry_state.has_applied = true;
        Ok(Some(applied))
    }

    /// Queues the current command, with the executor's context.
    fn queue(&mut self, tenant: &Arc<Tenant>, encoded: &[u8]) -> oneshot::Receiver<Applied> {
        let command = QueuedCommand::new(self.current, self.executor.context, encoded);
        if !is_planted(Defect::LogCutPastBacklog) {
            let key = QueuedCommand::key(tenant.id, command.position);
            let record = Change::PutMeta(key, command.record.clone());
            self.executor.changes.push(record);
        }
        let (sender, receiver) = oneshot::channel();
        let responder = Responder {
            sender,
            keeps_response: self.executor.keeps_responses,
        };
        self.queued
            .push((tenant.clone(), Work::Command(command, Some(responder))));
        receiver
    }

    /// Queues a command of a tenant that follows from the current command of the platform.
    fn queue_effect(&mut self, tenant: &Arc<Tenant>, command: &Command) {
        let mut encoded = Vec::new();
        command.encode(tenant.id, &Caller::Server, &mut encoded);
        self.current.effect += 1;
        self.executor.context = PlatformContext::of(&self.tenants, tenant, command);
        drop(self.queue(tenant, &encoded));
    }

    fn has_queued_commands(&self, tenant: &Tenant) -> bool {
        tenant.lag.oldest_index().is_some()
            || tenant.quarantine.is_active()
            || self.queued.iter().any(|(other, _)| other.id == tenant.id)
    }

    fn release_queued(&mut self, now: Millis) {
        for (tenant, work) in self.queued.drain(..) {
            self.backlogs.push(&tenant, work, now);
        }
    }

    fn apply_platform_command(
        &mut self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        now: Millis,
    ) -> Outcome {
        match command {
            Command::SetClientCas(registration, authorized_at) => {
                return self.change_own_record(tenant, *authorized_at, |registry| {
                    registry.set_client_cas(tenant.id, registration)
                });
            }
            Command::SetOptionalCertificates(is_optional, authorized_at) => {
                return self.change_own_record(tenant, *authorized_at, |registry| {
                    registry.set_optional_certificates(tenant.id, *is_optional)
                });
            }
            _ => {}
        }
        checks::permit(tenant, caller, command)?;
        match command {
            Command::EnableLeaseOwnership => self.executor.enable_lease_ownership(tenant),
            Command::Verify(ids) => {
                self.to_verify = Some(ids.clone());
                Ok(PLATFORM_DONE)
            }
            Command::PublishTokenKey {
                key,
                retire_older_at,
            } => self
                .executor
                .publish_token_key(key, *retire_older_at)
                .map(|()| PLATFORM_DONE),
            Command::Tenant(change) => self.change_tenants(change, now),
            _ => self.change_members(command),
        }
    }

    /// Keeps the state that these tenants have after the current entry.
    fn begin_verification(&mut self, ids: &RangeInclusive<TenantId>) {
        let chosen = self
            .tenants
            .all()
            .into_iter()
            .filter(|tenant| ids.contains(&tenant.id));
        // Partition before the view is taken, so that the view has the last command of each tenant
        // without a backlog.
        let (lagging, current): (Vec<_>, Vec<_>) = chosen
            .partition(|tenant| self.has_queued_commands(tenant) && !tenant.quarantine.is_active());
        let view = Arc::new(self.tenants.store.view());
        let scans = current
            .iter()
            .map(|tenant| TenantScan::of(tenant, view.clone()));
        let later = lagging.into_iter().map(|tenant| {
            let (sender, receiver) = oneshot::channel();
            self.queued.push((tenant, Work::Verify(sender)));
            receiver
        });
        self.tenants
            .begin_verification(self.position.index, scans.collect(), later.collect());
    }

    /// Unloads a tenant's index, unless it is needed or too large. Returns the index, so that the
    /// caller can free it without blocking the state machine.
    pub fn unload_index(&mut self, tenant: &Tenant) -> Option<Mvcc> {
        tenant.unload_index()
    }

    /// Tells the store to drop rows that [`TenantIndex::prune`] removed from the index. `bytes` is
    /// their logical size.
    pub fn drop_rows(&mut self, tenant: &Tenant, dropped: Vec<Revision>, bytes: RowBytes) {
        if tenant.quarantine.is_active() || !tenant.index.not_replaced_since_prune() {
            // The store was or will be replaced, and may have older rows again that were dropped
            // already. If a tombstone were dropped before its put, a restart would restore the key.
            // The current index knows all these rows, and is pruned like the previous one.
            return;
        }
        let changes = dropped
            .into_iter()
            .map(|revision| Change::DropRow(tenant.id, revision))
            .collect();
        self.tenants.store.stage(self.position, changes);
        tenant.space.remove(&bytes);
        tenant.index.note_rows_dropped();
    }
}
