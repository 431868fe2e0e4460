//! Executes the commands of tenants, and collects their changes for the store and the watch hub.

use super::queued::{PlatformContext, QueuedCommand};
use super::{checks, cost};
use crate::command::{Command, DecodeError};
use crate::group_state::Tenants;
use crate::kv::bounds::{
    KEPT_BYTES_MAX, RESPONSE_BYTES_MAX, ROW_OVERHEAD_BYTES, VALUES_BYTES_MAX, row_bytes,
};
use crate::kv::execution::{Leases, TxnExecution};
use crate::kv::read::ResponseLimit;
use crate::kv::read_cost::{CountedKeys, VISITS_PER_COST, check_visits};
use crate::kv::txn::{self, PendingRows};
use crate::records::record_key;
use crate::request::response::{Alarm, CommandResponse, DeferredResponse, Refusal};
use crate::request::{DeleteRange, Put, Txn};
use crate::serving::table::RequestKind;
use crate::tenant_registry::TenantError;
use crate::tenant_state::Tenant;
use crate::tenant_state::index::Index;
use crate::watch::{Deferred, Event, Message, Transaction};
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_storage::lease::Millis;
use holdfast_storage::mvcc::Mvcc;
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_storage::{Change, RecordKind, Row, TenantId};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Watches read the events of a more expensive command from the store, which halves its memory.
const EVENTS_COST_MAX: u64 = 100_000;

/// If an entry has more rows for a tenant, the store gets their buffer instead of copies.
const COPIED_ROWS_MAX: usize = 4_096;

/// A queued command whose rows have this many bytes also passes its buffer to the store. Other
/// tenants do not wait until these rows are written.
const BULK_BYTES_MIN: u64 = 2 << 20;

/// The result of an applied command.
pub type Outcome = Result<CommandResponse, Refusal>;

/// An entry that cannot be applied. The machine must not continue: it would differ from other
/// members, or from itself after a restart.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// No member writes such an entry.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The store cannot be read, and no quarantine can contain that. The entry may be applied in
    /// part, in memory only.
    #[error("a command of tenant {tenant} cannot be applied: {reason}")]
    Unreadable {
        /// The tenant's name.
        tenant: Arc<str>,
        /// The error of the store.
        reason: String,
    },
}

impl ApplyError {
    pub(super) fn unreadable(tenant: &Tenant, refusal: &Refusal) -> ApplyError {
        ApplyError::Unreadable {
            tenant: tenant.name(),
            reason: refusal.to_string(),
        }
    }
}

/// Converts the result of loading an index. Returns `None` if the failure has put the tenant in
/// quarantine.
pub(super) fn unless_quarantined<T>(
    tenant: &Tenant,
    loaded: Result<T, Refusal>,
) -> Result<Option<T>, ApplyError> {
    match loaded {
        Ok(value) => Ok(Some(value)),
        Err(_) if tenant.quarantine.is_active() => Ok(None),
        Err(refusal) => Err(ApplyError::unreadable(tenant, &refusal)),
    }
}

/// A command that was applied.
#[derive(Debug)]
pub struct Applied {
    /// The response or the refusal.
    pub outcome: Outcome,
    /// What it has read and written on this member, in the unit of [`crate::INLINE_COST_MAX`].
    pub cost: u64,
}

/// A tenant's index with the changes of a queued command. It shares all other nodes with the one in
/// use, so readers continue, and never see half of the command.
struct IndexCopy {
    mvcc: Mvcc,
    collects_events: bool,
}

