//! A raft group shared between threads, with batched submission and completion, and group commit
//! without timers.
//!
//! Commands are submitted to a queue. The group's thread drains it into as few entries as possible.
//! If little is waiting and no thread drives the core, the submitting thread drives it itself,
//! which saves a thread switch. Only the log's own thread waits for the syncs of entries.

mod log_thread;

use crate::core::{Core, Io};
use crate::failure::{CoreError, Failure};
use crate::machine::{Completed, Done, MemberChange, Members, Outgoing, Progress, StateMachine};
use crate::message::MessageFault;
use crate::queue::{Queue, Task};
use crate::status::Status;
use crate::submission::{Submission, Ticket, pack};
use bytes::Bytes;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::SparePool;
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Receives the outcomes of commands and reads, in batches.
pub trait Completions<O>: Send + Sync + 'static {
    /// Takes all of `done`, leaving it empty.
    fn complete(&self, done: &mut Vec<(Ticket, Result<Done<O>, Failure>)>);

    /// Whether a client still waits for a command.
    fn is_awaited(&self, ticket: Ticket) -> bool {
        let _ = ticket;
        true
    }
}

/// Sends messages to other members: each at most once, and in order or not at all.
pub trait Peers<V>: Send + Sync + 'static {
    /// Takes all of `outgoing`, leaving it empty. Must not block: what does not fit is dropped.
    fn send(&self, outgoing: &mut Vec<Outgoing<V>>);
}

/// A group's limits.
#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    /// Time between raft's ticks.
    pub tick: Duration,
    /// Bytes of commands that may wait; more are refused.
    pub queue_bytes: usize,
    /// Maximum commands for which a submitting thread drives the core itself.
    pub inline_commands: usize,
}

/// Maximum bytes of other members' messages that wait for the core. More are dropped, as on a
/// network.
const INCOMING_BYTES_MAX: usize = 128 << 20;

/// The core is advanced after this many messages of other members, because their pending work takes
/// up to a megabyte of memory per message.
const TASKS_PER_ADVANCE: usize = 128;
/// A leader that is the only voter holds no elections, so its thread wakes only once per this many
/// ticks.
const SOLE_VOTER_TICKS_PER_WAKEUP: u32 = 10;

/// A raft group that several threads submit to and one drives.
pub struct Group<M: StateMachine, D: Disk> {
    core: Mutex<Core<M, D>>,
    queue: Mutex<Queue>,
    /// Wakes the group's thread when the queue has work.
    arrived: Condvar,
    status: Arc<Status>,
    completions: Arc<dyn Completions<M::Outcome>>,
    peers: Arc<dyn Peers<M::View>>,
    options: GroupOptions,
    /// Held from the beginning to the end of each write of the log, and taken before `core`.
    log_writer: Mutex<()>,
    /// Wakes the log's thread for [`Queue::has_write`].
    write_wanted: Condvar,
    pending: AtomicUsize,
    /// Set once the core must not be driven any more: after an error, or at the end of a shutdown.
    failed: AtomicBool,
    /// The error that another thread has met, for [`Group::run`] to return.
    fault: Mutex<Option<CoreError>>,
    /// Limits the log lines about refused messages.
    refusal_lines: LogLimiter,
}

impl<M: StateMachine, D: Disk> Group<M, D> {
    /// Shares a core between threads.
    pub fn new(
        mut core: Core<M, D>,
        completions: Arc<dyn Completions<M::Outcome>>,
        peers: Arc<dyn Peers<M::View>>,
        options: GroupOptions,
    ) -> Group<M, D> {
        let waiting = completions.clone();
        core.set_is_awaited(move |ticket| waiting.is_awaited(ticket));
        Group {
            status: core.status().clone(),
            core: Mutex::new(core),
            queue: Mutex::default(),
            arrived: Condvar::new(),
            completions,
            peers,
            options,
            log_writer: Mutex::default(),
            write_wanted: Condvar::new(),
            pending: AtomicUsize::new(0),
            failed: AtomicBool::new(false),
            fault: Mutex::new(None),
            refusal_lines: LogLimiter::per_second(1),
        }
    }

