//! Applies long commands outside the thread that drives Raft, so that they delay only their own
//! tenant.
//!
//! A long command goes to its tenant's *backlog*, a queue. So do all later commands of that tenant
//! until the backlog is empty, which keeps their order. A few threads serve the backlogs
//! round-robin.
//!
//! The applied index passes a queued command, so the log may be cut before the command is executed.
//! Therefore the command is also stored as a state record, which is removed atomically with the
//! command's changes. Checkpoints and snapshots then contain each command exactly once.

use super::executor::{Applied, ApplyError, Executor, unless_quarantined};
use super::panic_context::PanicContext;
use super::queued::QueuedCommand;
use crate::group_state::Tenants;
use crate::group_state::verification::TenantScan;
use crate::tenant_state::Tenant;
use crate::tenant_state::lag::CommandPosition;
use futures::channel::oneshot;
use holdfast_storage::TenantId;
use holdfast_storage::lease::Millis;
use holdfast_storage::planted::{Defect, is_planted};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};

/// When all backlogs together have this many bytes, further entries wait in the log. From half of
/// this limit, tenants with a backlog admit no new commands. So only a member that is slower than
/// its peers reaches the limit.
const BACKLOGS_BYTES_MAX: usize = 128 << 20;

/// After this time, a tenant's next command waits for the other tenants.
const TIME_SLICE: Millis = Millis(50);

/// A *preload* is the load of an index for which no request waits. It begins only while fewer
/// threads than this are busy.
const PRELOAD_THREADS: usize = 2;

/// An item of a backlog: work that must run in the order of the tenant's commands.
pub(super) enum Work {
    Command(QueuedCommand, Option<Responder>),
    /// The first load of the index. It stays loaded if all indexes take at most this many bytes.
    Load(u64),
    /// Begin to count the time of leases, if [`Backlogs::leadership`] still has this value.
    Lead {
        leadership: u64,
        extend: Millis,
    },
    /// Capture the tenant's state at this position, for a verification of its data.
    Verify(oneshot::Sender<TenantScan>),
}

/// Sends the result of a queued command to its client. A command that was restored from the store
/// has none.
pub(super) struct Responder {
    pub(super) sender: oneshot::Sender<Applied>,
    pub(super) keeps_response: bool,
}

impl Work {
    fn command(&self) -> Option<&QueuedCommand> {
        match self {
            Work::Command(command, _) => Some(command),
            _ => None,
        }
    }
}

struct Backlog {
    tenant: Arc<Tenant>,
    /// The waiting items, each with the time at which it was queued. The running item is not
    /// included.
    queue: VecDeque<(Millis, Work)>,
    /// When the running work was queued.
    queued_at: Millis,
    /// The numbers of items that were ever added and finished.
    added: u64,
    finished: u64,
    /// The value of `added` after the last change of users or roles.
    auth_added: u64,
    /// The callers of [`Backlogs::when_applied`], each with the value of `finished` that it waits
    /// for, ascending.
    waiters: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Whether it is in [`Scheduler::preloads`].
    is_preload: bool,
    /// How much of [`TIME_SLICE`] the tenant has used since it last went to the end of the queue.
    slice_used: Millis,
}

/// The scheduler's state. Each backlog is in `ready`, in `preloads`, or running on a thread.
#[derive(Default)]
struct Scheduler {
    backlogs: BTreeMap<TenantId, Backlog>,
    ready: VecDeque<TenantId>,
    preloads: VecDeque<TenantId>,
    running: usize,
    is_stopped: bool,
}

impl Scheduler {
    /// Moves a tenant from `preloads` to `ready`, because a request now waits for its index.
    fn prioritize(&mut self, id: TenantId) {
        if let Some(backlog) = self.backlogs.get_mut(&id)
            && std::mem::take(&mut backlog.is_preload)
        {
            self.preloads.retain(|other| *other != id);
            self.ready.push_back(id);
        }
    }

    fn may_preload(&self) -> bool {
        self.running < PRELOAD_THREADS && !self.preloads.is_empty()
    }