/// Executes commands, and collects the changes of one entry or of one queued command.
pub(super) struct Executor {
    pub(super) tenants: Arc<Tenants>,
    pub(super) changes: Vec<Change>,
    /// In revision order.
    pub(super) rows: HashMap<TenantId, Vec<Row>>,
    /// The revisions that imports have reached without a row.
    pub(super) skipped_to: BTreeMap<TenantId, i64>,
    /// Transactions for the watch hub that are not in `messages` yet.
    pub(super) transactions: Vec<Transaction>,
    /// For the hub, in the order of the commands.
    pub(super) messages: Vec<Message>,
    /// The tenants that the collected commands have compacted.
    compacted: Vec<TenantId>,
    /// Set while a queued command changes a copy of the index. Other commands change it in place.
    copy: Option<IndexCopy>,
    /// See [`crate::Machine::keep_responses`].
    pub(super) keeps_responses: bool,
    /// See [`crate::Machine::defer_rows_after`].
    pub(super) applied_rows_max: Option<u64>,
    /// The platform's state at the log position of the current command.
    pub(super) context: PlatformContext,
    /// The cost of the rows that the current command has read and written so far.
    command_cost: u64,
}

impl Executor {
    pub(super) fn new(tenants: Arc<Tenants>) -> Executor {
        Executor {
            tenants,
            changes: Vec::new(),
            rows: HashMap::new(),
            skipped_to: BTreeMap::new(),
            transactions: Vec::new(),
            messages: Vec::new(),
            compacted: Vec::new(),
            copy: None,
            keeps_responses: true,
            applied_rows_max: None,
            context: PlatformContext::default(),
            command_cost: 0,
        }
    }

    /// Executes a command, for which the index must be loaded if it needs it. If it meets damage,
    /// the tenant is in quarantine, the store gets none of its changes, and the result is `None`.
    pub(super) fn execute(
        &mut self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        now: Millis,
    ) -> Result<Option<Applied>, ApplyError> {
        // Remember what was collected before this command, to undo it if it meets damage.
        let (changes, rows) = (
            self.changes.len(),
            self.rows.get(&tenant.id).map_or(0, Vec::len),
        );
        let skipped_to = self.skipped_to.clone();
        let outcome = self.run_command(tenant, caller, command, now);
        let cost = std::mem::take(&mut self.command_cost);
        tenant.quarantine.begin_if_damaged(&outcome);
        match outcome {
            Err(refusal @ Refusal::Storage(_)) => Err(ApplyError::unreadable(tenant, &refusal)),
            Err(Refusal::Damaged(_) | Refusal::Quarantined) => {
                self.changes.truncate(changes);
                self.skipped_to = skipped_to;
                self.rows.entry(tenant.id).or_default().truncate(rows);
                Ok(None)
            }
            outcome => Ok(Some(Applied { outcome, cost })),
        }
    }

    /// Executes and publishes a command of a backlog. It holds no lock for long that requests need.
    /// Only the attachments of keys to leases become visible one by one.
    pub(super) fn apply_queued(
        mut self,
        tenant: &Arc<Tenant>,
        queued: &QueuedCommand,
        now: Millis,
    ) -> Result<Option<Applied>, ApplyError> {
        let (_, caller, command) =
            Command::decode_next(&mut queued.encoded())?.ok_or(DecodeError::Truncated)?;
        let (_loaded, _unpruned) = (tenant.index.pin(), tenant.index.pause_pruning());
        if cost::needs_index(tenant, &command) {
            let fork = tenant.loaded_index().map(|mvcc| mvcc.fork());
            let Some(mvcc) = unless_quarantined(tenant, fork)? else {
                return Ok(None);
            };
            let collects_events = tenant.watches.stream_count() > 0
                && cost::of_keys(tenant, &command).0
                    + cost::besides_keys(tenant, &caller, &command)
                    <= EVENTS_COST_MAX;
            self.copy = Some(IndexCopy {
                mvcc,
                collects_events,
            });
        }
        self.context = queued.context;
        let Some(applied) = self.execute(tenant, &caller, &command, now)? else {
            return Ok(None);
        };
        if !is_planted(Defect::QueuedCommandReplayed) {
            let key = QueuedCommand::key(tenant.id, queued.position);
            self.changes.push(Change::DropMeta(key));
        }
        let (tenants, touched) = (self.tenants.clone(), std::slice::from_ref(tenant));
        // The store gets the rows before the new index is published, so that no reader misses a
        // row.
        tenants.stage_between_entries(tenant.id, self.take_changes(touched));
        let _replaced = self
            .copy
            .take()
            .map(|copy| self.replace_index(tenant, copy));
        if let Some(deferred) = self.notify_changes(&tenants, touched) {
            deferred.deliver();
        }
        Ok(Some(applied))
    }

