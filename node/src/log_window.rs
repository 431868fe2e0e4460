//! The queue of clients' commands before the log.
//!
//! What is in the log is applied in order, so that everybody waits for it. Therefore only a window
//! of request units may be on its way, and other commands wait here, where accounts take turns: the
//! algorithm SFQ(D) of Jin, Chase and Kaur (2004).

use holdfast_accounts::{FairQueue, Flow};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The window while one account writes, in units: thousands of puts, or 8 MB.
const LONE_UNITS: u64 = 64_000;
/// The part of that window which handlers may hold themselves.
const HANDLER_UNITS: u64 = LONE_UNITS / 2;
/// The smallest window while several accounts write: about a millisecond of work.
const SHARED_UNITS: u64 = 1_000;
/// The window is this many times as large while no modest account writes: larger batches are
/// cheaper.
const BUSY_FACTOR: u64 = 4;
/// How long a modest account is expected to write again.
const MODEST_PERIOD: Duration = Duration::from_secs(1);
/// How long the log counts as shared after two accounts have written, and how often the shortest
/// time of a commit may double.
const PERIOD: Duration = Duration::from_secs(5);
/// The first commit counts as at most this long: it may have waited for an election.
const FIRST_COMMIT_MAX: Duration = Duration::from_millis(8);
/// Units that a modest account may have on their way even if the window is full.
pub(crate) const MODEST_UNITS: u64 = 50;
/// The same for all accounts together.
const ALL_MODEST_UNITS: u64 = 1_000;

/// Limits the commands between their submission and their result.
pub struct LogWindow {
    state: Mutex<State>,
}

/// How the window is used, which decides how a command enters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// One account writes, and there is room for [`LogWindow::enter_from_handler`].
    Lone,
    /// One account writes, and its next command may have to wait.
    LoneBacklog,
    /// Several accounts write.
    Shared,
}

/// The part of the window in which a place counts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Main,
    /// For commands of modest accounts that found the window full.
    Modest,
    /// For commands whose handler releases the place. Its client can delay that for many seconds, so
    /// these never fill the window.
    Handlers,
}

struct State {
    /// By [`Part`].
    units: [u64; 3],
    /// What each account has on its way or waiting, if anything.
    by_account: BTreeMap<u64, u64>,
    waiting: FairQueue<(u64, oneshot::Sender<Place>)>,
    last_writer: Option<u64>,
    shared_until: Instant,
    modest_until: Instant,
    /// How many members have such a window before the same log.
    members: u64,
    /// The shortest commit of late, and when it ended.
    fastest: Option<(Duration, Instant)>,
}

/// A command's part of the window, until this is dropped.
pub struct Place {
    /// `None` if it was given back already.
    window: Option<Arc<LogWindow>>,
    flow: Flow,
    units: u64,
    part: Part,
    /// Whether the time of its commit matters.
    is_timed: bool,
    /// Whether it found the window empty. Other commits take longer the larger the window is, so
    /// they must not make it grow.
    is_alone: bool,
    since: Instant,
}

impl State {
    /// With slow disks or distant members, the window must be larger for the same throughput. It
    /// then adds at most half to the time of a commit.
    fn is_full(&self, now: Instant) -> bool {
        let least = SHARED_UNITS
            * if now < self.modest_until {
                1
            } else {
                BUSY_FACTOR
            };
        let fastest = self.fastest.map_or(Duration::ZERO, |(time, _)| time);
        let shared = (fastest.as_micros() as u64 / 2).clamp(least / self.members, LONE_UNITS);
        self.units[Part::Main as usize]
            >= if now < self.shared_until {
                shared
            } else {
                LONE_UNITS - self.units[Part::Handlers as usize].min(HANDLER_UNITS)
            }
    }

