//! A worker's commands, which are batched before they are submitted to the raft group.
//!
//! A *worker* is a thread that serves client connections. A client's command takes these steps:
//!
//! 1. [`Worker::propose`] estimates its cost, and waits until its tenant's backlog and the [log
//!    window](crate::admission::log_window) admit it.
//! 2. The command is encoded into the worker's batch.
//! 3. [`Worker::flush_commands`] submits the batch. It pauses while the store or a follower lags.
//! 4. The result arrives in the worker's [`Mailbox`].

use super::mailbox::{Mailbox, PendingResult};
use super::propose::{ProposeError, command_result, read_result};
use crate::admission::detached::detached;
use crate::admission::log_window::{ReservedLane, WindowPermit};
use crate::admission::queues::AccountQueues;
use crate::store::write_pace::write_pause;
use crate::{Node, request_timeout};
use holdfast_audit::Writer;
use holdfast_auth::{Authorized, Caller};
use holdfast_consensus::{Done, ENTRY_BYTES, Failure, Submission, Ticket};
use holdfast_runtime::shares::{Account, Charge, Resource, units};
use holdfast_runtime::traces::{Phase, during, enter_log, leave_log};
use holdfast_state::{
    Command, CommandResponse, Dispatched, RequestKind, Tenant, TenantChange, WriteCost,
};
use holdfast_storage::TenantId;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot};

/// Limit in bytes for the commands that wait in a worker while the store lags. A client that
/// cancels each call at once feels no backpressure, so only this limits its commands.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// How often waiting reads are submitted while writes are paused.
const PAUSE_STEP: Duration = Duration::from_millis(1);

/// An import may exceed the request limit by this much. Its rows also have revisions and a version,
/// and must fit if their puts did.
const IMPORT_OVERHEAD_BYTES: usize = 1 << 10;

/// Maximum capacity reserved in advance for the next batch, in bytes.
const BATCH_RESERVE_BYTES: usize = 64 << 10;

/// A worker's mailbox and the commands batched by its handlers.
pub struct Worker {
    /// The node.
    pub node: Arc<Node>,
    /// Receives the results.
    pub mailbox: Arc<Mailbox>,
    /// Writer for the audit records of the worker's calls.
    pub audit: Writer,
    batch: Mutex<CommandBatch>,
    batched_reads: Mutex<Vec<Ticket>>,
    flush_requested: Notify,
    large_requests: AccountQueues,
}

/// A client's command on its way to the log.
struct Proposal {
    command: Authorized<Command>,
    cost: WriteCost,
    /// The memory of [`WriteCost::kept_bytes`].
    kept_values_charge: Option<Charge>,
}

/// What a command waits for before the log.
enum AdmissionWait {
    Backlog,
    Window(oneshot::Receiver<WindowPermit>),
}

impl Proposal {
    /// Estimates the command's cost from the current state.
    fn new(
        node: &Node,
        tenant: &Tenant,
        account: &Arc<Account>,
        command: Authorized<Command>,
    ) -> Result<Proposal, ProposeError> {
        let cost = node
            .state
            .tenants
            .write_cost(tenant, command.caller(), command.request());
        let take = || account.try_take(Resource::KeptValues, cost.kept_bytes);
        let kept_values_charge = (cost.kept_bytes > 0).then(take).transpose()?;
        Ok(Proposal {
            command,
            cost,
            kept_values_charge,
        })
    }

    /// Whether the tenant's backlog admits the command. Commands for the whole group are exempt.
    fn fits_backlog(&self, node: &Node, tenant: &Tenant) -> bool {
        node.state.backlogs.admits(tenant, self.cost.may_be_long)
            || self.command.request().affects_group()
    }

