//! A worker's commands, which are batched before they are submitted to the raft group.

use super::mailbox::{Expected, Mailbox};
use super::propose::{ProposeError, applied, readable};
use crate::admission::detached::detached;
use crate::admission::log_window::{Lane, Place};
use crate::admission::queues::Queues;
use crate::store::write_pace::write_pause;
use crate::{Node, request_timeout};
use holdfast_audit::Writer;
use holdfast_auth::{Authorized, Caller};
use holdfast_consensus::{Done, ENTRY_BYTES, Failure, Submission, Ticket};
use holdfast_shares::{Account, Charge, Resource, units};
use holdfast_state::{Answer, Command, Dispatched, RequestKind, Tenant, TenantChange, WriteCost};
use holdfast_storage::TenantId;
use holdfast_traces::{Phase, during, enter_log, leave_log};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot};

/// Limit in bytes for the commands that wait in a worker while the store lags. Clients that reset
/// their streams at once do not wait, so only this limits their commands.
const GATHERED_BYTES_MAX: usize = 64 << 20;

/// How often waiting reads are submitted while writes are paused.
const PAUSE_STEP: Duration = Duration::from_millis(1);

/// An imported row also has revisions and a version, and must fit if its put did.
const IMPORT_OVERHEAD_BYTES: usize = 1 << 10;

/// Maximum capacity reserved in advance for the next batch, in bytes.
const GATHERED_RESERVE_BYTES: usize = 64 << 10;

/// A worker's mailbox and the commands batched by its handlers.
pub struct Worker {
    /// The node.
    pub node: Arc<Node>,
    /// Receives the results.
    pub mailbox: Arc<Mailbox>,
    /// Writer for the audit records of the worker's calls.
    pub audit: Writer,
    gathered: Mutex<Gathered>,
    gathered_reads: Mutex<Vec<Ticket>>,
    flush: Notify,
    large_requests: Queues,
}

/// A client's command on its way to the log.
struct Proposal {
    command: Authorized<Command>,
    cost: WriteCost,
    /// The memory of [`WriteCost::kept_bytes`].
    kept: Option<Charge>,
}

/// What a command waits for before the log.
enum Wait {
    Backlog,
    Window(oneshot::Receiver<Place>),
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
        let kept = (cost.kept_bytes > 0).then(take).transpose()?;
        Ok(Proposal {
            command,
            cost,
            kept,
        })
    }

    fn is_admitted(&self, node: &Node, tenant: &Tenant) -> bool {
        node.state.backlogs.admits(tenant, self.cost.may_be_long)
            || self.command.request().is_of_group()
    }

    fn try_enter(&self, node: &Node, tenant: &Tenant, account: &Account) -> Result<Place, Wait> {
        if !self.is_admitted(node, tenant) {
            return Err(Wait::Backlog);
        }
        let lane = match self.command.request() {
            Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::Import(_) => Lane::Data,
            _ => Lane::Administration,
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
            .map_err(Wait::Window)
    }
}

/// Commands waiting to be submitted to the raft group, in order of arrival.
#[derive(Default)]
struct Gathered {
    /// Complete log entries.
    full: Vec<Submission>,
    /// The log entry that is still being filled.
    last: Submission,
    /// Total size of all commands.
    bytes: usize,
}

impl Gathered {
    /// Adds a command, unless it is longer than `most` bytes. Only short commands share an entry,
    /// since each member must be able to send and receive it.
    fn add(
        &mut self,
        most: usize,
        encode: impl FnOnce(&mut Vec<u8>),
        ticket: impl FnOnce() -> Ticket,
    ) -> bool {
        let before = self.last.data.len();
        encode(&mut self.last.data);
        let length = self.last.data.len() - before;
        if length > most {
            self.last.data.truncate(before);
            return false;
        }
        if before > 0 && self.last.data.len() > ENTRY_BYTES {
            let next = Submission {
                data: self.last.data.split_off(before),
                ..Submission::default()
            };
            self.full.push(std::mem::replace(&mut self.last, next));
        }
        self.last.tickets.push(ticket());
        self.bytes += length;
        true
    }

    fn is_empty(&self) -> bool {
        self.last.tickets.is_empty()
    }

