//! The replicated state machine: applies committed entries to memory, in log order, and returns the
//! changes for the store.
//!
//! It is deterministic: the same entries lead to the same state and answers on every member. Time
//! is a parameter. It only affects when a lease expires on this member, never what is stored.

mod alarm;
mod auth;
mod cost;
mod decoded;
mod import;
mod index_copy;
mod install;
mod lease;
mod members;
mod restore;
mod rollback;
mod tenants;
mod unload;

pub use alarm::ALARMS_MAX;
pub use cost::WriteCost;
pub use install::{IncomingState, InstallFault};
pub use members::{check_stored_level, found_anew};

use crate::answer::{Alarm, Answer, DeferredAnswer, Refusal};
use crate::applied_reads::check_applied_reads;
use crate::bounds::{
    ANSWER_BYTES_MAX, ENTRY_KEPT_BYTES_MAX, KEPT_BYTES_MAX, VALUES_BYTES_MAX, row_bytes,
};
use crate::command::{Command, DecodeError};
use crate::execution::{Execution, Leases};
use crate::options::MachineOptions;
use crate::read::AnswerLimit;
use crate::read_cost::of_unread_rows;
use crate::records::{COMPACTED, REVISION, record_key};
use crate::registry::TenantError;
use crate::request::{DeleteRange, Put, Txn};
use crate::space::RowBytes;
use crate::state::Tenant;
use crate::tenants::Tenants;
use crate::txn::{self, PendingRows};
use crate::watch::{Deferred, Event, Message, Transaction};
use bytes::Bytes;
use decoded::Commands;
use holdfast_auth::Caller;
use holdfast_storage::lease::Millis;
use holdfast_storage::{Change, LogPosition, Revision, Row, TenantId};
use index_copy::IndexCopies;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// If an entry has more rows for a tenant, the store gets their buffer instead of copies.
const COPIED_ROWS_MAX: usize = 4_096;

/// The result of an applied command.
pub type Outcome = Result<Answer, Refusal>;

/// An entry that cannot be applied. The machine must not continue: it would differ from other
/// members, or from itself after a restart.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// No member writes such an entry.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A row that a command needs cannot be read. The entry may be applied in part, in memory only.
    #[error("a row that a command needs cannot be read: {0}")]
    Unreadable(String),
}

/// The state machine of one raft group.
pub struct Machine {
    tenants: Arc<Tenants>,
    position: LogPosition,
    /// Set while entries of an abandoned group may follow: the last term of that group.
    given_up: Option<u64>,
    options: MachineOptions,
    changes: Vec<Change>,
    /// Rows of the current entry, per tenant, in revision order.
    rows: HashMap<TenantId, Vec<Row>>,
    /// The revisions that imports of the current entry have reached without a row.
    skipped_to: BTreeMap<TenantId, i64>,
    /// Watched changes of the current entry since the last of `messages`.
    transactions: Vec<Transaction>,
    /// The messages of the current entry for the hub, in the order of its commands.
    messages: Vec<Message>,
    /// The indexes that the current entry changes, if it is applied to copies: see
    /// [`Machine::apply_to_copy`].
    copies: IndexCopies,
    /// Whether any index was ever unloaded. Until then, entries are not checked for such indexes.
    has_unloaded: bool,
    /// See [`Machine::keep_answers`].
    keeps_answers: bool,
    /// See [`Machine::defer_rows_after`].
    applied_rows_max: Option<u64>,
    /// Bytes of the values that the current entry has kept so far: see [`ENTRY_KEPT_BYTES_MAX`].
    kept_bytes: u64,
    /// What [`Machine::cost`] has decoded of its last entry.
    decoded: Mutex<Commands>,
    /// See [`Machine::costs`].
    costs: Vec<u64>,
    /// The cost of the rows that the current command has read and written so far.
    command_cost: u64,
    /// The tenants whose verification begins after the current entry.
    to_verify: Option<std::ops::RangeInclusive<TenantId>>,
}

impl Machine {
    /// The state, for readers.
    pub fn tenants(&self) -> &Arc<Tenants> {
        &self.tenants
    }

    /// The last applied entry.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Must be called when this member is the leader and has applied everything committed before.
    /// Restarts the time of all leases from their last checkpoint, extended by `extend`. See
    /// [`LeaseTable::promote`](holdfast_storage::lease::LeaseTable::promote) for how long that must
    /// be.
    pub fn promote_leases(&self, now: Millis, extend: Millis) {
        for tenant in self.tenants.all() {
            tenant.leases.lock().promote(now, extend);
            tenant.expire_leases_of_deleted_users();
        }
    }