    /// Takes a permit of the log window, or returns what the command must wait for.
    fn try_enter(
        &self,
        node: &Node,
        tenant: &Tenant,
        account: &Account,
    ) -> Result<WindowPermit, AdmissionWait> {
        if !self.fits_backlog(node, tenant) {
            return Err(AdmissionWait::Backlog);
        }
        let lane = match self.command.request() {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::Import(_) => ReservedLane::Data,
            _ => ReservedLane::Administration,
        };
        let units = self.cost.units().saturating_add(units::REQUEST);
        let units = units.max(
            node.admission
                .log_window
                .units_of_values(self.cost.examined_values),
        );
        node.admission
            .log_window
            .try_enter(account.flow(), units, lane)
            .map_err(AdmissionWait::Window)
    }
}

/// Commands waiting to be submitted to the raft group, in order of arrival.
#[derive(Default)]
struct CommandBatch {
    /// Complete log entries.
    full_entries: Vec<Submission>,
    /// The log entry that is still being filled.
    open_entry: Submission,
    /// Total size of all commands.
    bytes: usize,
}

impl CommandBatch {
    /// Adds a command, unless it is longer than `max_bytes` bytes. Only short commands share an
    /// entry, since each member must be able to send and receive it.
    fn add(
        &mut self,
        max_bytes: usize,
        encode: impl FnOnce(&mut Vec<u8>),
        ticket: impl FnOnce() -> Ticket,
    ) -> bool {
        let before = self.open_entry.data.len();
        encode(&mut self.open_entry.data);
        let length = self.open_entry.data.len() - before;
        if length > max_bytes {
            self.open_entry.data.truncate(before);
            return false;
        }
        if before > 0 && self.open_entry.data.len() > ENTRY_BYTES {
            let next = Submission {
                data: self.open_entry.data.split_off(before),
                ..Submission::default()
            };
            self.full_entries
                .push(std::mem::replace(&mut self.open_entry, next));
        }
        self.open_entry.tickets.push(ticket());
        self.bytes += length;
        true
    }

    fn is_empty(&self) -> bool {
        self.open_entry.tickets.is_empty()
    }

    /// Takes all commands.
    fn take(&mut self) -> Vec<Submission> {
        // Expect the next batch to have a similar size.
        let next = Submission {
            data: Vec::with_capacity(self.open_entry.data.len().min(BATCH_RESERVE_BYTES)),
            tickets: Vec::with_capacity(self.open_entry.tickets.len()),
            ..Submission::default()
        };
        self.bytes = 0;
        let mut all = std::mem::take(&mut self.full_entries);
        all.push(std::mem::replace(&mut self.open_entry, next));
        all
    }
}

impl Worker {
    /// The worker with this index, from 0.
    pub fn new(node: Arc<Node>, worker: usize) -> Worker {
        Worker {
            mailbox: node.raft.mailboxes.of(worker).clone(),
            audit: node.security.auditor.writer(),
            node,
            batch: Mutex::default(),
            batched_reads: Mutex::default(),
            flush_requested: Notify::new(),
            large_requests: AccountQueues::default(),
        }
    }

    /// Waits until the account may decode a large request on a blocking thread: one at a time for
    /// each worker. The handler keeps the returned guard until it has the decoded request, so that
    /// decoded requests do not pile up in memory.
    pub async fn large_request_turn(&self, account: &Account) -> impl Send + use<> {
        during(Phase::Queue, self.large_requests.wait_for_turn(account)).await
    }

