//! Delivers results of commands, and wake-ups of watch streams, from other threads to request
//! handlers.
//!
//! There is one mailbox per worker. Another thread delivers a whole batch and wakes the worker
//! once, not once per handler. A task of the worker then wakes the handlers on their own thread, so
//! that their responses are sent in few writes.

use crate::admission::log_window::Place;
use futures::channel::oneshot;
use holdfast_consensus::{Completions, Done, Failure, Ticket};
use holdfast_state::Applied;
use holdfast_state::Dispatched;
use parking_lot::Mutex;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

/// The result of a command or read, or why it failed.
pub type Completion = Result<Done<Dispatched>, Failure>;

enum State {
    Free,
    Waiting(Option<Waker>),
    /// The handler was cancelled; only its reserved memory waits for the result.
    GivenUp(Option<Waker>),
    Done(Completion),
}

struct Slot {
    turn: u32,
    since: Instant,
    state: State,
    /// The mailbox releases it with the result, because a client can delay its handler.
    place: Option<Place>,
}

#[derive(Default)]
struct Inner {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Tasks to wake on the worker's own thread.
    ready: Vec<Waker>,
    /// Places to release on the worker's own thread.
    released: Vec<Place>,
    wake_task: Option<Waker>,
    /// Whether a handler was cancelled whose command may not have been submitted yet.
    some_given_up: bool,
}

/// Slots for pending results, and the task that wakes their handlers.
pub struct Mailbox {
    id: u32,
    inner: Mutex<Inner>,
}

impl Mailbox {
    fn new(id: u32) -> Mailbox {
        Mailbox {
            id,
            inner: Mutex::default(),
        }
    }

    /// Opens a slot for a command's result. `now` may be imprecise.
    pub fn register(self: &Arc<Self>, now: Instant) -> (Ticket, Expected) {
        let mut inner = self.inner.lock();
        let slot = match inner.free.pop() {
            Some(slot) => {
                let entry = &mut inner.slots[slot as usize];
                entry.since = now;
                entry.state = State::Waiting(None);
                slot
            }
            None => {
                inner.slots.push(Slot {
                    turn: 0,
                    since: now,
                    state: State::Waiting(None),
                    place: None,
                });
                (inner.slots.len() - 1) as u32
            }
        };
        let ticket = Ticket {
            mailbox: self.id,
            slot,
            turn: inner.slots[slot as usize].turn,
        };
        drop(inner);
        let expected = Expected {
            mailbox: self.clone(),
            ticket,
            waits_for_backlog: true,
            queued: None,
        };
        (ticket, expected)
    }

    fn deliver(&self, items: impl Iterator<Item = (Ticket, Completion)>) {
        let mut inner = self.inner.lock();
        for (ticket, completion) in items {
            let Some(slot) = inner.slots.get_mut(ticket.slot as usize) else {
                continue;
            };
            // Another turn number means that the handler has dropped this slot: the client has
            // disconnected or the request timed out.
            if slot.turn == ticket.turn
                && let State::Waiting(waker) | State::GivenUp(waker) = &mut slot.state
            {
                let waker = waker.take();
                let mut place = slot.place.take();
                if let (Some(place), Ok(_)) = (&mut place, &completion) {
                    place.applied();
                }
                slot.state = State::Done(completion);
                inner.released.extend(place);
                inner.ready.extend(waker);
            }
        }
        let wake_task = inner.wake_task.take();
        drop(inner);
        if let Some(wake_task) = wake_task {
            wake_task.wake();
        }
    }

    /// Adds a task to be woken with the next [`Mailbox::ring`].
    pub fn ready(&self, waker: Waker) {
        self.inner.lock().ready.push(waker);
    }

    /// Wakes the worker if any of its tasks are ready.
    pub fn ring(&self) {
        let mut inner = self.inner.lock();
        if inner.ready.is_empty() {
            return;
        }
        let wake_task = inner.wake_task.take();
        drop(inner);
        if let Some(wake_task) = wake_task {
            wake_task.wake();
        }
    }

    /// Times out commands that wait longer than `limit`: their [`Expected`] resolves to `None`.
    fn expire(&self, limit: Duration) {
        let mut inner = self.inner.lock();
        let now = Instant::now();
        let mut late = Vec::new();
        for slot in &mut inner.slots {
            if let State::Waiting(waker) | State::GivenUp(waker) = &mut slot.state
                && now.saturating_duration_since(slot.since) > limit
            {
                slot.turn = slot.turn.wrapping_add(1);
                late.extend(waker.take());
                slot.place = None;
            }
        }
        drop(inner);
        for waker in late {
            waker.wake();
        }
    }

