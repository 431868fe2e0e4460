//! Divides the duration of one call into phases, for the log of slow requests and for traces.
//!
//! The [`Timeline`] is a task-local value, so that any code can note a phase without a parameter
//! for it. Outside of a unary call, the functions of this module record nothing.

use crate::traces::activity::MemberActivity;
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
    /// The call is queued for a thread, for memory, or for admission to the log.
    Queue,
    /// The call waits for the client's request message.
    Receive,
    /// The call waits for other members: for a ReadIndex round, or for the commit of its command.
    Quorum,
    /// This member writes and syncs its log.
    LogSync,
    /// This member applies entries.
    Apply,
    /// The call reads index and store, or waits until the store has caught up.
    Store,
    /// The response is being encoded.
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
pub struct CallSizes {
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
    pub counts: CallSizes,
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

struct TimelineState {
    arrived_at: Instant,
    phase: Phase,
    phase_started_at: Instant,
    /// While a command is in the log: the clocks of the [`MemberActivity`] when it was submitted.
    activity_at_submit: Option<[Duration; 2]>,
    timings: Timings,
}

impl TimelineState {
    fn enter(&mut self, phase: Phase, now: Instant) -> Phase {
        let time = now.saturating_duration_since(self.phase_started_at);
        self.timings.add(self.phase, time);
        self.phase_started_at = self.phase_started_at.max(now);
        std::mem::replace(&mut self.phase, phase)
    }

    /// Attributes the time since the command was submitted: first to syncs, then to applying, and
    /// the remainder to the current phase. These can overlap, so each gets at most what is left.
    /// For example, 10 ms with 7 ms of syncs and 5 ms of applying count as 7, 3 and 0 ms.
    fn leave_log(&mut self, activity: &MemberActivity, now: Instant) {
        if let Some([synced, applied]) = self.activity_at_submit.take() {
            let time = now.saturating_duration_since(self.phase_started_at);
            let sync = activity.log_sync.total(now).saturating_sub(synced);
            let sync = sync.min(time);
            let apply = activity.apply.total(now).saturating_sub(applied);
            let apply = apply.min(time - sync);
            self.timings.add(Phase::LogSync, sync);
            self.timings.add(self.phase, time - sync - apply);
            self.timings.add(Phase::Apply, apply);
            (self.phase, self.phase_started_at) = (Phase::Other, self.phase_started_at.max(now));
        }
    }
}

/// Records the phases of one call. Clones belong to the same call.
#[derive(Clone)]
pub struct Timeline(Arc<Mutex<TimelineState>>);

impl Timeline {
    /// Starts with a call that has just arrived. `keeps_order` is needed for a trace.
    pub fn start(keeps_order: bool) -> Timeline {
        let now = Instant::now();
        Timeline(Arc::new(Mutex::new(TimelineState {
            arrived_at: now,
            phase: Phase::Queue,
            phase_started_at: now,
            activity_at_submit: None,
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
        with_state(|state| state.arrived_at)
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
    pub fn timings(activity: &MemberActivity, now: Instant) -> Option<Timings> {
        with_state(|state| {
            state.leave_log(activity, now);
            state.enter(Phase::Other, now);
            state.timings.clone()
        })
    }
}

fn with_state<T>(change: impl FnOnce(&mut TimelineState) -> T) -> Option<T> {
    let result = CURRENT.try_with(|timeline| change(&mut timeline.0.lock()));
    result.ok()
}

/// Notes that the running call is in `phase` from `now` on.
pub fn enter(phase: Phase, now: Instant) {
    with_state(|state| state.enter(phase, now));
}

/// Notes the size of the running call.
pub fn count(change: impl FnOnce(&mut CallSizes)) {
    with_state(|state| change(&mut state.timings.counts));
}

/// Awaits `wait`, and attributes the waiting time to `phase`. Reads no clock if `wait` is ready at
/// once.
pub fn during<F: Future>(phase: Phase, wait: F) -> impl Future<Output = F::Output> {
    PhaseFuture {
        wait,
        phase,
        previous_phase: None,
    }
}

pin_project_lite::pin_project! {
    /// An `async fn` would hold `wait` twice, and every call's future contains several of these.
    struct PhaseFuture<F> {
        #[pin]
        wait: F,
        phase: Phase,
        previous_phase: Option<Phase>,
    }
}

impl<F: Future> Future for PhaseFuture<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let poll = this.wait.poll(context);
        match (*this.previous_phase, poll.is_ready()) {
            (None, false) => {
                *this.previous_phase = with_state(|state| state.enter(*this.phase, Instant::now()));
            }
            (Some(previous_phase), true) => enter(previous_phase, Instant::now()),
            _ => {}
        }
        poll
    }
}

/// Notes that the command of the running call was submitted. Until [`leave_log`], the time is
/// attributed to the member's syncs and applying, and to `idle_phase` while it does neither.
pub fn enter_log(activity: &MemberActivity, idle_phase: Phase) {
    with_state(|state| {
        let now = Instant::now();
        state.enter(idle_phase, now);
        state.activity_at_submit = Some([activity.log_sync.total(now), activity.apply.total(now)]);
    });
}

/// Notes that the command of the running call has its result.
pub fn leave_log(activity: &MemberActivity) {
    with_state(|state| state.leave_log(activity, Instant::now()));
}
