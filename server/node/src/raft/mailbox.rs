//! Delivers results of commands, and wake-ups of watch streams, from other threads to request
//! handlers.
//!
//! There is one mailbox per worker. Another thread delivers a whole batch and wakes the worker
//! once, not once per handler. A task of the worker then wakes the handlers on their own thread, so
//! that their responses are sent in few writes.
//!
//! The life of a command:
//!
//! 1. [`Mailbox::register`] takes a slot. Its [`Ticket`] goes to raft with the command, and the
//!    handler awaits the [`PendingResult`].
//! 2. The thread that applies the command stores the result in the ticket's slot.
//! 3. [`Mailbox::serve`] wakes the handler, which takes the result and frees the slot.

use crate::admission::log_window::WindowPermit;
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

enum SlotState {
    Free,
    Waiting(Option<Waker>),
    /// The handler was cancelled; only its reserved memory waits for the result.
    Cancelled(Option<Waker>),
    Done(Completion),
}

struct Slot {
    /// Incremented when the slot is freed or times out, so that a late result cannot reach its next
    /// user.
    generation: u32,
    registered_at: Instant,
    state: SlotState,
    /// The command's part of the log window. The mailbox releases it when the result arrives,
    /// because a client can delay its handler.
    window_permit: Option<WindowPermit>,
}

#[derive(Default)]
struct MailboxState {
    slots: Vec<Slot>,
    free_slots: Vec<u32>,
    /// Tasks to wake on the worker's own thread.
    ready: Vec<Waker>,
    /// Permits to release on the worker's own thread.
    released_permits: Vec<WindowPermit>,
    /// The waker of the [`WakeTask`].
    wake_task: Option<Waker>,
    /// Whether a handler was cancelled whose command may not have been submitted yet.
    has_cancelled: bool,
}

/// Slots for pending results, and the task that wakes their handlers.
pub struct Mailbox {
    id: u32,
    inner: Mutex<MailboxState>,
}

impl Mailbox {
    fn new(id: u32) -> Mailbox {
        Mailbox {
            id,
            inner: Mutex::default(),
        }
    }

    /// Opens a slot for a command's result. `now` may be imprecise.
    pub fn register(self: &Arc<Self>, now: Instant) -> (Ticket, PendingResult) {
        let mut inner = self.inner.lock();
        let slot = match inner.free_slots.pop() {
            Some(slot) => {
                let entry = &mut inner.slots[slot as usize];
                entry.registered_at = now;
                entry.state = SlotState::Waiting(None);
                slot
            }
            None => {
                inner.slots.push(Slot {
                    generation: 0,
                    registered_at: now,
                    state: SlotState::Waiting(None),
                    window_permit: None,
                });
                (inner.slots.len() - 1) as u32
            }
        };
        let ticket = Ticket {
            mailbox: self.id,
            slot,
            turn: inner.slots[slot as usize].generation,
        };
        drop(inner);
        let pending_result = PendingResult {
            mailbox: self.clone(),
            ticket,
            waits_for_backlog: true,
            queued: None,
        };
        (ticket, pending_result)
    }

    fn deliver(&self, items: impl Iterator<Item = (Ticket, Completion)>) {
        let mut inner = self.inner.lock();
        for (ticket, completion) in items {
            let Some(slot) = inner.slots.get_mut(ticket.slot as usize) else {
                continue;
            };
            // A ticket of an earlier generation is stale: the client has disconnected or the
            // request timed out.
            if slot.generation == ticket.turn
                && let SlotState::Waiting(waker) | SlotState::Cancelled(waker) = &mut slot.state
            {
                let waker = waker.take();
                let mut window_permit = slot.window_permit.take();
                if let (Some(window_permit), Ok(_)) = (&mut window_permit, &completion) {
                    window_permit.mark_applied();
                }
                slot.state = SlotState::Done(completion);
                inner.released_permits.extend(window_permit);
                inner.ready.extend(waker);
            }
        }
        let wake_task = inner.wake_task.take();
        drop(inner);
        if let Some(wake_task) = wake_task {
            wake_task.wake();
        }
    }