    /// Returns the old index, which takes long to free.
    fn replace_index(&mut self, tenant: &Tenant, copy: IndexCopy) -> Index {
        let (mut index, revision) = (tenant.index.write(), copy.mvcc.revision());
        // Count the streams under the index's lock, so that one that is not counted sees the new
        // index.
        let is_watched = tenant.watches.stream_count() > 0;
        if revision != index.revision() && is_watched && !copy.collects_events {
            // The events of this revision are missing, so no later one may count as delivered.
            self.transactions.clear();
            self.messages.push(Message::Installed {
                tenant: tenant.id,
                revision,
            });
        }
        std::mem::replace(&mut *index, Index::Loaded(copy.mvcc))
    }

    /// The changes for the store.
    pub(super) fn take_changes(&mut self, touched: &[Arc<Tenant>]) -> Vec<Change> {
        let mut changes = std::mem::take(&mut self.changes);
        let (skipped, deleted) = (self.skipped_revisions(), tombstone_bytes(&changes));
        for tenant in touched {
            let Some(rows) = self.rows.get_mut(&tenant.id) else {
                continue;
            };
            if let Some(last) = rows.last() {
                changes.push(Change::PutMeta(
                    record_key(RecordKind::Revision, tenant.id, &[]),
                    Bytes::copy_from_slice(&last.revision.main.to_le_bytes()),
                ));
            }
            let bytes: u64 = rows.iter().map(row_bytes).sum();
            tenant
                .space
                .add(rows, bytes + deleted.get(&tenant.id).unwrap_or(&0));
            if rows.len() > COPIED_ROWS_MAX || (self.copy.is_some() && bytes > BULK_BYTES_MIN) {
                changes.push(Change::PutRows(tenant.id, std::mem::take(rows)));
            } else {
                changes.extend(rows.drain(..).map(|row| Change::PutRow(tenant.id, row)));
            }
        }
        changes.extend(skipped);
        changes
    }