    /// Whether a handler was cancelled since the last call.
    pub fn take_given_up(&self) -> bool {
        std::mem::take(&mut self.inner.lock().some_given_up)
    }

    /// Fails all pending commands because of shutdown.
    pub fn stop(&self) {
        let mut inner = self.inner.lock();
        let mut waiting = Vec::new();
        for slot in &mut inner.slots {
            if let State::Waiting(waker) | State::GivenUp(waker) = &mut slot.state {
                waiting.extend(waker.take());
                slot.place = None;
                slot.state = State::Done(Err(Failure::Stopped));
            }
        }
        drop(inner);
        for waker in waiting {
            waker.wake();
        }
    }

    /// Wakes tasks as they become ready. Runs once per worker and never returns.
    pub async fn serve(self: Arc<Self>, limit: Duration) {
        let wake_task = WakeTask {
            mailbox: self.clone(),
        };
        let sweep = async {
            let mut interval = tokio::time::interval(Duration::from_millis(500));
            loop {
                interval.tick().await;
                self.expire(limit);
            }
        };
        tokio::join!(wake_task, sweep);
    }
}

struct WakeTask {
    mailbox: Arc<Mailbox>,
}

impl Future for WakeTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let (ready, _released) = {
            let mut inner = self.mailbox.inner.lock();
            match &mut inner.wake_task {
                Some(wake_task) => wake_task.clone_from(context.waker()),
                None => inner.wake_task = Some(context.waker().clone()),
            }
            (
                std::mem::take(&mut inner.ready),
                std::mem::take(&mut inner.released),
            )
        };
        for waker in ready {
            waker.wake();
        }
        Poll::Pending
    }
}

/// The future result of a command; `None` after a timeout. Dropping it does not cancel the command.
pub struct Expected {
    mailbox: Arc<Mailbox>,
    ticket: Ticket,
    waits_for_backlog: bool,
    /// Set while the command is in its tenant's backlog. The slot then only has its timeout.
    queued: Option<oneshot::Receiver<Applied>>,
}

impl Future for Expected {
    type Output = Option<Completion>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Expected {
            mailbox,
            ticket,
            waits_for_backlog,
            queued,
        } = self.get_mut();
        let mut inner = mailbox.inner.lock();
        let slot = &mut inner.slots[ticket.slot as usize];
        if let Some(Poll::Ready(applied)) =
            queued.as_mut().map(|queued| Pin::new(queued).poll(context))
        {
            slot.state = State::Free;
            // As for other commands whose result a snapshot has skipped.
            let applied = applied.map_err(|_| Failure::LeaderChanged);
            return Poll::Ready(Some(applied.map(Dispatched::Applied).map(Done::Applied)));
        }
        if slot.turn != ticket.turn {
            return Poll::Ready(None);
        }
        match std::mem::replace(&mut slot.state, State::Free) {
            State::Done(Ok(Done::Applied(Dispatched::Queued(receiver)))) if *waits_for_backlog => {
                (*queued, slot.state) = (Some(receiver), State::Waiting(None));
                context.waker().wake_by_ref();
                Poll::Pending
            }
            State::Done(completion) => Poll::Ready(Some(completion)),
            State::Waiting(waker) => {
                let waker = match waker {
                    Some(waker) if waker.will_wake(context.waker()) => waker,
                    _ => context.waker().clone(),
                };
                slot.state = State::Waiting(Some(waker));
                Poll::Pending
            }
            State::GivenUp(_) => {
                slot.state = State::GivenUp(Some(context.waker().clone()));
                Poll::Pending
            }
            State::Free => Poll::Ready(None),
        }
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        let mut inner = self.mailbox.inner.lock();
        let slot = &mut inner.slots[self.ticket.slot as usize];
        slot.turn = slot.turn.wrapping_add(1);
        slot.place = None;
        let was = std::mem::replace(&mut slot.state, State::Free);
        inner.free.push(self.ticket.slot);
        inner.some_given_up |= matches!(was, State::Waiting(_));
    }
}

impl Expected {
    /// Makes it resolve as soon as the command is queued, for tasks that serve all tenants.
    pub(crate) fn or_queued(mut self) -> Expected {
        self.waits_for_backlog = false;
        self
    }

    /// Keeps a place in the log's window until the command is done. Call this before it is submitted.
    pub(crate) fn hold(&self, place: Place) {
        self.mailbox.inner.lock().slots[self.ticket.slot as usize].place = Some(place);
    }

