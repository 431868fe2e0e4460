//! Shares the time of one worker thread between accounts.
//!
//! Tokio runs tasks in the order in which they become ready, so a client with 10,000 requests gets
//! 10,000 times the time of a client with one. Here, the tasks of a connection have a queue of
//! their own. Connections take turns by their accounts, which are charged the time that was really
//! used: for TLS, HTTP/2, decoding, short reads and encoding alike.

use crate::listen::{HandshakePacer, pacer};
use async_task::{Runnable, Task};
use holdfast_accounts::{Account, Class, FairQueue, Flow, Ledger, Pauses, TenantAccount};
use holdfast_threads::thread_time;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How long tasks run before the worker looks for new requests and submits the commands so far.
const ROUND: Duration = Duration::from_micros(150);
/// The same while one account uses the worker: larger batches are cheaper.
const LONE_ROUND: Duration = Duration::from_millis(1);
/// Tasks that then run without a look at the clock, which would cost a percent.
const LONE_POLLS_UNTIMED: u64 = 8;
/// How long a worker counts as shared after it has served two accounts.
const SHARED_FOR: Duration = Duration::from_secs(1);
/// Handshakes make a worker busy this many times as fast: the connections' first requests follow.
const HANDSHAKE_FACTOR: u32 = 2;
/// Beyond their limit, they make an address busy this many times as fast. Only such addresses rest.
const ADDRESS_FACTOR: u32 = 16;
/// An older handshake causes no more rests, so that those of one address do not time out together.
const HANDSHAKE_RESTS_FOR: Duration = Duration::from_millis(500);
/// A connection with more tasks left after its turn has a backlog.
const MODEST_TASKS: usize = 4;
/// Each of them then counts as this much work.
const BACKLOG_TIME: Duration = Duration::from_micros(500);