    /// Notifies the hub and the compaction, when index and store have the changes.
    pub(super) fn notify_changes<'a>(
        &mut self,
        all: &'a Tenants,
        touched: &[Arc<Tenant>],
    ) -> Option<Deferred<'a>> {
        self.flush_transactions();
        if !self.compacted.is_empty() {
            all.newly_compacted.lock().extend(self.compacted.drain(..));
            all.compactions.fetch_add(1, Ordering::Relaxed);
        }
        let deferred = all.inbox.push_applied(&mut self.messages);
        // Set after the inbox has the messages. The hub reads this first, so it has received
        // everything up to the revision that it reads.
        for tenant in touched
            .iter()
            .filter(|tenant| !tenant.quarantine.is_active())
        {
            tenant.publish_revision();
        }
        deferred
    }

    /// Completes the collected transactions, before another message for the hub.
    pub(super) fn flush_transactions(&mut self) {
        if !self.transactions.is_empty() {
            let transactions = std::mem::take(&mut self.transactions);
            self.messages.push(Message::Applied(transactions));
        }
    }

    fn run_command(
        &mut self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        now: Millis,
    ) -> Outcome {
        let kind = RequestKind::of(tenant.id, caller, command);
        let served = tenant.serving.check_at(self.context.serving, kind);
        // A caller without the permission must learn nothing else. But the users of a move's
        // target have not arrived yet, and its clients must try the other cluster.
        if !matches!(served, Err(Refusal::Tenant(TenantError::Away))) {
            checks::permit(tenant, caller, command)?;
        }
        served?;
        checks::check_alarms(&tenant.alarms, command)?;
        match command {
            Command::Put(put) => self.put(tenant, writer(tenant, caller), put),
            Command::DeleteRange(delete) => self.delete(tenant, delete),
            Command::Txn(txn) => self.txn(tenant, writer(tenant, caller), txn),
            Command::Compact { revision } => self.compact(tenant, *revision),
            Command::LeaseGrant { id, ttl } => self.grant(tenant, caller, *id, *ttl, now),
            Command::LeaseRevoke { id } => self.revoke(tenant, *id),
            Command::LeaseCheckpoint(items) => self.checkpoint(tenant, items),
            Command::RaiseAlarm(alarm) => self.raise(tenant, caller, *alarm),
            Command::ClearAlarm(alarm) => self.clear(tenant, *alarm),
            Command::Auth(change) => self.change_auth(tenant, change),
            Command::Import(step) => self.import(tenant, step, now),
            _ => Err(Refusal::Malformed("a command of the platform")),
        }
    }

    fn put(&mut self, tenant: &Tenant, writer: u64, put: &Put) -> Outcome {
        self.write(tenant, |execution| {
            execution.writer = writer;
            let leases = &*execution.leases;
            txn::check_put(execution.txn.view(), put, &|id| leases.contains(id))?;
            execution.put(put).map(CommandResponse::Put)
        })
    }

    fn delete(&mut self, tenant: &Tenant, delete: &DeleteRange) -> Outcome {
        self.write(tenant, |execution| {
            execution.delete(delete).map(CommandResponse::Delete)
        })
    }

    fn txn(&mut self, tenant: &Tenant, writer: u64, txn: &Txn) -> Outcome {
        let values = ResponseLimit::new(VALUES_BYTES_MAX);
        let outcome = self.write(tenant, |execution| {
            execution.writer = writer;
            let pending = PendingRows {
                store: execution.store,
                tenant: execution.tenant,
                rows: execution.rows,
                limit: Some(&values),
            };
            let view = execution.txn.view();
            check_visits(view, txn, CountedKeys::Live)?;
            let chosen =
                txn::evaluate_compares(view, &pending, txn).map_err(txn::as_values_too_large)?;
            let leases = &*execution.leases;
            txn::check(view, txn, &chosen, &|id| leases.contains(id))?;
            let kept = ResponseLimit::new(KEPT_BYTES_MAX);
            let pending = PendingRows {
                limit: Some(&kept),
                ..pending
            };
            txn::count_kept(view, &pending, txn, &chosen).map_err(txn::as_values_too_large)?;
            execution.run(txn, &chosen).map(CommandResponse::Txn)
        });
        self.command_cost += cost::of_rows_read(&values);
        outcome
    }

    /// Runs one transaction on a tenant's state.
    pub(super) fn write(
        &mut self,
        tenant: &Tenant,
        run: impl FnOnce(&mut TxnExecution<'_, '_>) -> Outcome,
    ) -> Outcome {
        tenant.index.note_use();
        let mut in_place;
        let (mvcc, mut leases, watched) = match &mut self.copy {
            Some(copy) => (
                &mut copy.mvcc,
                Leases::Shared(tenant.leases.table()),
                copy.collects_events,
            ),
            None => {
                in_place = tenant.index.write();
                let leases = Leases::Held(tenant.leases.lock());
                let watched = tenant.watches.stream_count() > 0;
                (in_place.loaded_mut()?, leases, watched)
            }
        };
        let mut events: Vec<Event> = Vec::new();
        let before = mvcc.revision();
        let rows = self.rows.entry(tenant.id).or_default();
        let rows_before = rows.len();
        let mut execution = TxnExecution {
            txn: mvcc.begin(),
            store: &self.tenants.store,
            tenant: tenant.id,
            rows,
            tombstones: Vec::new(),
            events: watched.then_some(&mut events),
            leases: &mut leases,
            limit: ResponseLimit::new(RESPONSE_BYTES_MAX),
            is_response_omitted: !self.keeps_responses,
            applied_rows_max: self.applied_rows_max,
            deferred: Vec::new(),
            deferred_rows: 0,
            index_only_rows: 0,
            step: 0,
            kept_bytes: 0,
            writer: 0,
        };
        let mut outcome = run(&mut execution);
        // Begin a quarantine before the index is unlocked, so that no reader sees half of the
        // command.
        tenant.quarantine.begin_if_damaged(&outcome);
        // The response has exceeded its limit. The writes stay, and the error says so.
        if execution.is_response_omitted && self.keeps_responses && outcome.is_ok() {
            outcome = Err(Refusal::ResponseOmitted {
                limit: RESPONSE_BYTES_MAX,
            });
        }
        if !execution.deferred.is_empty() {
            // Nothing is pruned meanwhile: the index or its pruning is locked.
            let compacted = execution.txn.view().compacted();
            outcome = outcome.map(|response| {
                CommandResponse::Deferred(Box::new(DeferredResponse {
                    response,
                    rows: execution.deferred,
                    bytes: execution.limit.taken().1,
                    pin: tenant.index.pin_rows(compacted, false),
                    replacements: tenant.index.replacements(),
                }))
            });
        }
        self.command_cost += (execution.rows.len() - rows_before) as u64
            + cost::of_rows_read(&execution.limit)
            + execution.kept_bytes / cost::READ_BYTES_PER_COST
            + (execution.deferred_rows + execution.index_only_rows) / VISITS_PER_COST;
        for tombstones in execution.tombstones {
            self.command_cost += tombstones.count() as u64;
            self.changes
                .push(Change::PutTombstones(tenant.id, tombstones));
        }
        let main = execution.txn.finish();
        if main > before && !events.is_empty() && !matches!(outcome, Err(Refusal::Damaged(_))) {
            self.transactions.push(Transaction {
                tenant: tenant.id,
                main,
                events,
            });
        }
        outcome
    }

    pub(super) fn compact(&mut self, tenant: &Tenant, revision: i64) -> Outcome {
        use holdfast_storage::mvcc::CompactError;
        if revision <= tenant.compacted() {
            // Checked first, because the index of an idle tenant may not be loaded.
            return Err(Refusal::Compacted);
        }
        let compacted = match &mut self.copy {
            Some(copy) => copy.mvcc.compact(revision),
            None => tenant.index.write().loaded_mut()?.compact(revision),
        };
        compacted.map_err(|error| match error {
            CompactError::Compacted => Refusal::Compacted,
            CompactError::Future => Refusal::FutureRevision,
        })?;
        self.compacted.push(tenant.id);
        self.changes.push(Change::PutMeta(
            record_key(RecordKind::Compacted, tenant.id, &[]),
            Bytes::copy_from_slice(&revision.to_le_bytes()),
        ));
        Ok(CommandResponse::Compacted {
            revision: self.revision(tenant),
        })
    }

    /// The revision of a tenant after the commands so far.
    pub(super) fn revision(&self, tenant: &Tenant) -> i64 {
        match &self.copy {
            Some(copy) => copy.mvcc.revision(),
            None => tenant.revision(),
        }
    }

    pub(super) fn done(&self, tenant: &Tenant, alarms: Vec<Alarm>) -> CommandResponse {
        CommandResponse::Done {
            alarms,
            revision: self.revision(tenant),
        }
    }
}

/// The logical size of the rows in [`Change::PutTombstones`], by tenant.
fn tombstone_bytes(changes: &[Change]) -> BTreeMap<TenantId, u64> {
    let mut bytes = BTreeMap::new();
    for change in changes {
        if let Change::PutTombstones(tenant, all) = change {
            let size = all.count() as u64 * ROW_OVERHEAD_BYTES + all.key_bytes() as u64;
            *bytes.entry(*tenant).or_default() += size;
        }
    }
    bytes
}

/// The id of the user whose quota a caller's rows are charged to.
fn writer(tenant: &Tenant, caller: &Caller) -> u64 {
    match tenant.auth().records_writers() {
        true => caller.writer(),
        false => 0,
    }
}