    /// Adds a task to be woken with the next [`Mailbox::wake_worker`].
    pub fn queue_waker(&self, waker: Waker) {
        self.inner.lock().ready.push(waker);
    }

    /// Wakes the worker if any of its tasks are ready.
    pub fn wake_worker(&self) {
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

    /// Times out commands that wait longer than `timeout`: their [`PendingResult`] resolves to
    /// `None`.
    fn expire(&self, timeout: Duration) {
        let mut inner = self.inner.lock();
        let now = Instant::now();
        let mut timed_out = Vec::new();
        for slot in &mut inner.slots {
            if let SlotState::Waiting(waker) | SlotState::Cancelled(waker) = &mut slot.state
                && now.saturating_duration_since(slot.registered_at) > timeout
            {
                slot.generation = slot.generation.wrapping_add(1);
                timed_out.extend(waker.take());
                slot.window_permit = None;
            }
        }
        drop(inner);
        for waker in timed_out {
            waker.wake();
        }
    }

    /// Whether a handler was cancelled since the last call.
    pub fn take_cancelled(&self) -> bool {
        std::mem::take(&mut self.inner.lock().has_cancelled)
    }

    /// Fails all pending commands because of shutdown.
    pub fn stop(&self) {
        let mut inner = self.inner.lock();
        let mut waiting = Vec::new();
        for slot in &mut inner.slots {
            if let SlotState::Waiting(waker) | SlotState::Cancelled(waker) = &mut slot.state {
                waiting.extend(waker.take());
                slot.window_permit = None;
                slot.state = SlotState::Done(Err(Failure::Stopped));
            }
        }
        drop(inner);
        for waker in waiting {
            waker.wake();
        }
    }

    /// Wakes tasks as they become ready. Runs once per worker and never returns.
    pub async fn serve(self: Arc<Self>, timeout: Duration) {
        let wake_task = WakeTask {
            mailbox: self.clone(),
        };
        let sweep = async {
            let mut interval = tokio::time::interval(Duration::from_millis(500));
            loop {
                interval.tick().await;
                self.expire(timeout);
            }
        };
        tokio::join!(wake_task, sweep);
    }
}

/// Runs on the worker's thread, where it wakes the ready handlers and releases the window permits.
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
                std::mem::take(&mut inner.released_permits),
            )
        };
        for waker in ready {
            waker.wake();
        }
        Poll::Pending
    }
}

/// The future result of a command; `None` after a timeout. Dropping it does not cancel the command.
pub struct PendingResult {
    mailbox: Arc<Mailbox>,
    ticket: Ticket,
    waits_for_backlog: bool,
    /// Set while the command is in its tenant's backlog. The result then arrives here, and the slot
    /// only provides the timeout.
    queued: Option<oneshot::Receiver<Applied>>,
}

impl Future for PendingResult {
    type Output = Option<Completion>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let PendingResult {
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
            slot.state = SlotState::Free;
            // The sender is dropped if a snapshot replaces the backlog. Report that like other
            // results that a snapshot has skipped.
            let applied = applied.map_err(|_| Failure::LeaderChanged);
            return Poll::Ready(Some(applied.map(Dispatched::Applied).map(Done::Applied)));
        }
        if slot.generation != ticket.turn {
            return Poll::Ready(None);
        }
        match std::mem::replace(&mut slot.state, SlotState::Free) {
            // The command has entered its tenant's backlog. Poll again, now for its result.
            SlotState::Done(Ok(Done::Applied(Dispatched::Queued(receiver))))
                if *waits_for_backlog =>
            {
                (*queued, slot.state) = (Some(receiver), SlotState::Waiting(None));
                context.waker().wake_by_ref();
                Poll::Pending
            }
            SlotState::Done(completion) => Poll::Ready(Some(completion)),
            SlotState::Waiting(waker) => {
                let waker = match waker {
                    Some(waker) if waker.will_wake(context.waker()) => waker,
                    _ => context.waker().clone(),
                };
                slot.state = SlotState::Waiting(Some(waker));
                Poll::Pending
            }
            SlotState::Cancelled(_) => {
                slot.state = SlotState::Cancelled(Some(context.waker().clone()));
                Poll::Pending
            }
            SlotState::Free => Poll::Ready(None),
        }
    }
}