    /// Commits a client's command, once the log window admits it. `permit` has what was reserved
    /// for the command. It is kept until the command is applied, even if the handler is cancelled.
    pub async fn propose<P: Send + 'static>(
        self: &Arc<Self>,
        tenant: &Arc<Tenant>,
        account: &Arc<Account>,
        command: Authorized<Command>,
        permit: P,
    ) -> Result<(CommandResponse, P), ProposeError> {
        tenant.serving.check(RequestKind::of(
            tenant.id,
            command.caller(),
            command.request(),
        ))?;
        let started_at = Instant::now();
        let proposal = Proposal::new(&self.node, tenant, account, command)?;
        let result = match proposal.try_enter(&self.node, tenant, account) {
            Ok(window_permit) => {
                self.commit(tenant, account, proposal, window_permit, permit, started_at)
                    .await
            }
            Err(wait) => {
                let (worker, tenant, account) = (self.clone(), tenant.clone(), account.clone());
                let committed = Box::pin(detached(async move {
                    let admitted =
                        worker.wait_for_admission(&tenant, &account, proposal, wait, started_at);
                    let (proposal, window_permit) = during(Phase::Queue, admitted).await?;
                    worker
                        .commit(
                            &tenant,
                            &account,
                            proposal,
                            window_permit,
                            permit,
                            started_at,
                        )
                        .await
                }));
                committed
                    .await
                    .unwrap_or(Err(ProposeError::Failure(Failure::Stopped)))
            }
        };
        self.node.raft.count_failed(&result);
        result
    }

    /// Waits for the tenant's backlog and the window, at most until the request timeout after
    /// `started_at`.
    async fn wait_for_admission(
        &self,
        tenant: &Tenant,
        account: &Arc<Account>,
        mut proposal: Proposal,
        mut wait: AdmissionWait,
        started_at: Instant,
    ) -> Result<(Proposal, WindowPermit), ProposeError> {
        let deadline = started_at + request_timeout(&self.node.config);
        loop {
            let window_permit = async {
                match wait {
                    AdmissionWait::Backlog => {
                        self.node.wait_until_applied(tenant).await.map(|()| None)
                    }
                    AdmissionWait::Window(window_permit) => window_permit
                        .await
                        .map(Some)
                        .map_err(|_| ProposeError::TimedOut),
                }
            };
            let window_permit = tokio::time::timeout_at(deadline.into(), window_permit).await;
            let window_permit = window_permit.map_err(|_| ProposeError::TimedOut)??;
            // Estimate again: earlier commands may have filled a range that was empty before. A
            // command whose cost has more than doubled queues again.
            let admitted_units = proposal.cost.units();
            drop(proposal.kept_values_charge);
            proposal = Proposal::new(&self.node, tenant, account, proposal.command)?;
            if proposal.cost.units() > admitted_units {
                tenant.check_apply_limits(
                    proposal.command.request(),
                    self.node.settings().max_deleted_keys,
                )?;
            }
            let still_fits = proposal.cost.units() / 2 <= admitted_units
                && proposal.fits_backlog(&self.node, tenant);
            if let Some(window_permit) = window_permit.filter(|_| still_fits) {
                return Ok((proposal, window_permit));
            }
            match proposal.try_enter(&self.node, tenant, account) {
                Ok(window_permit) => return Ok((proposal, window_permit)),
                Err(next_wait) => wait = next_wait,
            }
        }
    }

    /// Submits a command, waits for its result, and charges its account.
    async fn commit<P: Send + 'static>(
        &self,
        tenant: &Tenant,
        account: &Arc<Account>,
        Proposal {
            command,
            cost,
            kept_values_charge,
        }: Proposal,
        window_permit: WindowPermit,
        permit: P,
        started_at: Instant,
    ) -> Result<(CommandResponse, P), ProposeError> {
        account.spend(cost.units());
        let (caller, request) = (command.caller(), command.request());
        let pending_result =
            self.submit(tenant, caller, request, Some(window_permit), started_at)?;
        enter_log(&self.node.raft.activity, self.idle_phase());
        let (completion, (permit, _)) = pending_result
            .wait_holding((permit, kept_values_charge))
            .await;
        leave_log(&self.node.raft.activity);
        // If applying cost more than was estimated, charge the difference afterwards.
        if let Some(Ok(Done::Applied(Dispatched::Applied(applied)))) = &completion
            && let excess @ 1.. = cost.excess_units(applied.cost)
        {
            account.spend(excess);
            self.node
                .admission
                .log_window
                .charge(account.flow(), excess);
        }
        Ok((command_result(completion)?, permit))
    }

    /// What a submitted command waits for while this member neither syncs nor applies.
    fn idle_phase(&self) -> Phase {
        if self.node.store.is_behind() {
            Phase::Store
        } else if self.node.raft.status.leads_alone() {
            Phase::Queue
        } else {
            Phase::Quorum
        }
    }

    /// Commits a command of the server itself that any member may propose. For a command that only
    /// a leader may propose, use `propose_in_term`: a new leader refuses it if it is forwarded.
    pub async fn propose_internal(
        &self,
        tenant: &Tenant,
        command: &Command,
    ) -> Result<CommandResponse, ProposeError> {
        let pending_result = self.submit(tenant, &Caller::Server, command, None, Instant::now())?;
        let result = command_result(pending_result.await);
        self.node.raft.count_failed(&result);
        result
    }

    /// Like [`Worker::propose_internal`], for a task that serves all tenants and must wait for
    /// none. A command that is queued counts as a success.
    pub async fn dispatch_internal(
        &self,
        tenant: &Tenant,
        command: &Command,
    ) -> Result<(), ProposeError> {
        if tenant.lag.is_full() {
            return Err(ProposeError::Failure(Failure::Overloaded));
        }
        let pending_result = self.submit(tenant, &Caller::Server, command, None, Instant::now())?;
        let result = command_result(pending_result.or_queued().await).map(drop);
        self.node.raft.count_failed(&result);
        match result {
            Err(ProposeError::Queued) => Ok(()),
            result => result,
        }
    }

    /// Adds a command to the batch. It has waited since `started_at`.
    fn submit(
        &self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        window_permit: Option<WindowPermit>,
        started_at: Instant,
    ) -> Result<PendingResult, ProposeError> {
        self.node.state.tenants.check_readable(command)?;
        if !command.changes_platform() {
            tenant.quarantine.check()?;
        }
        // These commands add no rows, and are the way to free a full store.
        let frees_space = matches!(
            command,
            Command::Compact { .. }
                | Command::Tenant(TenantChange::Delete { .. } | TenantChange::Purge { .. })
        );
        if !frees_space && self.node.store.is_exhausted() {
            return Err(ProposeError::StoreFull);
        }
        let pending_result = {
            let mut batch = self.batch.lock();
            if batch.bytes > BATCH_BYTES_MAX {
                return Err(ProposeError::Failure(Failure::Overloaded));
            }
            let max_bytes = command_bytes_max(&self.node, tenant, caller, command);
            let encode = |data: &mut Vec<u8>| command.encode(tenant.id, caller, data);
            let mut pending_result = None;
            let ticket = || {
                let (ticket, registered) = self.mailbox.register(started_at);
                if let Some(window_permit) = window_permit {
                    registered.hold_permit(window_permit);
                }
                pending_result = Some(registered);
                ticket
            };
            batch.add(max_bytes, encode, ticket);
            pending_result.ok_or(ProposeError::TooLarge)?
        };
        self.flush_requested.notify_one();
        Ok(pending_result)
    }

    /// Waits until a read of this tenant, or of the platform's state, is linearizable.
    pub async fn linearizable(&self, tenant: &Tenant) -> Result<(), ProposeError> {
        self.read_index().await?;
        self.node.wait_until_applied(tenant).await
    }

    /// Waits for a ReadIndex round, which serves all waiting reads. A single member needs none.
    async fn read_index(&self) -> Result<(), ProposeError> {
        if self.node.raft.status.leads_alone() {
            return Ok(());
        }
        let started_at = Instant::now();
        let (ticket, pending_result) = self.mailbox.register(started_at);
        self.batched_reads.lock().push(ticket);
        self.flush_requested.notify_one();
        enter_log(&self.node.raft.activity, Phase::Quorum);
        let result = read_result(pending_result.await);
        leave_log(&self.node.raft.activity);
        self.node
            .raft
            .metrics
            .record_read_index(started_at.elapsed(), result.is_ok());
        result
    }

    /// Submits batched commands to the raft group. A batch contains the commands of one iteration
    /// of the runtime's event loop. Never returns.
    pub async fn flush_commands(self: Arc<Self>) {
        loop {
            self.flush_requested.notified().await;
            self.flush_reads();
            if self.batch.lock().is_empty() {
                continue;
            }
            let mut have_waited = false;
            while self.node.store.is_behind() {
                have_waited = true;
                // Writes wait here, limited by the size of the clients' requests. Reads continue.
                tokio::time::sleep(Duration::from_millis(1)).await;
                self.flush_reads();
            }
            self.node.store.measure_disks();
            let batch_bytes = self.batch.lock().bytes;
            let (raft, store) = (&self.node.raft, &self.node.store);
            let workers = raft.mailboxes.workers();
            if let Some(pause) =
                write_pause(&raft.status, &store.condition, workers, batch_bytes as u64)
            {
                have_waited = true;
                let until = Instant::now() + pause;
                while Instant::now() < until {
                    tokio::time::sleep(PAUSE_STEP.min(pause)).await;
                    self.flush_reads();
                }
            }
            let mut submissions = self.batch.lock().take();
            // Late submissions may contain cancelled commands. That also happens without a pause
            // here: a process that was suspended may receive a request and its cancellation at
            // once.
            let are_late = have_waited || self.mailbox.take_cancelled();
            for submission in submissions.iter_mut().filter(|_| are_late) {
                submission.is_late = true;
            }
            let tickets: Vec<_> = submissions.iter().flat_map(|s| s.tickets.clone()).collect();
            if let Err(failure) = self.node.raft.group.submit_all(submissions) {
                self.fail_all(tickets, failure);
            }
        }
    }

    fn flush_reads(&self) {
        let reads = std::mem::take(&mut *self.batched_reads.lock());
        if !reads.is_empty()
            && let Err(failure) = self.node.raft.group.read(&reads)
        {
            self.fail_all(reads, failure);
        }
    }

    fn fail_all(&self, tickets: Vec<Ticket>, failure: Failure) {
        use holdfast_consensus::Completions;
        let mut done: Vec<_> = tickets
            .into_iter()
            .map(|ticket| (ticket, Err(failure)))
            .collect();
        self.node.raft.mailboxes.complete(&mut done);
    }
}

