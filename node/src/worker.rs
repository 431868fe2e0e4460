//! A worker's commands, which are batched before they are submitted to the raft group.

use crate::detached::detached;
use crate::log_window::{Load, MODEST_UNITS, Place};
use crate::mailbox::{Expected, Mailbox};
use crate::propose::{ProposeError, applied, readable};
use crate::queues::{Queues, Turn};
use crate::{Node, long_commands, request_timeout};
use holdfast_accounts::{Account, DelayCause, Resource, units};
use holdfast_audit::Writer;
use holdfast_auth::{Authorized, Caller};
use holdfast_connections::scheduler::{Scheduler, count_caused};
use holdfast_consensus::{Failure, Submission, Ticket};
use holdfast_tenant::{Answer, Command, Refusal, Tenant, TenantError, TenantLimit};
use holdfast_traces::{Phase, during, enter, enter_log, leave_log};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Limit in bytes for the commands that wait in a worker while the store lags. Clients that reset
/// their streams at once do not wait, so only this limits their commands.
const GATHERED_BYTES_MAX: usize = 64 << 20;

/// Commands of more units take longer in the log than on their worker, which measures its time.
const LONG_COMMAND_UNITS: u64 = 100;
/// Microseconds that each member spends for a unit of a write: in log, store and compactions.
const WRITE_FACTOR: u64 = 3;
/// Further units for each key of a command after the first. In a transaction of 128 puts, a new key with
/// a lease took each member about 25 µs, where its units stand for 10.
const FURTHER_KEY_UNITS: u64 = 4;
/// The CPU time of two members for a message and its response.
const ROUND_TRIP_TIME: Duration = Duration::from_micros(100);
/// How long [`Worker::linearizable_lazily`] waits for the round of another call.
const LAZY_READ_DELAY: Duration = Duration::from_millis(20);
/// A queued command is throttled again if the permitted rate has fallen below this part.
const STRICTER_FACTOR: f64 = 0.6;
/// A command counts as this many microseconds for each unit of its account's backlog.
const BACKLOG_FACTOR: u64 = 10;
/// The CPU time of a worker after which [`Worker::release_places`] no longer waits for it. It must
/// exceed the time that a slow worker needs for a full window.
const PLACE_KEPT_MAX: Duration = Duration::from_millis(40);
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
    /// When the last round of [`Worker::linearizable_lazily`] began that has succeeded.
    caught_up_to: Mutex<Option<Instant>>,
    flush: Notify,
    used_places: Mutex<Vec<Place>>,
    place_used: Notify,
    /// The queues in which the commands of throttled accounts wait, by account.
    throttled: Queues,
    large_requests: Queues,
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
        kept: u64,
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
        if before > 0 && !self.last.has_room(0, kept) {
            let next = Submission {
                data: self.last.data.split_off(before),
                ..Submission::default()
            };
            self.full.push(std::mem::replace(&mut self.last, next));
        }
        self.last.tickets.push(ticket());
        self.last.extra_bytes += kept;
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
            mailbox: node.mailboxes.of(worker).clone(),
            audit: node.auditor.writer(),
            node,
            gathered: Mutex::default(),
            gathered_reads: Mutex::default(),
            caught_up_to: Mutex::default(),
            flush: Notify::new(),
            used_places: Mutex::default(),
            place_used: Notify::new(),
            throttled: Queues::default(),
            large_requests: Queues::default(),
        }
    }

    /// Waits until no other large request of the account is decoded off this worker. The handler
    /// keeps the result until it has the decoded request, so that these do not pile up in memory.
    pub async fn large_request_turn(&self, account: &Account) -> impl Send + use<> {
        during(Phase::Queue, self.large_requests.turn(account)).await
    }

    /// Commits a client's command through the log, when it is its account's turn. `held` is a
    /// resource that the response needs; it is kept until the command is applied, even if the
    /// handler is cancelled.
    pub async fn propose<H: Send + 'static>(
        self: &Arc<Self>,
        tenant: &Arc<Tenant>,
        account: &Arc<Account>,
        command: Authorized<Command>,
        held: H,
    ) -> Result<(Answer, H), ProposeError> {
        let begun = Instant::now();
        let load = match account.ledger().is_contended() {
            true => Load::Shared,
            false => self.node.log_window.load(begun),
        };
        if load == Load::Lone {
            return self
                .commit(tenant, account, &command, held, begun, load)
                .await;
        }

        // A handler runs only in its account's turns. The window must not depend on them.
        let (worker, tenant, account) = (self.clone(), tenant.clone(), account.clone());
        enter(Phase::Queue, begun);
        let committed = detached(async move {
            let backlog = worker.node.log_window.backlog(account.flow());
            if backlog > MODEST_UNITS {
                account.count_backlog(Duration::from_micros(
                    backlog.saturating_mul(BACKLOG_FACTOR),
                ));
            }
            worker
                .commit(&tenant, &account, &command, held, begun, load)
                .await
        });
        committed
            .await
            .unwrap_or(Err(ProposeError::Failure(Failure::Stopped)))
    }

    async fn commit<H: Send + 'static>(
        &self,
        tenant: &Tenant,
        account: &Arc<Account>,
        command: &Authorized<Command>,
        held: H,
        begun: Instant,
        load: Load,
    ) -> Result<(Answer, H), ProposeError> {
        let is_shared = load == Load::Shared;
        let (caller, command) = (command.caller(), command.request());
        if !tenant.is_writable() {
            return Err(Refusal::from(TenantError::Suspended).into());
        }
        tenant
            .check_importing(caller, command)
            .map_err(Refusal::from)?;
        let is_spaced = is_shared && self.node.settings().max_deleted_keys.is_some();
        // A put that keeps its value is short, but writes the whole value again.
        let mut charge = None;
        let mut measure = || {
            let kept = self.node.tenants.kept_bytes(tenant, command);
            if kept > 0 {
                let charge = charge.get_or_insert_with(|| account.empty(Resource::KeptValues));
                charge.resize(kept)?;
            }
            let keys = tenant.cost_for(caller, command);
            if is_spaced {
                long_commands::check_entry(account, keys)?;
            }
            let cost = units::of_write(command.payload_bytes() + kept, keys);
            Ok::<_, ProposeError>((kept, keys, cost))
        };
        let (mut kept, mut keys, mut cost) = measure()?;
        let is_busy = account.is_busy();
        let throttled_cpus = || is_busy.then(|| account.ledger().throttled_cpus()).flatten();
        let is_large = command.excess_bytes() > 0;
        let has_debt = || is_large && account.debt_wait(DelayCause::LargeValues).is_some();
        let mut is_observed = cost <= LONG_COMMAND_UNITS && !is_busy;
        let mut now = begun;
        let place = loop {
            // It is kept until the command is counted, so that the next one waits for that.
            let mut turn = None;
            if throttled_cpus().is_some() || has_debt() || account.share_wait().is_some() {
                let next = self.throttled_turn(account, is_large);
                turn = Some(Box::pin(self.wait_for(next, begun)).await?);
                (kept, keys, cost) = measure()?;
                now = Instant::now();
            }
            let of_keys = keys.saturating_sub(1).saturating_mul(FURTHER_KEY_UNITS);
            self.count_write(account, cost, of_keys.saturating_add(units::REQUEST));
            let passed_cpus = throttled_cpus().unwrap_or(f64::INFINITY);
            drop(turn);

            let window = &self.node.log_window;
            if load == Load::Lone {
                break window.enter_from_handler(account.flow(), cost, is_busy, now);
            }
            let turn = match window.try_enter(account.flow(), cost, is_busy, now) {
                Ok(place) => break place,
                Err(turn) => turn,
            };
            let mut place = Box::pin(self.wait_for(async { turn.await.ok() }, begun)).await?;
            // The account's earlier commands may have made this one more expensive.
            let before = cost;
            (kept, keys, cost) = measure()?;
            // Otherwise all that an account has queued would escape a stricter throttling.
            let is_stricter = |cpus| cpus < passed_cpus * STRICTER_FACTOR;
            if throttled_cpus().is_some_and(is_stricter) || has_debt() {
                now = Instant::now();
                continue;
            }
            self.count_write(account, cost.saturating_sub(before), 0);
            place.grow(cost);
            is_observed = false;
            break place;
        };
        account.spend(cost);
        let expected = self.submit(tenant, caller, command, kept, begun)?;
        enter_log(&self.node.activity, self.idle_phase());
        let (completion, (held, place, _)) = expected.with((held, place, charge)).await;
        leave_log(&self.node.activity);
        let result = applied(completion);
        self.node.count_failed(&result);
        let answer = result?;
        place.applied();
        if is_shared && is_busy {
            self.used_places.lock().push(place);
            self.place_used.notify_one();
        }
        // A handler may have waited behind its own account's backlog.
        is_observed = is_observed && !(load == Load::Lone && account.is_busy());
        // Otherwise a tenant's own late writes would throttle it beside one that only reads.
        if is_observed && !account.shares_cpu_limit() {
            self.node.observe_write(begun);
        }
        Ok((answer, held))
    }

    /// What a submitted command waits for while this member neither syncs nor applies.
    fn idle_phase(&self) -> Phase {
        if self.node.is_store_behind() {
            Phase::Store
        } else if self.node.status.leads_alone() {
            Phase::Queue
        } else {
            Phase::Quorum
        }
    }

    /// Counts what a command of `units` costs all members, if that can matter. `call_units` are
    /// added, but do not make it long.
    fn count_write(&self, account: &Account, units: u64, call_units: u64) {
        let is_long = units > LONG_COMMAND_UNITS;
        if is_long || account.ledger().is_contended() {
            let members = self.node.tenants.members().len() as u64;
            let units = units.saturating_add(call_units);
            let micros = units.saturating_mul(WRITE_FACTOR * members);
            account.wrote(Duration::from_micros(micros), is_long);
        }
    }

    /// Waits until a throttled account may send its next command.
    async fn throttled_turn(&self, account: &Account, is_large: bool) -> Option<Turn> {
        loop {
            let turn = self.throttled.turn(account).await;
            while let Some(delay) = account.delay() {
                account.count_throttled();
                tokio::time::sleep(delay).await;
            }
            if !is_large || account.debt_wait(DelayCause::LargeValues).is_none() {
                return Some(turn);
            }
            // The account's small commands pass this one.
            drop(turn);
            long_commands::wait_for_large_values(account).await;
        }
    }

    /// Waits for a command's turn, at most until the request timeout after `begun`.
    async fn wait_for<T>(
        &self,
        turn: impl Future<Output = Option<T>>,
        begun: Instant,
    ) -> Result<T, ProposeError> {
        let left = request_timeout(&self.node.config).saturating_sub(begun.elapsed());
        let turn = tokio::time::timeout(left, turn);
        let turn = during(Phase::Queue, turn).await;
        let turn = turn.ok().flatten().ok_or(ProposeError::TimedOut);
        self.node.count_failed(&turn);
        turn
    }

    /// Releases the places of busy accounts when this worker has caught up. So the window also
    /// fills if the workers are the bottleneck. With backlogs in two places, shares would not
    /// follow the weights. Never returns.
    pub async fn release_places(self: Arc<Self>, scheduler: Arc<Scheduler>) {
        loop {
            self.place_used.notified().await;
            scheduler.catch_up(PLACE_KEPT_MAX).await;
            let places = std::mem::take(&mut *self.used_places.lock());
            drop(places);
        }
    }

    /// Commits a command of the server itself: lease expiry, checkpoints, alarms and
    /// auto-compaction.
    pub async fn propose_internal(
        &self,
        tenant: &Tenant,
        command: &Command,
    ) -> Result<Answer, ProposeError> {
        let expected = self.submit(tenant, &Caller::Server, command, 0, Instant::now())?;
        let result = applied(expected.await);
        self.node.count_failed(&result);
        result
    }

    /// Adds a command to the batch. It keeps values of `kept_bytes`, and has waited since `begun`.
    fn submit(
        &self,
        tenant: &Tenant,
        caller: &Caller,
        command: &Command,
        kept_bytes: u64,
        begun: Instant,
    ) -> Result<Expected, ProposeError> {
        self.node.tenants.check_readable(command)?;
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
                expected = Some(waiting);
                ticket
            };
            gathered.add(most, kept_bytes, encode, ticket);
            expected.ok_or(ProposeError::TooLarge)?
        };
        self.flush.notify_one();
        Ok(expected)
    }

    /// Waits until a read of the applied state is linearizable. A single member needs no wait. One
    /// ReadIndex round serves all waiting reads.
    pub async fn linearizable(&self) -> Result<(), ProposeError> {
        if self.node.status.leads_alone() {
            return Ok(());
        }
        let begun = Instant::now();
        let (ticket, expected) = self.mailbox.register(begun);
        if self.gather_read(ticket) == 1 {
            self.count_round_trip();
        }
        self.flush.notify_one();
        enter_log(&self.node.activity, Phase::Quorum);
        let result = readable(expected.await);
        leave_log(&self.node.activity);
        self.node
            .metrics
            .read_index(begun.elapsed(), result.is_ok());
        result
    }

    /// Like [`Worker::linearizable`], but takes longer, so that more calls share a round.
    pub async fn linearizable_lazily(&self) -> Result<(), ProposeError> {
        let called = Instant::now();
        during(Phase::Queue, tokio::time::sleep(LAZY_READ_DELAY)).await;
        if self.caught_up_to.lock().is_some_and(|begun| begun > called) {
            return Ok(());
        }
        let begun = Instant::now();
        self.linearizable().await?;
        let mut caught_up_to = self.caught_up_to.lock();
        *caught_up_to = Some(begun).max(*caught_up_to);
        Ok(())
    }

    /// Returns how many reads now share one round trip.
    fn gather_read(&self, ticket: Ticket) -> usize {
        let mut reads = self.gathered_reads.lock();
        reads.push(ticket);
        reads.len()
    }

    /// Charges the current task's account for a round trip between the leader and all followers.
    pub fn count_round_trip(&self) {
        if self.node.accounts.ledger.is_contended() {
            let followers = self.node.tenants.members().len().saturating_sub(1);
            count_caused(ROUND_TRIP_TIME * followers as u32);
        }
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
            while self.node.is_store_behind() {
                have_waited = true;
                // Writes wait here, limited by the size of the clients' requests. Reads continue.
                tokio::time::sleep(Duration::from_millis(1)).await;
                self.flush_reads();
            }
            self.node.measure_disks();
            let gathered = self.gathered.lock().bytes;
            if let Some(pause) = self.node.write_pause(gathered as u64) {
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
            // The store may lag again by now, but only a full one rejects commands.
            let submitted = if self.node.store_takes_no_more() {
                Err(Failure::DiskFull)
            } else {
                self.node.group.submit_all(submissions)
            };
            if let Err(failure) = submitted {
                self.complete(tickets, failure);
            }
            if self.node.accounts.ledger.is_contended() {
                // This thread may have synced the log. Each throttled command wakes the next one, which
                // would keep it syncing for milliseconds before it serves any connection again.
                tokio::task::yield_now().await;
            }
        }
    }

    fn flush_reads(&self) {
        let reads = std::mem::take(&mut *self.gathered_reads.lock());
        if !reads.is_empty()
            && let Err(failure) = self.node.group.read(&reads)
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
        self.node.mailboxes.complete(&mut done);
    }
}

/// Maximum size of a command. The server's own do not depend on the tenant's limit.
fn command_bytes_max(node: &Node, tenant: &Tenant, caller: &Caller, command: &Command) -> usize {
    match command {
        _ if *caller == Caller::Server => node.config.max_request_bytes,
        Command::Import(_) => node.request_bytes_max(tenant) + IMPORT_OVERHEAD_BYTES,
        _ => node.request_bytes_max(tenant),
    }
}

impl Node {
    /// Maximum size of a request of this tenant's clients, in bytes.
    pub fn request_bytes_max(&self, tenant: &Tenant) -> usize {
        let limit = tenant.limit(TenantLimit::RequestBytes);
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        limit
            .unwrap_or(usize::MAX)
            .min(self.config.max_request_bytes)
    }
}