thread_local! {
    static CURRENT_POLL: Cell<(u64, bool)> = const { Cell::new((0, false)) };
    /// The end of the current turn, if several accounts use the worker.
    static SHARED_TURN_END: Cell<Option<Instant>> = const { Cell::new(None) };
    static CAUSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Counts CPU time that the current task causes on other threads or members. It makes the task's
/// account busy and rest like time on this worker. Outside of a connection's task, nobody pays.
pub fn count_caused(time: Duration) {
    CAUSED.set(CAUSED.get().saturating_add(time));
}

/// A number that changes whenever a task is polled, and whether several accounts use the worker.
pub(crate) fn current_poll() -> (u64, bool) {
    CURRENT_POLL.get()
}

/// Whether the current task should yield, because it has used up a turn on a shared worker.
pub(crate) fn is_turn_over() -> bool {
    SHARED_TURN_END
        .get()
        .is_some_and(|end| Instant::now() >= end)
}

/// Runs the tasks of one worker's connections.
#[derive(Default)]
pub struct Scheduler {
    ready: Mutex<Ready>,
    idle: Notify,
    pacer: Arc<HandshakePacer>,
}

#[derive(Default)]
struct Ready {
    connections: FairQueue<Tasks>,
    /// The flows that are suspended in `connections`, by the end of their rest and their account.
    resting: BTreeMap<(Instant, u64), Flow>,
    /// Set while the scheduler waits.
    waker: Option<Waker>,
}

/// What a scheduler keeps from round to round.
struct Rounds {
    ledger: Arc<Ledger>,
    /// Counts the time of all handshakes together: one client may have many addresses.
    handshakes: Arc<Account>,
    last_account: Option<u64>,
    shared_until: Instant,
    pauses: Pauses,
}

/// The tasks of one connection.
#[derive(Clone)]
pub struct Tasks(Arc<Mutex<Queue>>);

struct Queue {
    scheduler: Arc<Scheduler>,
    account: Arc<Account>,
    is_established: bool,
    accepted_at: Instant,
    /// The CPU time of its handshake, until it is counted for the account that the client proves.
    handshake_time: Duration,
    ready: VecDeque<Runnable>,
    /// Whether the connection waits for its turn, or has it.
    is_scheduled: bool,
}

impl Scheduler {
    /// The tasks of a new connection.
    pub fn tasks(self: &Arc<Self>, account: Arc<Account>) -> Tasks {
        Tasks(Arc::new(Mutex::new(Queue {
            scheduler: self.clone(),
            is_established: false,
            accepted_at: Instant::now(),
            handshake_time: Duration::ZERO,
            account,
            ready: VecDeque::new(),
            is_scheduled: false,
        })))
    }

    /// Runs as one task of the worker's runtime, and never returns.
    pub async fn run(self: Arc<Self>, ledger: Arc<Ledger>) {
        tokio::spawn(self.pacer.clone().run(ledger.clone()));
        let nobody = TenantAccount::new(ledger.clone());
        let mut state = Rounds {
            handshakes: Account::new(nobody, Class::Address, "handshakes".into()),
            ledger,
            last_account: None,
            shared_until: Instant::now(),
            pauses: Pauses::default(),
        };
        let rounds = async {
            let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
            loop {
                std::future::poll_fn(|context| {
                    let round = self.round(&mut state, context.waker());
                    if round.is_pending()
                        && let Some(end) = self.first_rest_end()
                    {
                        timer.as_mut().reset(end.into());
                        return timer.as_mut().poll(context);
                    }
                    round
                })
                .await;
                tokio::task::yield_now().await;
            }
        };
        // Tokio's budget is for one task. Ours yield by themselves.
        tokio::task::coop::unconstrained(rounds).await
    }

    /// Waits until no connection waits for a turn, or until this thread has used `cpu_max`.
    pub async fn catch_up(&self, cpu_max: Duration) {
        let end = thread_time() + cpu_max;
        loop {
            let idle = self.idle.notified();
            let left = end.saturating_sub(thread_time());
            if left.is_zero()
                || self.ready.lock().connections.is_empty()
                || tokio::time::timeout(left, idle).await.is_ok()
            {
                return;
            }
        }
    }

    /// Runs tasks until the round is over, or none is ready.
    fn round(&self, state: &mut Rounds, waker: &Waker) -> Poll<()> {
        let is_contended = state.ledger.is_contended();
        let begun = Instant::now();
        let cpu_begun = (is_contended || begun < state.shared_until).then(thread_time);
        let mut now = begun;
        loop {
            let Some((flow, tasks)) = self.next(now, waker) else {
                return Poll::Pending;
            };
            let is_established = tasks.0.lock().is_established;
            let with_account = |is_true: &dyn Fn(&Account) -> bool| match is_established {
                true => is_true(&tasks.0.lock().account),
                false => is_true(&state.handshakes),
            };
            if is_established
                && state
                    .last_account
                    .replace(flow.user)
                    .is_some_and(|last| last != flow.user)
            {
                state.shared_until = now + SHARED_FOR;
            }
            let is_shared = is_contended || now < state.shared_until;
            let end = begun + if is_shared { ROUND } else { LONE_ROUND };
            if is_contended && with_account(&|account| state.pauses.is_due(account)) {
                // A pause counts as a turn, so that the modest accounts come next.
                self.end_turn(&tasks, flow, ROUND);
                // Other work of this round must be submitted first. Tokio's timers are too coarse
                // for such a short sleep.
                match now == begun {
                    true => state.pauses.pause(&state.ledger, std::thread::sleep),
                    false => state.pauses.skipped(&state.ledger, now - begun),
                }
                return Poll::Ready(());
            }
            CAUSED.take();
            let turn = std::mem::replace(&mut now, tasks.run_until(end, is_shared));
            let time = match cpu_begun {
                // The kernel may have run other threads meanwhile, for which nobody is to blame.
                Some(cpu_begun) if now - turn > 2 * ROUND => {
                    (thread_time() - cpu_begun).min(now - turn)
                }
                _ => now - turn,
            };
            let handshakes = (!is_established).then_some(&*state.handshakes);
            let caused = CAUSED.get() * u32::from(is_contended);
            let rest = tasks.0.lock().count(time + caused, handshakes);
            self.end_turn(&tasks, flow, time);
            if let Some((flow, rest)) = rest {
                self.ready.lock().rest(flow, now + rest);
            }
            if now + caused >= end {
                let is_limited =
                    |account: &Account| account.is_busy() || account.shares_cpu_limit();
                if is_contended && with_account(&is_limited) {
                    std::thread::yield_now();
                    // Another thread may also have taken the CPU during the turn.
                    let stall = turn.elapsed().saturating_sub(time);
                    state.ledger.observe_stall(stall);
                    match is_established {
                        true => tasks.0.lock().account.yielded(stall),
                        false => state.handshakes.yielded(stall),
                    }
                } else if is_contended && with_account(&Account::tenant_delays_others) {
                    std::thread::yield_now();
                }
                return Poll::Ready(());
            }
        }
    }

    fn first_rest_end(&self) -> Option<Instant> {
        self.ready.lock().resting.keys().next().map(|(end, _)| *end)
    }

    /// The connection whose turn it is. Without one, `waker` is woken when there is new work.
    fn next(&self, now: Instant, waker: &Waker) -> Option<(Flow, Tasks)> {
        let mut ready = self.ready.lock();
        ready.end_rests(|end| end <= now);
        let next = ready.connections.pop();
        if next.is_none() {
            ready.waker = Some(waker.clone());
            drop(ready);
            self.idle.notify_waiters();
        }
        next
    }

    /// Charges `flow`, for which the connection got its turn. It may have another account by now.
    fn end_turn(&self, tasks: &Tasks, flow: Flow, time: Duration) {
        let mut queue = tasks.0.lock();
        let mut ready = self.ready.lock();
        ready.connections.charge(flow, time.as_nanos() as u64);
        if queue.ready.len() > MODEST_TASKS {
            queue
                .account
                .count_backlog(BACKLOG_TIME * queue.ready.len() as u32);
        }
        queue.is_scheduled = !queue.ready.is_empty();
        if queue.is_scheduled {
            ready.connections.push(queue.account.flow(), tasks.clone());
        }
    }

    /// Drops the tasks that are ready, after the runtime has ended. That wakes and ends the others.
    pub fn clear(&self) {
        self.ready.lock().end_rests(|_| true);
        let next = || self.ready.lock().connections.pop();
        while let Some((_, tasks)) = next() {
            while let Some(task) = tasks.next() {
                drop(task);
            }
        }
    }
}

impl Ready {
    fn rest(&mut self, flow: Flow, end: Instant) {
        self.connections.suspend(flow);
        self.resting.insert((end, flow.user), flow);
    }

    fn end_rests(&mut self, is_over: impl Fn(Instant) -> bool) {
        while let Some(first) = self.resting.first_entry()
            && is_over(first.key().0)
        {
            self.connections.resume(first.remove());
        }
    }
}

impl Queue {
    /// Counts the CPU time of a turn, and returns who has to rest for how long. `handshakes` is given
    /// if the turn began in one.
    fn count(&mut self, time: Duration, handshakes: Option<&Account>) -> Option<(Flow, Duration)> {
        let Some(handshakes) = handshakes else {
            let time = time + std::mem::take(&mut self.handshake_time);
            self.account.worked(time);
            let rest = self.account.rest_after(time);
            let rest = rest.max(self.account.rest_for_tenant(time))?;
            return Some((self.account.flow(), rest));
        };
        self.handshake_time += time;
        handshakes.worked(time * HANDSHAKE_FACTOR);
        self.scheduler.pacer.count(time);
        let rest = handshakes.rest_after(time * pacer::PARTS)?;
        self.scheduler.pacer.begin();
        // Rests remain for handshakes that the pacer had to let pass.
        if self.is_established || self.accepted_at.elapsed() > HANDSHAKE_RESTS_FOR {
            return None;
        }
        self.account.worked(time * ADDRESS_FACTOR);
        self.account.is_busy().then(|| (self.account.flow(), rest))
    }
}

impl Tasks {
    /// Spaces the handshakes on this connection's worker.
    pub fn pacer(&self) -> Arc<HandshakePacer> {
        self.0.lock().scheduler.pacer.clone()
    }

    /// Charges another account from the next turn on.
    pub fn move_to(&self, account: &Arc<Account>) {
        let mut queue = self.0.lock();
        (queue.account, queue.is_established) = (account.clone(), true);
    }

    /// Starts a task, which is cancelled when the result is dropped.
    pub fn spawn<F>(&self, future: F) -> Task<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let tasks = self.clone();
        let (runnable, task) = async_task::spawn(future, move |task| tasks.schedule(task));
        self.schedule(runnable);
        task
    }

    /// Runs at least one task, and returns the time after the last.
    fn run_until(&self, end: Instant, is_shared: bool) -> Instant {
        SHARED_TURN_END.set(is_shared.then_some(end));
        while let Some(task) = self.next() {
            let poll = CURRENT_POLL.get().0 + 1;
            CURRENT_POLL.set((poll, is_shared));
            task.run();
            if (is_shared || poll.is_multiple_of(LONE_POLLS_UNTIMED)) && Instant::now() >= end {
                break;
            }
        }
        SHARED_TURN_END.set(None);
        Instant::now()
    }

    fn next(&self) -> Option<Runnable> {
        self.0.lock().ready.pop_front()
    }

    fn schedule(&self, task: Runnable) {
        let mut queue = self.0.lock();
        queue.ready.push_back(task);
        if std::mem::replace(&mut queue.is_scheduled, true) {
            return;
        }
        let mut ready = queue.scheduler.ready.lock();
        ready.connections.push(queue.account.flow(), self.clone());
        let has_work = !ready.connections.is_empty();
        let waker = ready.waker.take_if(|_| has_work);
        drop(ready);
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, future: F) {
        self.spawn(future).detach();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_connections_of_a_throttled_account_rest_and_others_do_not() {
        let ledger = Ledger::new(|_| 1, Duration::default);
        let second = Duration::from_secs(1);
        ledger.set_latency_target(second, 1);
        ledger.observe_stall(second);
        ledger.observe_latency(Duration::ZERO);
        let tenant = TenantAccount::new(ledger.clone());
        let [alice, bob] =
            ["alice", "bob"].map(|name| Account::new(tenant.clone(), Class::User, name.into()));
        let scheduler = Arc::new(Scheduler::default());
        tokio::spawn(scheduler.clone().run(ledger));
        alice.yielded(second);
        // The ledger's clock stands still, so later rests are no shorter.
        let rest = alice.rest_after(second).unwrap();
        alice.yielded(second);
        let [first, next, other] = [&alice, &alice, &bob].map(|account| {
            let tasks = scheduler.tasks(account.clone());
            tasks.move_to(account);
            tasks.spawn(async { Instant::now() })
        });
        let next = tokio::time::timeout(30 * second, next).await.unwrap();
        assert!(next >= first.await + rest && other.await < next);
    }

    #[tokio::test]
    async fn time_on_other_threads_counts_for_the_account_that_caused_it() {
        let ledger = Ledger::new(|_| 1, Duration::default);
        let tenant = TenantAccount::new(ledger.clone());
        let [alice, bob, busy] = ["alice", "bob", "busy"]
            .map(|name| Account::new(tenant.clone(), Class::User, name.into()));
        let second = Duration::from_secs(1);
        busy.worked(second);
        assert!(bob.precedence().is_some());
        let scheduler = Arc::new(Scheduler::default());
        tokio::spawn(scheduler.clone().run(ledger));
        for (account, time) in [(&alice, second), (&bob, Duration::ZERO)] {
            let tasks = scheduler.tasks(account.clone());
            tasks.move_to(account);
            tasks.spawn(async move { count_caused(time) }).await;
        }
        assert!(alice.is_busy() && !bob.is_busy());
    }

    #[tokio::test]
    async fn a_stream_of_short_and_slow_messages_yields_on_a_shared_worker() {
        use futures::StreamExt;
        use http_body::Body;
        let ledger = Ledger::new(|_| 1, || Duration::from_secs(1));
        let tenant = TenantAccount::new(ledger.clone());
        let [alice, bob] =
            ["alice", "bob"].map(|name| Account::new(tenant.clone(), Class::User, name.into()));
        bob.worked(Duration::from_secs(1));
        drop(alice.precedence().unwrap());
        let scheduler = Arc::new(Scheduler::default());
        tokio::spawn(scheduler.clone().run(ledger));
        let polls = Arc::new(Mutex::new(Vec::new()));
        let seen = polls.clone();
        let messages = futures::stream::iter(0..10_u32).map(move |number| {
            let end = thread_time() + ROUND;
            while thread_time() < end {}
            seen.lock().push(current_poll().0);
            Ok(number)
        });
        let mut body = Box::pin(crate::answer_body::message_stream(messages));
        let tasks = scheduler.tasks(alice.clone());
        tasks.move_to(&alice);
        let send = async move {
            while std::future::poll_fn(|context| body.as_mut().poll_frame(context))
                .await
                .is_some()
            {}
        };
        tasks.spawn(send).await;
        polls.lock().dedup();
        assert_eq!(polls.lock().len(), 10);
    }

    #[tokio::test]
    async fn handshakes_from_many_addresses_are_busy_together() {
        // This clock stands still, so nobody rests.
        let ledger = Ledger::new(|_| 1, Duration::default);
        let tenant = TenantAccount::new(ledger.clone());
        let account = |class| Account::new(tenant.clone(), class, "somebody".into());
        let scheduler = Arc::new(Scheduler::default());
        tokio::spawn(scheduler.clone().run(ledger));
        let modest = account(Class::User);
        assert!(modest.precedence().is_none());
        for _ in 0..200 {
            let handshake = async {
                let end = thread_time() + Duration::from_micros(200);
                while thread_time() < end {}
            };
            scheduler
                .tasks(account(Class::Address))
                .spawn(handshake)
                .await;
        }
        assert!(modest.precedence().is_some());
    }
}