    /// Counts a command that arrives, and returns whether its account is modest.
    fn arrive(&mut self, flow: Flow, units: u64, is_busy: bool, now: Instant) -> bool {
        let last_writer = self.last_writer.replace(flow.user);
        if last_writer.is_some_and(|last| last != flow.user) {
            self.shared_until = now + PERIOD;
        }
        let own = self.by_account.entry(flow.user).or_default();
        *own += units;
        let is_modest = *own <= MODEST_UNITS && !is_busy;
        if is_modest {
            self.modest_until = now + MODEST_PERIOD;
        }
        is_modest
    }

    /// Counts the place of a command that did not wait.
    fn admit(&mut self, mut place: Place, part: Part) -> Place {
        place.part = part;
        let others = self.units[Part::Main as usize] + self.units[Part::Handlers as usize];
        place.is_alone = others == 0 && place.units <= MODEST_UNITS;
        place.is_timed = place.is_alone;
        self.units[part as usize] += place.units;
        self.waiting.charge(place.flow, place.units);
        place
    }

    fn forget(&mut self, account: u64, units: u64) {
        match self.by_account.get_mut(&account) {
            Some(all) if *all > units => *all -= units,
            _ => drop(self.by_account.remove(&account)),
        }
    }
}

impl LogWindow {
    /// An empty window.
    pub fn new() -> Arc<LogWindow> {
        let now = Instant::now();
        Arc::new(LogWindow {
            state: Mutex::new(State {
                units: [0; 3],
                by_account: BTreeMap::new(),
                waiting: FairQueue::default(),
                last_writer: None,
                shared_until: now,
                modest_until: now,
                members: 1,
                fastest: None,
            }),
        })
    }

    /// Whether several accounts have written within the last seconds.
    pub fn is_shared(&self, now: Instant) -> bool {
        now < self.state.lock().shared_until
    }

    /// How the window is used, for a command that arrives at `now`.
    pub(crate) fn load(&self, now: Instant) -> Load {
        let state = self.state.lock();
        if now < state.shared_until {
            Load::Shared
        } else if state.units.iter().sum::<u64>() < HANDLER_UNITS && state.waiting.is_empty() {
            Load::Lone
        } else {
            Load::LoneBacklog
        }
    }

    /// Notes that several accounts write, perhaps through other members.
    pub fn share(&self, now: Instant, members: usize) {
        let mut state = self.state.lock();
        (state.shared_until, state.members) = (now + PERIOD, members.max(1) as u64);
    }

    /// The units that an account has on their way or waiting.
    pub fn backlog(&self, flow: Flow) -> u64 {
        self.state
            .lock()
            .by_account
            .get(&flow.user)
            .copied()
            .unwrap_or(0)
    }

    fn place(self: &Arc<Self>, flow: Flow, units: u64, since: Instant) -> Place {
        Place {
            window: Some(self.clone()),
            flow,
            units,
            part: Part::Main,
            is_timed: true,
            is_alone: false,
            since,
        }
    }

    /// Takes a place for a command, in a [detached](crate::detached) task.
    ///
    /// # Errors
    /// The command has to wait, and gets its place from the receiver.
    pub fn try_enter(
        self: &Arc<Self>,
        flow: Flow,
        units: u64,
        is_busy: bool,
        now: Instant,
    ) -> Result<Place, oneshot::Receiver<Place>> {
        let mut state = self.state.lock();
        let is_modest = state.arrive(flow, units, is_busy, now);
        let part = if !state.is_full(now) && state.waiting.is_empty() {
            Part::Main
        } else if is_modest && state.units[Part::Modest as usize] < ALL_MODEST_UNITS {
            Part::Modest
        } else {
            let (sender, turn) = oneshot::channel();
            state.waiting.push(flow, (units, sender));
            return Err(turn);
        };
        Ok(state.admit(self.place(flow, units, now), part))
    }