    /// Marks the command as cancelled, so that it need not be executed any more.
    fn give_up(&self) {
        let mut inner = self.mailbox.inner.lock();
        let slot = &mut inner.slots[self.ticket.slot as usize];
        if slot.turn == self.ticket.turn
            && let State::Waiting(waker) = &mut slot.state
        {
            slot.state = State::GivenUp(waker.take());
            inner.some_given_up = true;
        }
    }

    /// Waits for the result and keeps `held`, for example reserved memory, until the command is
    /// done. This also applies if the handler is cancelled, because the command still produces its
    /// result.
    pub fn with<H: Send + 'static>(self, held: H) -> impl Future<Output = (Option<Completion>, H)> {
        InLog(Some((self, held)))
    }
}

/// `None` once it has its result.
struct InLog<H: Send + 'static>(Option<(Expected, H)>);

/// Nothing in it is ever pinned.
impl<H: Send + 'static> Unpin for InLog<H> {}

impl<H: Send + 'static> Future for InLog<H> {
    type Output = (Option<Completion>, H);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some((expected, _)) = &mut self.0 else {
            return Poll::Pending;
        };
        let completion = ready!(Pin::new(expected).poll(context));
        let done = self.0.take().map(|(_, held)| (completion, held));
        done.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<H: Send + 'static> Drop for InLog<H> {
    fn drop(&mut self) {
        if let Some((expected, held)) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            expected.give_up();
            runtime.spawn(async move {
                expected.await;
                drop(held);
            });
        }
    }
}

/// All mailboxes of the process.
pub struct Mailboxes {
    all: Vec<Arc<Mailbox>>,
}

impl Mailboxes {
    /// One mailbox per worker, and one for the main thread.
    pub fn new(workers: usize) -> Mailboxes {
        Mailboxes {
            all: (0..=workers as u32)
                .map(|id| Arc::new(Mailbox::new(id)))
                .collect(),
        }
    }

    /// Number of workers.
    pub fn workers(&self) -> usize {
        self.all.len() - 1
    }

    /// The mailbox of the main thread, for work outside of workers.
    pub fn of_main_thread(&self) -> &Arc<Mailbox> {
        self.of(self.workers())
    }

    /// A worker's mailbox.
    pub fn of(&self, worker: usize) -> &Arc<Mailbox> {
        &self.all[worker]
    }
}

impl Completions<Dispatched> for Mailboxes {
    fn is_awaited(&self, ticket: Ticket) -> bool {
        let Some(mailbox) = self.all.get(ticket.mailbox as usize) else {
            return true;
        };
        let inner = mailbox.inner.lock();
        let slot = inner.slots.get(ticket.slot as usize);
        slot.is_some_and(|slot| slot.turn == ticket.turn && matches!(slot.state, State::Waiting(_)))
    }

    fn complete(&self, done: &mut Vec<(Ticket, Completion)>) {
        if self.all.len() == 1 {
            self.all[0].deliver(done.drain(..));
            return;
        }
        // A batch is grouped by mailbox. The stable sort keeps the order of each client's results.
        done.sort_by_key(|(ticket, _)| ticket.mailbox);
        let mut items = done.drain(..).peekable();
        while let Some((first, _)) = items.peek() {
            let id = first.mailbox;
            let run = std::iter::from_fn(|| items.next_if(|(ticket, _)| ticket.mailbox == id));
            match self.all.get(id as usize) {
                Some(mailbox) => mailbox.deliver(run),
                None => run.for_each(drop),
            }
        }
    }
}

impl holdfast_state::watch::Wake for Mailboxes {
    fn wake(&self) {
        for mailbox in &self.all {
            mailbox.ring();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::log_window::{Lane, LogWindow};
    use holdfast_shares::Flow;

    #[tokio::test]
    async fn a_handler_that_never_runs_again_keeps_no_place_in_the_window() {
        let (window, mailbox) = (LogWindow::new(), Arc::new(Mailbox::new(0)));
        let enter = || window.try_enter(Flow::new(1, 1), 1 << 20, Lane::Data);
        // A lone account has room for two long commands.
        let _other = enter().ok().unwrap();
        let (ticket, answered) = mailbox.register(Instant::now());
        answered.hold(enter().ok().unwrap());
        let mut next = enter().err().unwrap();
        mailbox.deliver([(ticket, Err(Failure::NoLeader))].into_iter());
        let _ = futures::poll!(WakeTask {
            mailbox: mailbox.clone()
        });
        let (_, lost) = mailbox.register(Instant::now() - Duration::from_secs(1));
        lost.hold(next.try_recv().unwrap());
        mailbox.expire(Duration::ZERO);
        assert!(enter().is_ok());
    }
}