    /// Takes all commands.
    fn take(&mut self) -> Vec<Submission> {
        // Expect the next batch to have a similar size.
        let next = Submission {
            data: Vec::with_capacity(self.last.data.len().min(GATHERED_RESERVE_BYTES)),
            tickets: Vec::with_capacity(self.last.tickets.len()),
            ..Submission::default()
        };
        self.bytes = 0;
        let mut all = std::mem::take(&mut self.full);
        all.push(std::mem::replace(&mut self.last, next));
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
            gathered: Mutex::default(),
            gathered_reads: Mutex::default(),
            flush: Notify::new(),
            large_requests: Queues::default(),
        }
    }

    /// Waits until no other large request of the account is decoded off this worker. The handler
    /// keeps the result until it has the decoded request, so that these do not pile up in memory.
    pub async fn large_request_turn(&self, account: &Account) -> impl Send + use<> {
        during(Phase::Queue, self.large_requests.turn(account)).await
    }

    /// Commits a client's command, once it has a place in the log's window. `permit` has what was
    /// reserved for the command. It is kept until that is applied, even if the handler is cancelled.
    pub async fn propose<P: Send + 'static>(
        self: &Arc<Self>,
        tenant: &Arc<Tenant>,
        account: &Arc<Account>,
        command: Authorized<Command>,
        permit: P,
    ) -> Result<(Answer, P), ProposeError> {
        tenant.serving.check(RequestKind::of(
            tenant.id,
            command.caller(),
            command.request(),
        ))?;
        let begun = Instant::now();
        let proposal = Proposal::new(&self.node, tenant, account, command)?;
        let result = match proposal.try_enter(&self.node, tenant, account) {
            Ok(place) => {
                self.commit(tenant, account, proposal, place, permit, begun)
                    .await
            }
            Err(queued) => {
                let (worker, tenant, account) = (self.clone(), tenant.clone(), account.clone());
                let committed = Box::pin(detached(async move {
                    let placed = worker.wait_for_place(&tenant, &account, proposal, queued, begun);
                    let (proposal, place) = during(Phase::Queue, placed).await?;
                    worker
                        .commit(&tenant, &account, proposal, place, permit, begun)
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

    /// Waits for the tenant's backlog and the window, at most until the request timeout after `begun`.
    async fn wait_for_place(
        &self,
        tenant: &Tenant,
        account: &Arc<Account>,
        mut proposal: Proposal,
        mut queued: Wait,
        begun: Instant,
    ) -> Result<(Proposal, Place), ProposeError> {
        let deadline = begun + request_timeout(&self.node.config);
        loop {
            let place = async {
                match queued {
                    Wait::Backlog => self.node.until_applied(tenant).await.map(|()| None),
                    Wait::Window(place) => {
                        place.await.map(Some).map_err(|_| ProposeError::TimedOut)
                    }
                }
            };
            let place = tokio::time::timeout_at(deadline.into(), place).await;
            let place = place.map_err(|_| ProposeError::TimedOut)??;
            // Earlier commands may have filled a range that was empty when this one was estimated.
            let placed_units = proposal.cost.units();
            drop(proposal.kept);
            proposal = Proposal::new(&self.node, tenant, account, proposal.command)?;
            if proposal.cost.units() > placed_units {
                tenant.check_apply_limits(
                    proposal.command.request(),
                    self.node.settings().max_deleted_keys,
                )?;
            }
            let still_fits = proposal.cost.units() / 2 <= placed_units
                && proposal.is_admitted(&self.node, tenant);
            if let Some(place) = place.filter(|_| still_fits) {
                return Ok((proposal, place));
            }
            match proposal.try_enter(&self.node, tenant, account) {
                Ok(place) => return Ok((proposal, place)),
                Err(again) => queued = again,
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
            kept,
        }: Proposal,
        place: Place,
        permit: P,
        begun: Instant,
    ) -> Result<(Answer, P), ProposeError> {
        account.spend(cost.units());
        let (caller, request) = (command.caller(), command.request());
        let expected = self.submit(tenant, caller, request, Some(place), begun)?;
        enter_log(&self.node.raft.activity, self.idle_phase());
        let (completion, (permit, _)) = expected.with((permit, kept)).await;
        leave_log(&self.node.raft.activity);
        if let Some(Ok(Done::Applied(Dispatched::Applied(applied)))) = &completion
            && let excess @ 1.. = cost.excess_units(applied.cost)
        {
            account.spend(excess);
            self.node
                .admission
                .log_window
                .charge(account.flow(), excess);
        }
        Ok((applied(completion)?, permit))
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

    /// Commits a command of the server itself.
    pub async fn propose_internal(
        &self,
        tenant: &Tenant,
        command: &Command,
    ) -> Result<Answer, ProposeError> {
        let expected = self.submit(tenant, &Caller::Server, command, None, Instant::now())?;
        let result = applied(expected.await);
        self.node.raft.count_failed(&result);
        result
    }

    /// Like [`Worker::propose_internal`], for a task that serves all tenants and must wait for none.
    /// A command that is queued counts as a success.
    pub async fn dispatch_internal(
        &self,
        tenant: &Tenant,
        command: &Command,
    ) -> Result<(), ProposeError> {
        if tenant.lag.is_full() {
            return Err(ProposeError::Failure(Failure::Overloaded));
        }
        let expected = self.submit(tenant, &Caller::Server, command, None, Instant::now())?;
        let result = applied(expected.or_queued().await).map(drop);
        self.node.raft.count_failed(&result);
        match result {
            Err(ProposeError::Queued) => Ok(()),
            result => result,
        }
    }

    /// Adds a command to the batch. It has waited since `begun`.
    fn submit(
        &self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        place: Option<Place>,
        begun: Instant,
    ) -> Result<Expected, ProposeError> {
        self.node.state.tenants.check_readable(command)?;
        if !command.is_of_platform() {
            tenant.quarantine.check()?;
        }
        // These add no rows, and are the way out of a full store.
        let frees_space = matches!(
            command,
            Command::Compact { .. }
                | Command::Tenant(TenantChange::Delete { .. } | TenantChange::Purge { .. })
        );
        if !frees_space && self.node.store.takes_no_more() {
            return Err(ProposeError::StoreFull);
        }
        let expected = {
            let mut gathered = self.gathered.lock();
            if gathered.bytes > GATHERED_BYTES_MAX {
                return Err(ProposeError::Failure(Failure::Overloaded));
            }
            let most = command_bytes_max(&self.node, tenant, caller, command);
            let encode = |data: &mut Vec<u8>| command.encode(tenant.id, caller, data);
            let mut expected = None;
            let ticket = || {
                let (ticket, waiting) = self.mailbox.register(begun);
                if let Some(place) = place {
                    waiting.hold(place);
                }
                expected = Some(waiting);
                ticket
            };
            gathered.add(most, encode, ticket);
            expected.ok_or(ProposeError::TooLarge)?
        };
        self.flush.notify_one();
        Ok(expected)
    }

    /// Waits until a read of this tenant, or of the platform's state, is linearizable.
    pub async fn linearizable(&self, tenant: &Tenant) -> Result<(), ProposeError> {
        self.read_index().await?;
        self.node.until_applied(tenant).await
    }

    /// A single member needs no wait. One ReadIndex round serves all waiting reads.
    async fn read_index(&self) -> Result<(), ProposeError> {
        if self.node.raft.status.leads_alone() {
            return Ok(());
        }
        let begun = Instant::now();
        let (ticket, expected) = self.mailbox.register(begun);
        self.gathered_reads.lock().push(ticket);
        self.flush.notify_one();
        enter_log(&self.node.raft.activity, Phase::Quorum);
        let result = readable(expected.await);
        leave_log(&self.node.raft.activity);
        self.node
            .raft
            .metrics
            .read_index(begun.elapsed(), result.is_ok());
        result
    }

    /// Submits batched commands to the raft group. A batch contains the commands of one iteration
    /// of the runtime's event loop. Never returns.
    pub async fn flush_commands(self: Arc<Self>) {
        loop {
            self.flush.notified().await;
            self.flush_reads();
            if self.gathered.lock().is_empty() {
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
            let gathered = self.gathered.lock().bytes;
            let (raft, store) = (&self.node.raft, &self.node.store);
            let workers = raft.mailboxes.workers();
            if let Some(pause) =
                write_pause(&raft.status, &store.condition, workers, gathered as u64)
            {
                have_waited = true;
                let until = Instant::now() + pause;
                while Instant::now() < until {
                    tokio::time::sleep(PAUSE_STEP.min(pause)).await;
                    self.flush_reads();
                }
            }
            let mut submissions = self.gathered.lock().take();
            // After the process was suspended, it may receive a request and its cancellation at
            // once.
            let are_late = have_waited || self.mailbox.take_given_up();
            for submission in submissions.iter_mut().filter(|_| are_late) {
                submission.is_late = true;
            }
            let tickets: Vec<_> = submissions.iter().flat_map(|s| s.tickets.clone()).collect();
            if let Err(failure) = self.node.raft.group.submit_all(submissions) {
                self.complete(tickets, failure);
            }
        }
    }

    fn flush_reads(&self) {
        let reads = std::mem::take(&mut *self.gathered_reads.lock());
        if !reads.is_empty()
            && let Err(failure) = self.node.raft.group.read(&reads)
        {
            self.complete(reads, failure);
        }
    }

    fn complete(&self, tickets: Vec<Ticket>, failure: Failure) {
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
        self.until_applied(tenant).await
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

    /// Waits for the tenant's present backlog, at most for the request timeout.
    pub async fn until_applied(&self, tenant: &Tenant) -> Result<(), ProposeError> {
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

/// Maximum size of a command. The server's own and imports do not depend on the tenant's limit.
fn command_bytes_max(node: &Node, tenant: &Tenant, caller: &Caller, command: &Command) -> usize {
    match command {
        _ if *caller == Caller::Server => node.config.max_request_bytes,
        Command::Import(_) => node.config.max_request_bytes + IMPORT_OVERHEAD_BYTES,
        _ => node.request_bytes_max(tenant),
    }
}