    /// The member's status.
    pub fn status(&self) -> &Arc<Status> {
        &self.status
    }

    /// Commands that were submitted and have no outcome yet.
    pub fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    /// Submits commands. Their outcomes come through [`Completions`].
    ///
    /// # Errors
    /// [`Failure`] if nothing was accepted.
    pub fn submit(&self, submission: Submission) -> Result<(), Failure> {
        self.submit_all([submission])
    }

    /// Submits the commands of several entries at once, which one sync makes durable.
    ///
    /// # Errors
    /// See [`Group::submit`].
    pub fn submit_all<S>(&self, submissions: S) -> Result<(), Failure>
    where
        S: AsRef<[Submission]> + IntoIterator<Item = Submission>,
    {
        if self.status.disk_full() {
            return Err(Failure::DiskFull);
        }
        let commands = {
            let mut queue = self.queue.lock();
            if queue.stopped || self.failed.load(Ordering::Relaxed) {
                return Err(Failure::Stopped);
            }
            let all = submissions.as_ref();
            let bytes: usize = all.iter().map(|s| s.data.len()).sum();
            let commands: usize = all.iter().map(|s| s.tickets.len()).sum();
            if queue.bytes > 0 && queue.bytes + bytes > self.options.queue_bytes {
                return Err(Failure::Overloaded);
            }
            self.pending.fetch_add(commands, Ordering::Relaxed);
            queue.bytes += bytes;
            queue.commands += commands;
            queue.since.get_or_insert_with(Instant::now);
            queue.waiting.extend(submissions);
            queue.commands
        };
        self.drive_or_wake(commands <= self.options.inline_commands);
        Ok(())
    }

    /// Drives the core on the calling thread if little waits and no other thread does. Otherwise
    /// wakes the group's thread.
    fn drive_or_wake(&self, is_small: bool) {
        if is_small && let Some(mut core) = self.core.try_lock() {
            // One round only: the group's thread handles later commands of other threads, so that
            // this thread can return to its own work.
            let result = self.drive(&mut core);
            if let Err(error) = result {
                self.fail(&mut core, error);
            }
            drop(core);
            if self.queue.lock().is_empty() {
                return;
            }
        }
        self.arrived.notify_one();
    }

    /// Requests a read of the applied state; see [`Core::read`].
    ///
    /// # Errors
    /// [`Failure::Stopped`], or [`Failure::DiskFull`] while the member takes no part and cannot
    /// finish a round.
    pub fn read(&self, tickets: &[Ticket]) -> Result<(), Failure> {
        if self.status.is_paused() {
            return Err(Failure::DiskFull);
        }
        {
            let mut queue = self.queue.lock();
            if queue.stopped || self.failed.load(Ordering::Relaxed) {
                return Err(Failure::Stopped);
            }
            self.pending.fetch_add(tickets.len(), Ordering::Relaxed);
            queue.reads.extend_from_slice(tickets);
        }
        self.drive_or_wake(true);
        Ok(())
    }

    /// Handles another member's messages, in order. For `are_late` see [`Core::receive_at`].
    pub fn deliver(&self, from: u64, messages: Vec<Bytes>, are_late: bool) {
        {
            let mut queue = self.queue.lock();
            for message in messages {
                if queue.task_bytes > 0 && queue.task_bytes + message.len() > INCOMING_BYTES_MAX {
                    break;
                }
                queue.task_bytes += message.len();
                queue.tasks.push(Task::Message(from, message, are_late));
            }
        }
        // The thread that carries messages has no other work.
        self.drive_or_wake(true);
    }

    /// Whether this member needs a snapshot; see [`Core::needs_snapshot`].
    ///
    /// # Errors
    /// See [`Core::needs_snapshot`].
    pub fn needs_snapshot(&self, from: u64, message: Bytes) -> Result<bool, MessageFault> {
        self.core.lock().needs_snapshot(from, message)
    }