    /// Takes a place without a wait, after [`Load::Lone`]. Its holder need not release it in time.
    pub(crate) fn enter_from_handler(
        self: &Arc<Self>,
        flow: Flow,
        units: u64,
        is_busy: bool,
        now: Instant,
    ) -> Place {
        let mut state = self.state.lock();
        state.arrive(flow, units, is_busy, now);
        state.admit(self.place(flow, units, now), Part::Handlers)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Some(window) = self.window.take() else {
            return;
        };
        let mut state = window.state.lock();
        state.forget(self.flow.user, self.units);
        state.units[self.part as usize] -= self.units;
        if state.waiting.is_empty() {
            return;
        }
        let now = Instant::now();
        while !state.is_full(now)
            && let Some((flow, (units, sender))) = state.waiting.pop()
        {
            match sender.send(window.place(flow, units, now)) {
                Ok(()) => {
                    state.units[Part::Main as usize] += units;
                    state.waiting.charge(flow, units);
                }
                // The call was cancelled.
                Err(mut place) => {
                    place.window = None;
                    state.forget(flow.user, units);
                }
            }
        }
    }
}

impl Place {
    /// Raises the units of a place for which its command has waited.
    pub fn grow(&mut self, units: u64) {
        let more = units.saturating_sub(self.units);
        if let Some(window) = self.window.as_ref().filter(|_| more > 0) {
            let mut state = window.state.lock();
            self.units = units;
            state.units[self.part as usize] += more;
            *state.by_account.entry(self.flow.user).or_default() += more;
            state.waiting.charge(self.flow, more);
        }
    }

    /// Notes that its command was applied.
    pub fn applied(&self) {
        if let Some(window) = self.window.as_ref().filter(|_| self.is_timed) {
            let now = Instant::now();
            let fastest = &mut window.state.lock().fastest;
            let took = now - self.since;
            let (time, at) = fastest.get_or_insert((took.min(FIRST_COMMIT_MAX), now));
            if took < *time || (self.is_alone && now > *at + PERIOD) {
                (*time, *at) = (took.min(*time * 2), now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_take_turns_and_cancelled_commands_leave_nothing() {
        let window = LogWindow::new();
        let enter =
            |user, units| window.try_enter(Flow::new(0, user), units, false, Instant::now());
        let first = enter(1, LONE_UNITS).ok().unwrap();
        let wait = |user| enter(user, SHARED_UNITS).err().unwrap();
        let mut backlog: Vec<_> = (0..100).map(|_| wait(1)).collect();
        assert!(enter(2, MODEST_UNITS).is_ok());
        let mut other = wait(2);
        drop(first);
        drop(backlog[0].try_recv().unwrap());
        let place = other.try_recv().unwrap();
        assert!(backlog[1].try_recv().is_err());
        drop((backlog, place));
        let state = window.state.lock();
        assert_eq!(state.units, [0; 3]);
        assert!(state.by_account.is_empty() && state.waiting.is_empty());
    }

    #[test]
    fn places_that_handlers_keep_stop_no_other_account() {
        let (window, now) = (LogWindow::new(), Instant::now());
        let [alice, bob] = [1, 2].map(|user| Flow::new(0, user));
        assert_eq!(window.load(now), Load::Lone);
        let kept = window.enter_from_handler(alice, 2 * LONE_UNITS, true, now);
        // First both count as writers, and later only bob.
        for (now, load) in [(now, Load::Shared), (now + 2 * PERIOD, Load::LoneBacklog)] {
            let place = window.try_enter(bob, 2 * MODEST_UNITS, true, now);
            assert!(place.is_ok() && window.load(now) == load);
        }
        drop(kept);
        assert_eq!(window.load(now + 2 * PERIOD), Load::Lone);
    }

    #[test]
    fn places_of_handlers_count_for_the_window_of_a_lone_writer() {
        let (window, now, alice) = (LogWindow::new(), Instant::now(), Flow::new(0, 1));
        let _first = window.enter_from_handler(alice, HANDLER_UNITS, true, now);
        let enter = |units| window.try_enter(alice, units, true, now);
        let _second = enter(LONE_UNITS - HANDLER_UNITS).ok().unwrap();
        assert!(enter(1).is_err());
    }
}
