//! Shares the time of one worker thread between accounts.
//!
//! Tokio runs tasks in the order in which they become ready, so a client with 10,000 requests gets
//! 10,000 times the time of a client with one. Here, the tasks of a connection have a queue of
//! their own. Connections take turns by their accounts, which are charged the time that was really
//! used: for TLS, HTTP/2, decoding, short reads and encoding alike.
//!
//! A *round* is one poll of the scheduler by Tokio. A *turn* is the part of a round in which the
//! tasks of one connection run: until none of them is ready, or the round is over.

use async_task::{Runnable, Task};
use holdfast_runtime::shares::{Account, FairQueue, Flow};
use holdfast_runtime::threads::thread_time;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// How long tasks run before the worker polls its sockets and submits its batch of commands. A
/// request on a saturated worker waits for a few rounds. Shorter rounds make smaller, less
/// efficient batches.
const ROUND_DURATION: Duration = Duration::from_micros(500);

thread_local! {
    static CURRENT_POLL: Cell<u64> = const { Cell::new(0) };
    /// `None` outside of a connection's turn.
    static TURN_END: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// A number that changes whenever a task is polled.
pub(crate) fn current_poll() -> u64 {
    CURRENT_POLL.get()
}

/// Whether the current task should yield, because it has used up its connection's turn.
pub(crate) fn is_turn_over() -> bool {
    TURN_END.get().is_some_and(|end| Instant::now() >= end)
}

/// Runs the tasks of one worker's connections.
#[derive(Default)]
pub struct Scheduler {
    ready: Mutex<ReadyConnections>,
}

#[derive(Default)]
struct ReadyConnections {
    connections: FairQueue<ConnectionTasks>,
    /// Set while the scheduler waits.
    waker: Option<Waker>,
}

/// The tasks of one connection.
#[derive(Clone)]
pub struct ConnectionTasks(Arc<Mutex<TaskQueue>>);

struct TaskQueue {
    scheduler: Arc<Scheduler>,
    account: Arc<Account>,
    ready: VecDeque<Runnable>,
    /// Whether the connection waits for its turn, or has it.
    is_scheduled: bool,
}

impl Scheduler {
    /// The tasks of a new connection.
    pub fn tasks(self: &Arc<Self>, account: Arc<Account>) -> ConnectionTasks {
        ConnectionTasks(Arc::new(Mutex::new(TaskQueue {
            scheduler: self.clone(),
            account,
            ready: VecDeque::new(),
            is_scheduled: false,
        })))
    }

    /// Runs as one task of the worker's runtime, and never returns.
    pub async fn run(self: Arc<Self>) {
        let rounds = async {
            loop {
                std::future::poll_fn(|context| self.run_round(context.waker())).await;
                tokio::task::yield_now().await;
            }
        };
        // Tokio's cooperative budget is meant for one task, but this task runs many, which yield by
        // themselves.
        tokio::task::coop::unconstrained(rounds).await
    }

    /// Runs tasks until the round is over, or none is ready.
    fn run_round(&self, waker: &Waker) -> Poll<()> {
        let (mut now, cpu_time_at_start) = (Instant::now(), thread_time());
        let end = now + ROUND_DURATION;
        while now < end {
            let Some((flow, tasks)) = self.next_connection(waker) else {
                return Poll::Pending;
            };
            let started_at = std::mem::replace(&mut now, tasks.run_until(end));
            let mut time = now - started_at;
            if time > ROUND_DURATION {
                // The kernel may have run other threads, for which the account is not charged.
                time = time.min(thread_time().saturating_sub(cpu_time_at_start));
            }
            self.end_turn(&tasks, flow, time);
        }
        Poll::Ready(())
    }

    /// The connection whose turn it is. Without one, `waker` is woken when there is new work.
    fn next_connection(&self, waker: &Waker) -> Option<(Flow, ConnectionTasks)> {
        let mut ready = self.ready.lock();
        let next = ready.connections.pop();
        if next.is_none() {
            ready.waker = Some(waker.clone());
        }
        next
    }

    /// Charges the turn's time to `flow`, the account for which the connection was queued; a login
    /// may have changed its account since. Queues the connection again if it has ready tasks.
    fn end_turn(&self, tasks: &ConnectionTasks, flow: Flow, time: Duration) {
        let mut queue = tasks.0.lock();
        let mut ready = self.ready.lock();
        ready.connections.charge(flow, time.as_nanos() as u64);
        queue.is_scheduled = !queue.ready.is_empty();
        if queue.is_scheduled {
            ready.connections.push(queue.account.flow(), tasks.clone());
        }
    }

    /// Drops the tasks that are ready, after the runtime has ended. That wakes and ends the others.
    pub fn clear(&self) {
        let next = || self.ready.lock().connections.pop();
        while let Some((_, tasks)) = next() {
            while let Some(task) = tasks.next_task() {
                drop(task);
            }
        }
    }
}

impl ConnectionTasks {
    /// Charges another account from the next turn on.
    pub fn move_to(&self, account: &Arc<Account>) {
        self.0.lock().account = account.clone();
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

    /// Runs ready tasks until `end`, but at least one. Returns the time at which the last one
    /// yielded.
    fn run_until(&self, end: Instant) -> Instant {
        TURN_END.set(Some(end));
        let mut now = None;
        while now.is_none_or(|now| now < end)
            && let Some(task) = self.next_task()
        {
            CURRENT_POLL.set(CURRENT_POLL.get() + 1);
            task.run();
            now = Some(Instant::now());
        }
        TURN_END.set(None);
        now.unwrap_or_else(Instant::now)
    }

    fn next_task(&self) -> Option<Runnable> {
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
        let waker = ready.waker.take();
        drop(ready);
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_runtime::shares::{AccountClass, Ledger, TenantAccount};

    #[tokio::test]
    async fn a_stream_of_short_and_slow_messages_yields_after_each_turn() {
        use futures::StreamExt;
        use http_body::Body;
        let tenant = TenantAccount::new(Ledger::new(|_| 1, Duration::default));
        let alice = Account::new(tenant, AccountClass::User, "alice".into());
        let scheduler = Arc::new(Scheduler::default());
        tokio::spawn(scheduler.clone().run());
        let polls = Arc::new(Mutex::new(Vec::new()));
        let seen = polls.clone();
        let messages = futures::stream::iter(0..10_u32).map(move |number| {
            let end = thread_time() + ROUND_DURATION;
            while thread_time() < end {}
            seen.lock().push(current_poll());
            Ok(number)
        });
        let mut body = Box::pin(crate::response_body::message_stream(messages));
        let tasks = scheduler.tasks(alice);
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
}