impl Node {
    /// Like [`Worker::linearizable`], for tasks outside of workers.
    pub async fn linearizable(&self, tenant: &Tenant) -> Result<(), ProposeError> {
        self.raft.linearizable().await?;
        self.wait_until_applied(tenant).await
    }

    /// Delays a write of `bytes` that no worker submits, as a worker would delay its batch.
    pub async fn pace_write(&self, bytes: u64) {
        while self.store.is_behind() {
            tokio::time::sleep(PAUSE_STEP).await;
        }
        self.store.measure_disks();
        if let Some(pause) = write_pause(&self.raft.status, &self.store.condition, 1, bytes) {
            tokio::time::sleep(pause).await;
        }
    }

    /// Waits until the commands that are now in the tenant's backlog are applied, at most for the
    /// request timeout. Fails if the tenant is in quarantine.
    pub async fn wait_until_applied(&self, tenant: &Tenant) -> Result<(), ProposeError> {
        let changes = tenant.quarantine.changes();
        if let Some(applied) = self.state.backlogs.when_applied(tenant) {
            // Boxed, because few calls get here.
            let applied = Box::pin(tokio::time::timeout(self.request_timeout(), applied));
            during(Phase::Apply, applied)
                .await
                .map(drop)
                .map_err(|_| ProposeError::TimedOut)?;
        }
        // The platform must stay manageable while only the keys of `default` are damaged.
        if tenant.id == TenantId::DEFAULT && !tenant.quarantine.has_outdated_platform_users() {
            return Ok(());
        }
        Ok(tenant.quarantine.check_since(changes)?)
    }
}

/// Maximum size of a command. The tenant's limit applies neither to the server's own commands nor
/// to imports.
fn command_bytes_max(node: &Node, tenant: &Tenant, caller: &Caller, command: &Command) -> usize {
    match command {
        _ if *caller == Caller::Server => node.config.max_request_bytes,
        Command::Import(_) => node.config.max_request_bytes + IMPORT_OVERHEAD_BYTES,
        // A reset carries the tenant's whole list of revocations, which has its own bounds.
        Command::Tenant(TenantChange::Reset { .. }) => holdfast_consensus::ENTRY_BYTES_MAX / 2,
        _ => node.request_bytes_max(tenant),
    }
}