impl Drop for PendingResult {
    fn drop(&mut self) {
        let mut inner = self.mailbox.inner.lock();
        let slot = &mut inner.slots[self.ticket.slot as usize];
        slot.generation = slot.generation.wrapping_add(1);
        slot.window_permit = None;
        let previous = std::mem::replace(&mut slot.state, SlotState::Free);
        inner.free_slots.push(self.ticket.slot);
        inner.has_cancelled |= matches!(previous, SlotState::Waiting(_));
    }
}

impl PendingResult {
    /// Makes the future resolve as soon as the command is queued in its tenant's backlog. A task
    /// that serves all tenants must not wait for a slow one.
    pub(crate) fn or_queued(mut self) -> PendingResult {
        self.waits_for_backlog = false;
        self
    }

    /// Keeps a permit of the log window until the command is done. Call this before the command is
    /// submitted.
    pub(crate) fn hold_permit(&self, window_permit: WindowPermit) {
        self.mailbox.inner.lock().slots[self.ticket.slot as usize].window_permit =
            Some(window_permit);
    }

    /// Marks the command as cancelled, so that it need not be executed any more.
    fn cancel(&self) {
        let mut inner = self.mailbox.inner.lock();
        let slot = &mut inner.slots[self.ticket.slot as usize];
        if slot.generation == self.ticket.turn
            && let SlotState::Waiting(waker) = &mut slot.state
        {
            slot.state = SlotState::Cancelled(waker.take());
            inner.has_cancelled = true;
        }
    }

    /// Waits for the result and keeps `guard`, for example reserved memory, until the command is
    /// done. This also applies if the handler is cancelled, because the command still produces its
    /// result.
    pub fn wait_holding<H: Send + 'static>(
        self,
        guard: H,
    ) -> impl Future<Output = (Option<Completion>, H)> {
        ResultWithGuard(Some((self, guard)))
    }
}

/// The future of [`PendingResult::wait_holding`]. Contains `None` once it has resolved.
struct ResultWithGuard<H: Send + 'static>(Option<(PendingResult, H)>);

/// The future never pins its contents, so it is `Unpin` for any `H`.
impl<H: Send + 'static> Unpin for ResultWithGuard<H> {}

impl<H: Send + 'static> Future for ResultWithGuard<H> {
    type Output = (Option<Completion>, H);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some((pending_result, _)) = &mut self.0 else {
            return Poll::Pending;
        };
        let completion = ready!(Pin::new(pending_result).poll(context));
        let done = self.0.take().map(|(_, guard)| (completion, guard));
        done.map_or(Poll::Pending, Poll::Ready)
    }
}

impl<H: Send + 'static> Drop for ResultWithGuard<H> {
    fn drop(&mut self) {
        if let Some((pending_result, guard)) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            pending_result.cancel();
            runtime.spawn(async move {
                pending_result.await;
                drop(guard);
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
        slot.is_some_and(|slot| {
            slot.generation == ticket.turn && matches!(slot.state, SlotState::Waiting(_))
        })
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
            mailbox.wake_worker();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::log_window::{LogWindow, ReservedLane};
    use holdfast_runtime::shares::Flow;

    #[tokio::test]
    async fn a_window_permit_is_released_even_if_its_handler_never_runs_again() {
        let (window, mailbox) = (LogWindow::new(), Arc::new(Mailbox::new(0)));
        let enter = || window.try_enter(Flow::new(1, 1), 1 << 20, ReservedLane::Data);
        // A lone account has room for two long commands.
        let _other = enter().ok().unwrap();
        let (ticket, answered) = mailbox.register(Instant::now());
        // The first permit is released by its result, and the second by its timeout.
        answered.hold_permit(enter().ok().unwrap());
        let mut next = enter().err().unwrap();
        mailbox.deliver([(ticket, Err(Failure::NoLeader))].into_iter());
        let _ = futures::poll!(WakeTask {
            mailbox: mailbox.clone()
        });
        let (_, lost) = mailbox.register(Instant::now() - Duration::from_secs(1));
        lost.hold_permit(next.try_recv().unwrap());
        mailbox.expire(Duration::ZERO);
        assert!(enter().is_ok());
    }
}