    fn take(&mut self, may_run: impl Fn(TenantId) -> bool) -> Option<(Arc<Tenant>, Work)> {
        let first =
            |ids: &mut VecDeque<TenantId>| ids.remove(ids.iter().position(|id| may_run(*id))?);
        let id = match first(&mut self.ready) {
            None if self.may_preload() => first(&mut self.preloads),
            ready => ready,
        };
        let backlog = self.backlogs.get_mut(&id?)?;
        let (queued_at, work) = backlog.queue.pop_front()?;
        backlog.queued_at = queued_at;
        backlog.is_preload = false;
        self.running += 1;
        Some((backlog.tenant.clone(), work))
    }
}

/// The work that a [`crate::Machine`] has left to other threads (`docs/internals/apply.md`).
pub struct Backlogs {
    tenants: Arc<Tenants>,
    /// Must never be unlocked fairly: that would hand the lock to a woken thread of low priority,
    /// and Raft's thread would wait for that thread.
    state: std::sync::Mutex<Scheduler>,
    changed: Condvar,
    /// Locked for reading while work runs, or a repair replays a command.
    pub(super) running: RwLock<()>,
    bytes: AtomicUsize,
    /// See [`Backlogs::needs_snapshot`].
    pub(super) is_blocked: AtomicBool,
    /// Counts each gain and loss of the leadership, so it is odd on the leader.
    pub(super) leadership: AtomicU64,
    /// See [`crate::Machine::defer_rows_after`].
    pub(super) applied_rows_max: Mutex<Option<u64>>,
}

