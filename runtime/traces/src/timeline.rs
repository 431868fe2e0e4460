//! The phases of one call.

use crate::activity::Activity;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Maximum number of periods that a trace shows. A call that waits for a lock may have any number.
const PERIODS_MAX: usize = 24;

tokio::task_local! {
    static CURRENT: Timeline;
}

/// What a call waits for or does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It waits for its turn: on a thread, for memory, or before the log.
    Queue,
    /// It waits for the client's request message.
    Receive,
    /// It waits for other members: for a ReadIndex round, or for the commit of its command.
    Quorum,
    /// This member writes and syncs its log.
    LogSync,
    /// This member applies entries.
    Apply,
    /// It reads index and store, or waits until the store has caught up.
    Store,
    /// Its response is encoded.
    Encoding,
    /// Anything else, for example authorization.
    Other,
}

const PHASES: usize = Phase::Other as usize + 1;

impl Phase {
    /// The name of its span in a trace.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Queue => "queue",
            Phase::Receive => "receive",
            Phase::Quorum => "quorum",
            Phase::LogSync => "log_sync",
            Phase::Apply => "apply",
            Phase::Store => "store",
            Phase::Encoding => "encoding",
            Phase::Other => "other",
        }
    }
}

/// The size of a call; `None` for what does not apply to it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Length of the request message.
    pub request_bytes: Option<u64>,
    /// Length of the response message.
    pub response_bytes: Option<u64>,
    /// An upper bound of the keys that a read visits.
    pub keys_examined: Option<u64>,
    /// Keys in the response.
    pub keys_returned: Option<u64>,
    /// Keys that were deleted.
    pub keys_deleted: Option<u64>,
}

/// Where the time of a call went. The phases add up to the time from its arrival to its end.
#[derive(Clone, Debug, Default)]
pub struct Timings {
    totals: [Duration; PHASES],
    /// The phases in their order, if they are recorded.
    pub periods: Option<Vec<(Phase, Duration)>>,
    /// The size of the call.
    pub counts: Counts,
}

impl Timings {
    /// The time in one phase.
    pub fn of(&self, phase: Phase) -> Duration {
        self.totals[phase as usize]
    }

    /// The time in all phases.
    pub fn total(&self) -> Duration {
        self.totals.iter().sum()
    }

    fn add(&mut self, phase: Phase, time: Duration) {
        self.totals[phase as usize] += time;
        if let Some(periods) = &mut self.periods
            && periods.len() < PERIODS_MAX
            && !time.is_zero()
        {
            periods.push((phase, time));
        }
    }
}

struct State {
    arrived: Instant,
    phase: Phase,
    since: Instant,
    /// While a command is in the log: the clocks of the [`Activity`] when it was submitted.
    in_log: Option<[Duration; 2]>,
    timings: Timings,
}

impl State {
    fn enter(&mut self, phase: Phase, now: Instant) -> Phase {
        let time = now.saturating_duration_since(self.since);
        self.timings.add(self.phase, time);
        self.since = self.since.max(now);
        std::mem::replace(&mut self.phase, phase)
    }

    /// Divides the time in the log. Applying may overlap with a sync, and both with the work of other
    /// members, so the shares are limited in this order.
    fn leave_log(&mut self, activity: &Activity, now: Instant) {
        if let Some([synced, applied]) = self.in_log.take() {
            let time = now.saturating_duration_since(self.since);
            let sync = activity.log_sync.total(now).saturating_sub(synced);
            let sync = sync.min(time);
            let apply = activity.apply.total(now).saturating_sub(applied);
            let apply = apply.min(time - sync);
            self.timings.add(Phase::LogSync, sync);
            self.timings.add(self.phase, time - sync - apply);
            self.timings.add(Phase::Apply, apply);
            (self.phase, self.since) = (Phase::Other, self.since.max(now));
        }
    }
}

/// Records the phases of one call. Clones belong to the same call.
#[derive(Clone)]
pub struct Timeline(Arc<Mutex<State>>);

impl Timeline {
    /// Starts with a call that has just arrived. `keeps_order` is needed for a trace.
    pub fn start(keeps_order: bool) -> Timeline {
        let now = Instant::now();
        Timeline(Arc::new(Mutex::new(State {
            arrived: now,
            phase: Phase::Queue,
            since: now,
            in_log: None,
            timings: Timings {
                periods: keeps_order.then(Vec::new),
                ..Timings::default()
            },
        })))
    }

    /// The timeline of the running call; `None` outside of unary calls.
    pub fn current() -> Option<Timeline> {
        CURRENT.try_with(Timeline::clone).ok()
    }

    /// When the running call has arrived.
    pub fn arrival() -> Option<Instant> {
        with_state(|state| state.arrived)
    }

    /// Makes this the current timeline while `work` runs.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Like [`Timeline::scope`], for a part of the call that runs on another thread.
    pub fn sync_scope<T>(self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, work)
    }

    /// The timings of the running call up to `now`, in whichever phase it is.
    pub fn timings(activity: &Activity, now: Instant) -> Option<Timings> {
        with_state(|state| {
            state.leave_log(activity, now);
            state.enter(Phase::Other, now);
            state.timings.clone()
        })
    }
}

fn with_state<T>(change: impl FnOnce(&mut State) -> T) -> Option<T> {
    let result = CURRENT.try_with(|timeline| change(&mut timeline.0.lock()));
    result.ok()
}

/// Notes that the running call is in `phase` from `now` on.
pub fn enter(phase: Phase, now: Instant) {
    with_state(|state| state.enter(phase, now));
}

/// Notes the size of the running call.
pub fn count(change: impl FnOnce(&mut Counts)) {
    with_state(|state| change(&mut state.timings.counts));
}

/// Counts the time for `phase` if `wait` is not ready at once. Otherwise this reads no clock.
pub fn during<F: Future>(phase: Phase, wait: F) -> impl Future<Output = F::Output> {
    During {
        wait,
        phase,
        before: None,
    }
}

pin_project_lite::pin_project! {
    /// An `async fn` would hold `wait` twice, and every call's future contains several of these.
    struct During<F> {
        #[pin]
        wait: F,
        phase: Phase,
        before: Option<Phase>,
    }
}

impl<F: Future> Future for During<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let poll = this.wait.poll(context);
        match (*this.before, poll.is_ready()) {
            (None, false) => {
                *this.before = with_state(|state| state.enter(*this.phase, Instant::now()));
            }
            (Some(before), true) => enter(before, Instant::now()),
            _ => {}
        }
        poll
    }
}

/// Notes that the command of the running call was submitted. Until [`leave_log`], its time counts for
/// what the member does, or else for `idle`.
pub fn enter_log(activity: &Activity, idle: Phase) {
    with_state(|state| {
        let now = Instant::now();
        state.enter(idle, now);
        state.in_log = Some([activity.log_sync.total(now), activity.apply.total(now)]);
    });
}

/// Notes that the command of the running call has its result.
pub fn leave_log(activity: &Activity) {
    with_state(|state| state.leave_log(activity, Instant::now()));
}