    /// Accepts a completely received snapshot and installs it; see [`Core::receive_snapshot`].
    ///
    /// # Errors
    /// See [`Core::receive_snapshot`].
    pub fn deliver_snapshot(
        &self,
        from: u64,
        message: Bytes,
        incoming: M::Incoming,
    ) -> Result<bool, MessageFault> {
        let _writer = self.log_writer.lock();
        let mut core = self.core.lock();
        if self.failed.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let taken = core.receive_snapshot(from, message, incoming);
        if let Err(error) = self.drive(&mut core) {
            self.fail(&mut core, error);
        }
        taken
    }

    /// Asks the other members for a newer state; see [`Core::request_snapshot`].
    pub fn request_snapshot(&self) {
        self.core.lock().request_snapshot();
    }

    /// Reports the result of sending a snapshot; see [`Core::snapshot_sent`].
    pub fn snapshot_sent(&self, to: u64, installed: bool) {
        self.push_task(Task::SnapshotSent(to, installed));
    }

    /// The connection to a member was lost; see [`Core::report_unreachable`].
    pub fn report_unreachable(&self, member: u64) {
        self.push_task(Task::Unreachable(member));
    }

    /// A member's process has ended; see [`Core::report_process_ended`].
    pub fn report_process_ended(&self, member: u64) {
        self.push_task(Task::Gone(member));
    }

    /// Proposes a membership change, on the leader; see [`Core::propose_change`].
    ///
    /// # Errors
    /// [`Failure::Stopped`].
    pub fn propose_change(
        &self,
        change: MemberChange,
        before: Members,
        data: Vec<u8>,
        ticket: Ticket,
    ) -> Result<(), Failure> {
        self.push_awaited_task(Task::Change(change, before, data, ticket), 1)
    }

    /// Submits commands to this member's own log only, while it is the leader in `term`; see
    /// [`Core::propose_in_term`].
    ///
    /// # Errors
    /// [`Failure::Stopped`].
    pub fn submit_in_term(&self, term: u64, submission: Submission) -> Result<(), Failure> {
        let Submission { data, tickets, .. } = submission;
        let count = tickets.len();
        self.push_awaited_task(Task::InTerm(term, data, tickets), count)
    }

    /// Adds a task that a client waits for.
    fn push_awaited_task(&self, task: Task, tickets: usize) -> Result<(), Failure> {
        {
            let mut queue = self.queue.lock();
            if queue.stopped || self.failed.load(Ordering::Relaxed) {
                return Err(Failure::Stopped);
            }
            self.pending.fetch_add(tickets, Ordering::Relaxed);
            queue.tasks.push(task);
        }
        self.arrived.notify_one();
        Ok(())
    }

    fn push_task(&self, task: Task) {
        self.queue.lock().tasks.push(task);
        self.arrived.notify_one();
    }

    /// Transfers leadership; see [`Core::transfer_leader`].
    ///
    /// # Errors
    /// See [`Core::transfer_leader`]; [`Failure::Stopped`].
    pub fn transfer_leader(&self, to: u64) -> Result<(), Failure> {
        self.begin_transfer(|core| core.transfer_leader(to))
    }

    /// Transfers leadership if `to` has a majority without this member; see [`Core::hand_over`].
    ///
    /// # Errors
    /// See [`Core::hand_over`]; [`Failure::Stopped`].
    pub fn hand_over(&self, to: u64) -> Result<(), Failure> {
        self.begin_transfer(|core| core.hand_over(to))
    }

    fn begin_transfer(
        &self,
        begin: impl FnOnce(&mut Core<M, D>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut core = self.core.lock();
        if self.failed.load(Ordering::Relaxed) {
            return Err(Failure::Stopped);
        }
        let result = begin(&mut core);
        drop(core);
        self.arrived.notify_one();
        result
    }

    /// What this leader knows of the other members.
    pub fn progress(&self) -> Vec<Progress> {
        self.core.lock().progress()
    }

    /// The term of an entry. If the log was cut after it, the term of the cut, which is at least as
    /// high. `None` after the last entry.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.core.lock().term_at(index)
    }