    /// Must be called when this member is no longer the leader. It then expires, checkpoints and
    /// renews no leases.
    pub fn demote_leases(&self) {
        for tenant in self.tenants.all() {
            tenant.leases.lock().demote();
        }
    }

    /// Whether the outcomes of the next entries contain the keys and values that the commands
    /// return. They are kept until the whole entry is applied, which can take much memory, and are
    /// useless where no client waits for them. The state is the same in both cases.
    pub fn keep_answers(&mut self, keeps_answers: bool) {
        self.keeps_answers = keeps_answers;
    }

    /// From now on a command reads at most this many rows for its answer, and fewer if they are
    /// large. If it has more, its answer is [`Answer::Deferred`].
    pub fn defer_rows_after(&mut self, rows: u64) {
        self.applied_rows_max = Some(rows);
    }

    /// Applies one entry and appends one outcome per command, in order.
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
        self.load_indexes(&entry)?;
        let tenants = self.tenants.clone();
        let applying = tenants.applying.write();
        let touched = self.commands(position, entry, now, outcomes)?;
        let changes = self.take_changes(&touched);
        self.tenants.store.stage(position, changes);
        if let Some(ids) = self.to_verify.take() {
            self.tenants.begin_verification(ids, self.position.index);
        }
        let deferred = self.announce(&tenants, &touched);
        drop(applying);
        if let Some(deferred) = deferred {
            deferred.deliver();
        }
        Ok(())
    }

    /// Executes an entry's commands. Returns the tenants that they affect.
    fn commands(
        &mut self,
        position: LogPosition,
        entry: Bytes,
        now: Millis,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<Vec<Arc<Tenant>>, ApplyError> {
        let tenants = self.tenants.clone();
        self.kept_bytes = 0;
        self.leave_given_up(position.term);
        let mut touched: Vec<Arc<Tenant>> = Vec::new();
        let mut commands = std::mem::take(self.decoded.get_mut()).or_those_of(entry);
        self.costs.clear();
        while let Some((id, caller, command)) = commands.next()? {
            let Some(tenant) = touched
                .iter()
                .find(|tenant| tenant.id == id)
                .cloned()
                .or_else(|| tenants.get(id))
            else {
                // Removed since this was proposed.
                outcomes.push(Err(TenantError::NotFound.into()));
                self.costs.push(0);
                continue;
            };
            let outcome = self.command(&tenant, &caller, &command, now);
            if let Err(Refusal::Storage(reason)) = outcome {
                return Err(ApplyError::Unreadable(reason));
            }
            outcomes.push(outcome);
            self.costs.push(std::mem::take(&mut self.command_cost));
            if !touched.iter().any(|other| other.id == id) {
                touched.push(tenant);
            }
        }
        self.position = position;
        Ok(touched)
    }

    /// Tells the store to drop rows that [`Tenant::prune`] removed from the index. `bytes` is their
    /// logical size.
    pub fn drop_rows(&mut self, tenant: &Tenant, dropped: Vec<Revision>, bytes: RowBytes) {
        if !tenant.is_what_was_pruned() {
            // The store was replaced since, and may have older rows again that were dropped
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
        tenant
            .index_use
            .has_pruned_rows
            .store(false, Ordering::Relaxed);
        let _ = tenant
            .bytes
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |size| {
                Some(size.saturating_sub(bytes.total))
            });
    }

    /// The changes of the current entry for the store.
    fn take_changes(&mut self, touched: &[Arc<Tenant>]) -> Vec<Change> {
        self.tenants
            .note_changed_records(&self.changes, self.position.index);
        let mut changes = std::mem::take(&mut self.changes);
        let skipped = self.skipped_revisions();
        for tenant in touched {
            let Some(rows) = self.rows.get_mut(&tenant.id) else {
                continue;
            };
            if let Some(last) = rows.last() {
                changes.push(Change::PutMeta(
                    record_key(REVISION, tenant.id, &[]),
                    Bytes::copy_from_slice(&last.revision.main.to_le_bytes()),
                ));
            }
            let bytes: u64 = rows.iter().map(row_bytes).sum();
            tenant.bytes.fetch_add(bytes, Ordering::Relaxed);
            tenant.space.add(rows);
            if rows.len() > COPIED_ROWS_MAX {
                changes.push(Change::PutRows(tenant.id, std::mem::take(rows)));
            } else {
                changes.extend(rows.drain(..).map(|row| Change::PutRow(tenant.id, row)));
            }
        }
        changes.extend(skipped);
        changes
    }

    /// Notifies the hub of the current entry, when index and store have it.
    fn announce<'a>(&mut self, all: &'a Tenants, touched: &[Arc<Tenant>]) -> Option<Deferred<'a>> {
        self.flush_transactions();
        let deferred = all.inbox.push_applied(&mut self.messages);
        // Set after the inbox has the messages. The hub reads this first, so it has received
        // everything up to the revision that it reads.
        for tenant in touched {
            tenant.published.store(tenant.revision(), Ordering::Release);
        }
        deferred
    }

    /// Completes the collected transactions, before another message for the hub.
    fn flush_transactions(&mut self) {
        if !self.transactions.is_empty() {
            let transactions = std::mem::take(&mut self.transactions);
            self.messages.push(Message::Applied(transactions));
        }
    }

    fn command(
        &mut self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        now: Millis,
    ) -> Outcome {
        // Checked first: a caller without the permission must learn nothing else.
        auth::permit(tenant, caller, command)?;
        if *caller != Caller::Server && !tenant.is_writable() {
            return Err(TenantError::Suspended.into());
        }
        tenant.check_importing(caller, command)?;
        let alarms = tenant.alarm_bits.load(Ordering::Acquire);
        if alarms != 0 {
            alarm::check_alarms(alarms, command)?;
        }
        if self.kept_bytes > ENTRY_KEPT_BYTES_MAX && !command.kept_keys().is_empty() {
            return Err(Refusal::EntryKeepsTooMuch);
        }
        match command {
            Command::Put(put) => self.put(tenant, writer(tenant, caller), put),
            Command::DeleteRange(delete) => self.delete(tenant, delete),
            Command::Txn(txn) => self.txn(tenant, writer(tenant, caller), txn),
            Command::Compact { revision } => self.compact(tenant, *revision),
            Command::LeaseGrant { id, ttl } => self.grant(tenant, caller, *id, *ttl, now),
            Command::LeaseRevoke { id } => self.revoke(tenant, *id),
            Command::LeaseCheckpoint(items) => self.checkpoint(tenant, items),
            Command::EnableLeaseOwnership => self.enable_lease_ownership(tenant),
            Command::Verify(ids) => {
                self.to_verify = Some(ids.clone());
                Ok(self.done(tenant, Vec::new()))
            }
            Command::RaiseAlarm(alarm) => self.raise(tenant, caller, *alarm),
            Command::ClearAlarm(alarm) => self.clear(tenant, *alarm),
            Command::Auth(change) => self.change_auth(tenant, change),
            Command::PublishTokenKey {
                key,
                retire_older_at,
            } => self.publish_token_key(tenant, key, *retire_older_at),
            Command::MemberAdd { .. }
            | Command::MemberPromote { .. }
            | Command::MemberRemove { .. }
            | Command::MemberUpdate { .. }
            | Command::MemberPublish { .. }
            | Command::MemberKey { .. } => self.change_members(command),
            Command::Tenant(change) => self.change_tenants(change, now),
            Command::SetClientCas(cas) => self.set_client_cas(tenant, cas),
            Command::Import(step) => self.import(tenant, step, now),
        }
    }

    fn put(&mut self, tenant: &Tenant, writer: u64, put: &Put) -> Outcome {
        self.write(tenant, |execution| {
            execution.writer = writer;
            let leases = &*execution.leases;
            txn::check_put(execution.txn.view(), put, &|id| leases.contains(id))?;
            execution.put(put).map(Answer::Put)
        })
    }

    fn delete(&mut self, tenant: &Tenant, delete: &DeleteRange) -> Outcome {
        self.write(tenant, |execution| {
            execution.delete(delete).map(Answer::Delete)
        })
    }

    fn txn(&mut self, tenant: &Tenant, writer: u64, txn: &Txn) -> Outcome {
        let values = AnswerLimit::new(VALUES_BYTES_MAX);
        let outcome = self.write(tenant, |execution| {
            execution.writer = writer;
            let pending = PendingRows {
                store: execution.store,
                tenant: execution.tenant,
                rows: execution.rows,
                limit: Some(&values),
            };
            let view = execution.txn.view();
            check_applied_reads(view, txn)?;
            let verdict = txn::judge(view, &pending, txn).map_err(txn::of_values)?;
            let leases = &*execution.leases;
            txn::check(view, txn, &verdict, &|id| leases.contains(id))?;
            let kept = AnswerLimit::new(KEPT_BYTES_MAX);
            let pending = PendingRows {
                limit: Some(&kept),
                ..pending
            };
            txn::count_kept(view, &pending, txn, &verdict).map_err(txn::of_values)?;
            execution.run(txn, &verdict).map(Answer::Txn)
        });
        self.command_cost += cost::of_taken(&values);
        outcome
    }

    /// Runs one transaction on a tenant's state.
    fn write(
        &mut self,
        tenant: &Tenant,
        run: impl FnOnce(&mut Execution<'_, '_>) -> Outcome,
    ) -> Outcome {
        tenant.index_use.note();
        let mut in_place;
        let (mvcc, mut leases, watched) = match self.copies.get_mut(&tenant.id) {
            Some(copy) => (
                &mut copy.mvcc,
                Leases::Shared(&tenant.leases),
                copy.is_watched,
            ),
            None => {
                in_place = tenant.mvcc.write();
                let leases = Leases::Held(tenant.leases.lock());
                let watched = tenant.watch_streams.load(Ordering::SeqCst) > 0;
                (in_place.loaded_mut()?, leases, watched)
            }
        };
        let mut events: Vec<Event> = Vec::new();
        let before = mvcc.revision();
        let rows = self.rows.entry(tenant.id).or_default();
        let rows_before = rows.len();
        let mut execution = Execution {
            txn: mvcc.begin(),
            store: &self.tenants.store,
            tenant: tenant.id,
            rows,
            events: watched.then_some(&mut events),
            leases: &mut leases,
            limit: AnswerLimit::new(ANSWER_BYTES_MAX),
            is_answer_cut: !self.keeps_answers,
            applied_rows_max: self.applied_rows_max,
            deferred: Vec::new(),
            deferred_rows: 0,
            bare_rows: 0,
            step: 0,
            kept_bytes: 0,
            writer: 0,
        };
        let mut outcome = run(&mut execution);
        if execution.is_answer_cut && self.keeps_answers && outcome.is_ok() {
            outcome = Err(Refusal::AnswerLeftOut {
                limit: ANSWER_BYTES_MAX,
            });
        }
        if !execution.deferred.is_empty() {
            // Nothing is pruned meanwhile: the index or `Tenant::pruning` is locked.
            let compacted = execution.txn.view().compacted();
            outcome = outcome.map(|answer| {
                Answer::Deferred(Box::new(DeferredAnswer {
                    answer,
                    rows: execution.deferred,
                    bytes: execution.limit.taken().1,
                    pin: tenant.row_pins.lock().pin(compacted),
                    replacements: tenant.replacements(),
                }))
            });
        }
        self.kept_bytes += execution.kept_bytes;
        self.command_cost += (execution.rows.len() - rows_before) as u64
            + cost::of_taken(&execution.limit)
            + of_unread_rows(execution.deferred_rows, execution.bare_rows);
        let main = execution.txn.finish();
        if main > before && !events.is_empty() {
            self.transactions.push(Transaction {
                tenant: tenant.id,
                main,
                events,
            });
        }
        outcome
    }

    fn compact(&mut self, tenant: &Tenant, revision: i64) -> Outcome {
        use holdfast_storage::mvcc::CompactError;
        if revision <= tenant.compacted() {
            // Checked first, because the index of an idle tenant may not be loaded.
            return Err(Refusal::Compacted);
        }
        let compacted = match self.copies.get_mut(&tenant.id) {
            Some(copy) => copy.mvcc.compact(revision),
            None => tenant.mvcc.write().loaded_mut()?.compact(revision),
        };
        compacted.map_err(|error| match error {
            CompactError::Compacted => Refusal::Compacted,
            CompactError::Future => Refusal::FutureRevision,
        })?;
        self.tenants.newly_compacted.lock().insert(tenant.id);
        self.tenants.compactions.fetch_add(1, Ordering::Relaxed);
        self.changes.push(Change::PutMeta(
            record_key(COMPACTED, tenant.id, &[]),
            Bytes::copy_from_slice(&revision.to_le_bytes()),
        ));
        Ok(Answer::Compacted {
            revision: self.revision(tenant),
        })
    }

    /// The revision of a tenant after the commands so far.
    fn revision(&self, tenant: &Tenant) -> i64 {
        match self.copies.get(&tenant.id) {
            Some(copy) => copy.mvcc.revision(),
            None => tenant.revision(),
        }
    }

    fn done(&self, tenant: &Tenant, alarms: Vec<Alarm>) -> Answer {
        Answer::Done {
            alarms,
            revision: self.revision(tenant),
        }
    }

    /// The options of this machine.
    pub fn options(&self) -> &MachineOptions {
        &self.options
    }
}

/// The writer of a caller's rows.
fn writer(tenant: &Tenant, caller: &Caller) -> u64 {
    match tenant.auth().records_writers() {
        true => caller.writer(),
        false => 0,
    }
}