impl Backlogs {
    pub(super) fn new(tenants: Arc<Tenants>) -> Backlogs {
        Backlogs {
            tenants,
            state: Default::default(),
            changed: Condvar::new(),
            running: RwLock::default(),
            bytes: AtomicUsize::new(0),
            is_blocked: AtomicBool::new(false),
            leadership: AtomicU64::new(0),
            applied_rows_max: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Scheduler> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The memory of all queued commands, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether the next entry needs the state of a tenant in quarantine. This member then cannot
    /// reach the position of another member's copy, and only a whole snapshot repairs it.
    pub fn needs_snapshot(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    /// The number of tenants with a backlog.
    pub fn tenant_count(&self) -> usize {
        self.lock().backlogs.len()
    }

    /// The tenants with a backlog, including removed ones.
    pub fn tenant_ids(&self) -> Vec<TenantId> {
        self.lock().backlogs.keys().copied().collect()
    }

    /// The log index of the first command that is not applied.
    pub fn oldest_index(&self) -> Option<u64> {
        let state = self.lock();
        state
            .backlogs
            .values()
            .filter_map(|backlog| backlog.tenant.lag.oldest_index())
            .min()
    }

    /// Whether a client's command may enter the log now. Short ones may join a small backlog, so
    /// that a user's series of long ones does not starve the tenant's other users.
    pub fn admits(&self, tenant: &Tenant, may_be_long: bool) -> bool {
        !tenant.lag.has_backlog()
            || !(may_be_long || tenant.lag.is_full() || self.bytes() > BACKLOGS_BYTES_MAX / 2)
    }

    /// Resolves when the tenant's present backlog is applied; `None` if it has none. The receiver
    /// is canceled if a snapshot is installed, in which those commands are applied, too. A
    /// quarantine ends a backlog without applying it, so the caller must check for one.
    pub fn when_applied(&self, tenant: &Tenant) -> Option<oneshot::Receiver<()>> {
        if !tenant.lag.has_backlog() || is_planted(Defect::ReadBeforeBacklog) {
            return None;
        }
        let mut state = self.lock();
        let backlog = state.backlogs.get_mut(&tenant.id)?;
        let waiters = &mut backlog.waiters;
        // Before the queue grows, drop the waiters whose requests have ended.
        if waiters.len() == waiters.capacity() {
            waiters.retain(|(_, waiter)| !waiter.is_canceled());
            waiters.reserve(waiters.len());
        }
        let (sender, receiver) = oneshot::channel();
        waiters.push_back((backlog.added, sender));
        if backlog.is_preload {
            state.prioritize(tenant.id);
            self.changed.notify_one();
        }
        Some(receiver)
    }

    /// Blocks until [`Backlogs::run_next`] may find work. Returns `false` after [`Backlogs::stop`].
    pub fn wait_for_work(&self) -> bool {
        let mut state = self.lock();
        while !state.is_stopped && state.ready.is_empty() && !state.may_preload() {
            state = self
                .changed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        !state.is_stopped
    }

    /// Ends all waiting for work. The next start finds the remaining commands in the store.
    pub fn stop(&self) {
        self.lock().is_stopped = true;
        self.changed.notify_all();
    }

    /// Does the next piece of work of a tenant that `may_run`, and returns that tenant. `observe`
    /// sees the result of a command before its client does.
    ///
    /// # Errors
    /// [`ApplyError`]; the process must stop.
    pub fn run_next(
        &self,
        may_run: impl Fn(TenantId) -> bool,
        now: impl Fn() -> Millis,
        observe: impl FnOnce(CommandPosition, &Applied),
    ) -> Result<Option<Arc<Tenant>>, ApplyError> {
        let _running = self.running.read();
        let Some((tenant, work)) = self.lock().take(may_run) else {
            return Ok(None);
        };
        let (started_at, bytes) = (now(), work.command().map_or(0, QueuedCommand::memory_bytes));
        let (mut response, _context) = (None, PanicContext::enter(&tenant));
        match work {
            Work::Command(command, _) if tenant.quarantine.is_active() => {
                command.wait_for_repair(&tenant)
            }
            Work::Command(command, responder) => {
                let mut executor = Executor::new(self.tenants.clone());
                executor.applied_rows_max = *self.applied_rows_max.lock();
                // A command that was restored from the store has no client. Its response is
                // omitted, unless this machine never defers rows.
                let by_default = executor.applied_rows_max.is_none();
                executor.keeps_responses = responder
                    .as_ref()
                    .map_or(by_default, |responder| responder.keeps_response);
                match executor.apply_queued(&tenant, &command, started_at)? {
                    Some(applied) => {
                        observe(command.position, &applied);
                        response = responder.map(|responder| (responder.sender, applied));
                    }
                    None => command.wait_for_repair(&tenant),
                }
            }
            Work::Load(bytes_max) => {
                unless_quarantined(&tenant, tenant.preload_index(bytes_max))?;
            }
            Work::Lead { leadership, extend } => self.lead(&tenant, leadership, started_at, extend),
            Work::Verify(scan) => {
                drop(scan.send(TenantScan::of(&tenant, self.tenants.store.view().into())))
            }
        }
        self.finish(&tenant, bytes, started_at, now());
        if let Some((sender, applied)) = response {
            // The client may be gone.
            let _ = sender.send(applied);
        }
        Ok(Some(tenant))
    }

    /// Does all work on the calling thread.
    ///
    /// # Errors
    /// See [`Backlogs::run_next`].
    pub fn run_all(&self, now: Millis) -> Result<(), ApplyError> {
        while self.run_next(|_| true, || now, |_, _| {})?.is_some() {}
        Ok(())
    }

    /// Starts the countdown of a tenant's leases, unless the leadership has changed meanwhile.
    pub(super) fn lead(&self, tenant: &Tenant, leadership: u64, now: Millis, extend: Millis) {
        // Compare under the lock of the leases. A demotion increments `leadership` first and takes
        // this lock afterwards, so it cannot be missed.
        let mut leases = tenant.leases.lock();
        if self.leadership.load(Ordering::SeqCst) == leadership {
            leases.promote(now, extend);
        }
        drop(leases);
        tenant.expire_leases_of_deleted_owners();
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= BACKLOGS_BYTES_MAX
    }

    pub(super) fn has_auth_change(&self, id: TenantId) -> bool {
        let state = self.lock();
        state
            .backlogs
            .get(&id)
            .is_some_and(|backlog| backlog.auth_added > backlog.finished)
    }

    pub(super) fn push(&self, tenant: &Arc<Tenant>, work: Work, now: Millis) {
        match work {
            Work::Command(command, _) if tenant.quarantine.is_active() => {
                command.wait_for_repair(tenant)
            }
            work => self.push_locked(&mut self.lock(), tenant, work, now),
        }
    }

    /// Ends a tenant's quarantine and queues its waiting commands in one step, so that no read
    /// overtakes these commands and no thread skips one.
    pub(super) fn resume(&self, tenant: &Arc<Tenant>, commands: Vec<QueuedCommand>, now: Millis) {
        let state = &mut *self.lock();
        for command in commands {
            self.push_locked(state, tenant, Work::Command(command, None), now);
        }
        tenant.quarantine.end();
        self.is_blocked.store(false, Ordering::Relaxed);
    }

    fn push_locked(&self, state: &mut Scheduler, tenant: &Arc<Tenant>, work: Work, now: Millis) {
        let backlog = state.backlogs.entry(tenant.id).or_insert_with(|| {
            tenant.leases.lock().begin_backlog(now);
            tenant.lag.has_backlog.store(true, Ordering::Release);
            let is_preload = matches!(work, Work::Load(_));
            match is_preload {
                true => state.preloads.push_back(tenant.id),
                false => state.ready.push_back(tenant.id),
            }
            self.changed.notify_one();
            Backlog {
                tenant: tenant.clone(),
                queue: VecDeque::new(),
                queued_at: now,
                added: 0,
                finished: 0,
                auth_added: 0,
                waiters: VecDeque::new(),
                is_preload,
                slice_used: Millis(0),
            }
        });
        backlog.added += 1;
        if let Some(command) = work.command() {
            self.bytes
                .fetch_add(command.memory_bytes(), Ordering::Relaxed);
            tenant
                .lag
                .bytes
                .fetch_add(command.memory_bytes(), Ordering::Relaxed);
            if tenant.lag.oldest_index().is_none() {
                tenant
                    .lag
                    .oldest_index
                    .store(command.position.index, Ordering::Release);
            }
            if command.changes_platform_users() {
                backlog.auth_added = backlog.added;
            }
        }
        backlog.queue.push_back((now, work));
    }

    /// Accounts for a finished item, schedules the tenant's next one, and wakes the requests that
    /// waited for it.
    fn finish(&self, tenant: &Tenant, bytes: usize, started_at: Millis, now: Millis) {
        let state = &mut *self.lock();
        state.running -= 1;
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        tenant.lag.bytes.fetch_sub(bytes, Ordering::Relaxed);
        let Some(backlog) = state.backlogs.get_mut(&tenant.id) else {
            return;
        };
        let next = backlog.queue.iter().find_map(|(_, work)| work.command());
        let oldest = next.map_or(0, |command| command.position.index);
        tenant.lag.oldest_index.store(oldest, Ordering::Release);
        backlog.finished += 1;
        let (waited, is_last) = (now.since(backlog.queued_at), backlog.queue.is_empty());
        tenant.leases.lock().advance_backlog(now, waited, is_last);
        backlog.slice_used = backlog.slice_used.plus(now.since(started_at));
        if is_last {
            tenant.lag.has_backlog.store(false, Ordering::Release);
        } else if backlog.slice_used < TIME_SLICE {
            state.ready.push_front(tenant.id);
        } else {
            backlog.slice_used = Millis(0);
            state.ready.push_back(tenant.id);
        }
        while let Some((_, waiter)) = backlog
            .waiters
            .pop_front_if(|(at, _)| *at <= backlog.finished)
        {
            // Its request may have timed out.
            let _ = waiter.send(());
        }
        if is_last {
            state.backlogs.remove(&tenant.id);
        }
        if state.may_preload() {
            self.changed.notify_one();
        }
    }

    /// Waits for running work. No other begins until the result is dropped.
    pub(super) fn suspend(&self) -> RwLockWriteGuard<'_, ()> {
        self.running.write()
    }

    /// Drops all work while it is suspended, because a later state has replaced the tenants'.
    pub(super) fn clear(&self) {
        let mut state = self.lock();
        state.ready.clear();
        state.preloads.clear();
        self.bytes.store(0, Ordering::Relaxed);
        for Backlog { tenant, .. } in std::mem::take(&mut state.backlogs).into_values() {
            tenant.lag.bytes.store(0, Ordering::Relaxed);
            tenant.lag.oldest_index.store(0, Ordering::Release);
            tenant.lag.has_backlog.store(false, Ordering::Release);
        }
    }
}