    /// The index of the last entry of the log, committed or not.
    pub fn last_index(&self) -> u64 {
        self.core.lock().last_index()
    }

    /// Drives the group until it is stopped. Needs its own thread, and starts `hf-log`.
    ///
    /// # Errors
    /// The [`CoreError`] that stopped the member, on whichever thread it occurred, except for
    /// errors that [`Group::cut_log`] has returned.
    pub fn run(&self) -> Result<(), CoreError> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("hf-log".to_owned());
            thread
                .spawn_scoped(scope, || self.write_until_stopped())
                .map_err(CoreError::Thread)?;
            self.drive_until_stopped()
        })?;
        self.fault.lock().take().map_or(Ok(()), Err)
    }

    fn drive_until_stopped(&self) -> Result<(), CoreError> {
        let mut next_tick = Instant::now() + self.options.tick;
        loop {
            let wake_at = match self.status.leads_alone() {
                true => next_tick + self.options.tick * (SOLE_VOTER_TICKS_PER_WAKEUP - 1),
                false => next_tick,
            };
            let stopped = {
                let mut queue = self.queue.lock();
                while queue.is_empty() && !queue.stopped && !self.failed.load(Ordering::Relaxed) {
                    if self.arrived.wait_until(&mut queue, wake_at).timed_out() {
                        break;
                    }
                }
                queue.stopped && queue.is_empty()
            };
            // Sealing the log at shutdown needs the writer's lock, which must be taken before the
            // core's.
            let _writer = stopped.then(|| self.log_writer.lock());
            let mut core = self.core.lock();
            if self.failed.load(Ordering::Relaxed) {
                return Ok(());
            }
            let mut ticks = 0;
            let now = Instant::now();
            let mut done = Vec::new();
            core.report_tick_delay(now.saturating_duration_since(next_tick), self.options.tick);
            while next_tick <= now && ticks < 16 {
                core.tick(&mut done);
                next_tick += self.options.tick;
                ticks += 1;
            }
            if next_tick <= now {
                // The process was paused for long; missed ticks are not made up for.
                next_tick = now + self.options.tick;
            }
            self.deliver_completions(&mut done);
            // One round only, so that ticks continue and other threads get the core under constant
            // load.
            if let Err(error) = self.drive(&mut core) {
                self.fail_all(&mut core);
                return Err(error);
            }
            if stopped && core.must_sync() && core.has_write() {
                // Before the end, entries are synced, and committed ones are applied and answered.
                drop(core);
                self.write_next()?;
                continue;
            }
            if stopped && core.has_entries_to_apply() {
                continue;
            }
            if stopped {
                let sealed = core.seal_log();
                self.fail_all(&mut core);
                return Ok(sealed?);
            }
        }
    }

    /// Accepts no more commands; [`Group::run`] ends when the accepted ones are done.
    pub fn stop(&self) {
        self.queue.lock().stopped = true;
        self.arrived.notify_one();
    }

    /// Accesses the state machine between entries.
    pub fn with_machine<R>(&self, work: impl FnOnce(&mut M) -> R) -> R {
        work(self.core.lock().machine())
    }

    /// The state machine may now take an entry that it could not take before.
    pub fn retry_apply(&self) {
        if self.status.applied() < self.status.committed() {
            self.push_task(Task::Apply);
        }
    }

    /// The log's spare segments, for the thread that maintains them.
    pub fn spares(&self) -> Arc<SparePool<D>> {
        self.core.lock().spares()
    }

    fn fail(&self, core: &mut Core<M, D>, error: CoreError) {
        self.fail_all(core);
        *self.fault.lock() = Some(error);
        self.arrived.notify_one();
    }

    /// Accepts nothing more and fails all pending work, so that no client waits for a response that
    /// cannot come. From then on, no thread drives the core: raft panics if it cannot read its log.
    fn fail_all(&self, core: &mut Core<M, D>) {
        let mut done = Vec::new();
        core.fail_in_flight(Failure::Stopped, &mut done);
        let (waiting, reads, tasks) = {
            let mut queue = self.queue.lock();
            // Set under the queue's lock: a submitter sees it, or its command is among those taken
            // here.
            self.failed.store(true, Ordering::Relaxed);
            self.write_wanted.notify_one();
            queue.bytes = 0;
            queue.commands = 0;
            queue.task_bytes = 0;
            (
                std::mem::take(&mut queue.waiting),
                std::mem::take(&mut queue.reads),
                std::mem::take(&mut queue.tasks),
            )
        };
        let others = tasks.into_iter().flat_map(|task| match task {
            Task::Change(_, _, _, ticket) => vec![ticket],
            Task::InTerm(_, _, tickets) => tickets,
            _ => Vec::new(),
        });
        let tickets = waiting
            .into_iter()
            .flat_map(|waiting| waiting.tickets)
            .chain(reads)
            .chain(others);
        done.extend(tickets.map(|ticket| (ticket, Err(Failure::Stopped))));
        self.deliver_completions(&mut done);
    }

    /// Takes one batch from the queue ([`Queue::take_round`]), passes it to the core, and advances
    /// the core.
    fn drive(&self, core: &mut Core<M, D>) -> Result<(), CoreError> {
        if self.failed.load(Ordering::Relaxed) {
            // Other members' messages still arrive.
            self.fail_all(core);
            return Ok(());
        }
        let mut done = Vec::new();
        let round = self.queue.lock().take_round();
        let peers = &self.peers;
        let advance = |core: &mut Core<M, D>, done: &mut Completed<M>| {
            core.advance(&mut Io {
                done,
                send: &mut |outgoing: &mut Vec<Outgoing<M::View>>| peers.send(outgoing),
            })
        };
        for (count, task) in round.tasks.into_iter().enumerate() {
            self.run_task(core, task, &mut done);
            if count % TASKS_PER_ADVANCE == TASKS_PER_ADVANCE - 1
                && let Err(error) = advance(core, &mut done)
            {
                self.deliver_completions(&mut done);
                return Err(error);
            }
        }
        if !round.reads.is_empty() {
            core.read(round.reads);
        }
        for entry in pack(round.submissions) {
            if entry.is_late {
                core.propose_awaited(entry.data, entry.tickets, &mut done);
            } else {
                core.propose(entry.data, entry.tickets, &mut done);
            }
        }
        let result = advance(core, &mut done);
        if core.has_write() {
            self.queue.lock().has_write = true;
            self.write_wanted.notify_one();
        }
        if core.has_entries_to_apply() {
            self.push_task(Task::Apply);
        }
        // Also after a failure: what was applied before is durable.
        self.deliver_completions(&mut done);
        result
    }

    fn run_task(&self, core: &mut Core<M, D>, task: Task, done: &mut Completed<M>) {
        let (from, taken) = match task {
            Task::Message(from, message, is_late) => {
                (from, core.receive_at(from, message, is_late, done))
            }
            Task::SnapshotSent(to, installed) => return core.snapshot_sent(to, installed),
            Task::Unreachable(member) => return core.report_unreachable(member),
            Task::Apply => return,
            Task::Gone(member) => return core.report_process_ended(member),
            Task::Change(change, before, data, ticket) => {
                return core.propose_change(change, &before, &data, ticket, done);
            }
            Task::InTerm(term, data, tickets) => {
                return core.propose_in_term(term, data, tickets, done);
            }
        };
        if let Err(fault) = taken {
            self.complain(from, &fault);
        }
    }

    /// Logs a refused message, at most once per second. There may be many, and a counter has all
    /// of them.
    fn complain(&self, from: u64, fault: &MessageFault) {
        if self.refusal_lines.admit(Instant::now()).is_some() {
            tracing::warn!(member = format!("{from:x}"), %fault, "a message of another member was refused");
        }
    }

    fn deliver_completions(&self, done: &mut Completed<M>) {
        if !done.is_empty() {
            self.pending.fetch_sub(done.len(), Ordering::Relaxed);
            self.completions.complete(done);
        }
    }
}
