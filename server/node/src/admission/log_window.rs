//! The fair queue of clients' commands before the log.
//!
//! Entries are applied in order, so a command waits for all that entered the log before it.
//! Therefore only a window of request units is in flight, and other commands wait here, where
//! accounts are served by weight: the algorithm SFQ(D) of Jin, Chase and Kaur (2004).
//!
//! A command keeps its place until it is applied or queued. So when the store, the apply or a follower of the
//! quorum falls behind, the window stays full, and the backlog grows here instead of in the log.

use holdfast_shares::{FairQueue, Flow};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// The smallest window: 220 small puts, or 500 KB. Larger batches are hardly cheaper.
const WINDOW_UNITS_MIN: u64 = 4_000;
/// The largest window, for commits of 32 ms or more.
const WINDOW_UNITS_MAX: u64 = 64_000;
/// The throughput for which the window is sized: 110,000 small puts, or 250 MB, a second.
const UNITS_PER_MICRO: u64 = 2;
/// The largest command that may use a [`Lane`]: about 10 KB.
const SMALL_UNITS_MAX: u64 = 100;
/// The number of compared or sorted values that fill a window of any size.
const WINDOW_VALUES: u64 = 256;

/// Limits the commands between their submission and their result.
pub struct LogWindow {
    state: Mutex<State>,
}

/// A reserved place beside a full window, for one small command. Each tenant has one of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// For keys and leases, if the account has no other command waiting or in flight.
    Data,
    /// For users, roles, alarms, members and tenants.
    Administration,
}

struct State {
    /// The size of the window: see [`State::resize`].
    size_units: u64,
    /// The units of the places in the window.
    used_units: u64,
    /// Their number.
    places: usize,
    /// The number of commands that each account has waiting or in flight, if any.
    commands: BTreeMap<u64, usize>,
    /// The lanes in use, by tenant.
    lanes: BTreeSet<(u64, Lane)>,
    waiting: FairQueue<(u64, oneshot::Sender<Place>)>,
}

/// A command's part of the window, until this is dropped.
pub(crate) struct Place {
    window: Arc<LogWindow>,
    flow: Flow,
    units: u64,
    lane: Option<Lane>,
    /// When it was taken, if the command is small and found the window empty.
    alone_since: Option<Instant>,
    commit_time: Option<Duration>,
}

impl State {
    /// Whether the next command enters, however long it is. A lone account may have a second long
    /// command in flight, which is written to the log while the first is applied.
    fn has_room(&self) -> bool {
        self.used_units < self.size_units || (self.places < 2 && self.commands.len() == 1)
    }

    /// Sizes the window as a bandwidth-delay product, with the time of the fastest
    /// recent commit. So slow disks and distant members do not limit the throughput. It grows only
    /// after a command that was alone, because a full window itself makes commits slower.
    fn resize(&mut self, commit_time: Duration) {
        let most = match self.used_units {
            0 => self.size_units + self.size_units / 8,
            _ => self.size_units,
        };
        let units = most.min(commit_time.as_micros() as u64 * UNITS_PER_MICRO);
        self.size_units = units.clamp(WINDOW_UNITS_MIN, WINDOW_UNITS_MAX);
    }

    fn remove_command(&mut self, flow: Flow) {
        match self.commands.get_mut(&flow.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.commands.remove(&flow.user)),
        }
    }
}

impl LogWindow {
    /// An empty window.
    pub fn new() -> Arc<LogWindow> {
        Arc::new(LogWindow {
            state: Mutex::new(State {
                // The first commit measures the real size.
                size_units: WINDOW_UNITS_MAX / 4,
                used_units: 0,
                places: 0,
                commands: BTreeMap::new(),
                lanes: BTreeSet::new(),
                waiting: FairQueue::default(),
            }),
        })
    }

    fn place(self: &Arc<Self>, flow: Flow, units: u64) -> Place {
        Place {
            window: self.clone(),
            flow,
            units,
            lane: None,
            alone_since: None,
            commit_time: None,
        }
    }

    /// The least place for a command that examines stored values. Each may take milliseconds if it
    /// is large, so a larger window must not admit more of them.
    pub(crate) fn units_of_values(&self, values: u64) -> u64 {
        match values {
            0 => 0,
            _ => values.min(WINDOW_VALUES) * self.state.lock().size_units / WINDOW_VALUES,
        }
    }

    /// Takes a place for a command.
    ///
    /// # Errors
    /// The command has to wait. A [detached](crate::admission::detached) task must receive its place.
    pub(crate) fn try_enter(
        self: &Arc<Self>,
        flow: Flow,
        units: u64,
        lane: Lane,
    ) -> Result<Place, oneshot::Receiver<Place>> {
        let state = &mut *self.state.lock();
        let commands = state.commands.entry(flow.user).or_default();
        *commands += 1;
        let was_idle = *commands == 1;
        let is_small = units <= SMALL_UNITS_MAX;
        // Commands wait only while the window is full, so this one passes none.
        if state.has_room() {
            let mut place = self.place(flow, units);
            place.alone_since = (is_small && state.used_units == 0).then(Instant::now);
            state.used_units += units;
            state.places += 1;
            return Ok(place);
        }
        let may_use_lane = is_small && (was_idle || lane == Lane::Administration);
        if may_use_lane && state.lanes.insert((flow.tenant, lane)) {
            let mut place = self.place(flow, 0);
            place.lane = Some(lane);
            return Ok(place);
        }
        let (sender, receiver) = oneshot::channel();
        state.waiting.push(flow, (units, sender));
        Err(receiver)
    }

    /// Moves an account back in the queue, because a command has cost more than was estimated.
    pub(crate) fn charge(&self, flow: Flow, units: u64) {
        self.state.lock().waiting.charge(flow, units);
    }
}

impl Place {
    /// Notes that its command was applied just now.
    pub(crate) fn applied(&mut self) {
        self.commit_time = self.alone_since.map(|since| since.elapsed());
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let window = &self.window;
        let mut state = window.state.lock();
        state.remove_command(self.flow);
        state.used_units -= self.units;
        if let Some(lane) = self.lane {
            state.lanes.remove(&(self.flow.tenant, lane));
        } else {
            state.places -= 1;
        }
        if let Some(time) = self.commit_time {
            state.resize(time);
        }
        let mut granted = Vec::new();
        while state.has_room()
            && let Some((flow, (units, sender))) = state.waiting.pop()
        {
            if sender.is_closed() {
                // The call was cancelled.
                state.remove_command(flow);
                continue;
            }
            state.used_units += units;
            state.places += 1;
            state.waiting.charge(flow, units);
            granted.push((sender, window.place(flow, units)));
        }
        drop(state);
        for (sender, place) in granted {
            // If the call was cancelled just now, this drops the place, which needs the lock.
            let _ = sender.send(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_shares::Weight;
    use std::collections::VecDeque;

    const ALICE: Flow = Flow::new(1, 1);
    const BOB: Flow = Flow::new(2, 2);
    const LONG_UNITS: u64 = WINDOW_UNITS_MAX;

    fn enter(window: &Arc<LogWindow>, flow: Flow, units: u64) -> Place {
        window.try_enter(flow, units, Lane::Data).ok().unwrap()
    }

    fn wait(window: &Arc<LogWindow>, flow: Flow, units: u64) -> oneshot::Receiver<Place> {
        window.try_enter(flow, units, Lane::Data).err().unwrap()
    }

    #[test]
    fn a_second_account_makes_no_command_wait_while_the_window_has_room() {
        let window = LogWindow::new();
        let flows = [ALICE, BOB].into_iter().cycle().take(400);
        let _places: Vec<_> = flows.map(|flow| enter(&window, flow, 10)).collect();
    }

    #[test]
    fn competing_long_commands_enter_one_at_a_time_and_cancelled_ones_leave_nothing() {
        let window = LogWindow::new();
        let first = [ALICE; 2].map(|flow| enter(&window, flow, LONG_UNITS));
        let mut backlog: Vec<_> = (0..100).map(|_| wait(&window, ALICE, LONG_UNITS)).collect();
        let mut other = wait(&window, BOB, LONG_UNITS);
        drop(first);
        assert!(other.try_recv().is_err());
        drop(backlog[0].try_recv().unwrap());
        let place = other.try_recv().unwrap();
        assert!(backlog[1].try_recv().is_err());
        drop((backlog, place));
        let state = window.state.lock();
        assert!(state.used_units == 0 && state.commands.is_empty() && state.waiting.is_empty());
    }

    #[test]
    fn each_tenant_has_one_lane_for_idle_users_and_one_for_administration() {
        let window = LogWindow::new();
        let _full = [ALICE; 2].map(|flow| enter(&window, flow, LONG_UNITS));
        wait(&window, ALICE, 1);
        wait(&window, Flow::new(1, 3), SMALL_UNITS_MAX + 1);
        let lane = enter(&window, Flow::new(1, 4), 1);
        wait(&window, Flow::new(1, 5), 1);
        enter(&window, BOB, 1);
        let administer = || window.try_enter(ALICE, 1, Lane::Administration);
        assert!(matches!([administer(), administer()], [Ok(_), Err(_)]));
        drop(lane);
        enter(&window, Flow::new(1, 6), 1);
    }

    #[test]
    fn a_larger_window_admits_no_more_examined_values() {
        for size_units in [WINDOW_UNITS_MIN, WINDOW_UNITS_MAX] {
            let window = LogWindow::new();
            window.state.lock().size_units = size_units;
            let units = window.units_of_values(64);
            let _places = [ALICE; 4].map(|flow| enter(&window, flow, units));
            wait(&window, ALICE, units);
        }
    }

    /// How many of the first 400 places go to alice, if each costs `excess` more than its estimate.
    fn places_of_alice(weight: u64, excess: u64) -> usize {
        let window = LogWindow::new();
        let alice = Flow {
            tenant_weight: Weight::of(Some(weight)),
            ..ALICE
        };
        let mut place = enter(&window, BOB, LONG_UNITS);
        let backlog = |flow| (0..400).map(|_| wait(&window, flow, LONG_UNITS)).collect();
        let mut backlogs: [VecDeque<_>; 2] = [alice, BOB].map(backlog);
        for _ in 0..400 {
            if place.flow == alice {
                window.charge(alice, excess);
            }
            drop(place);
            place = backlogs
                .iter_mut()
                .find_map(|backlog| backlog[0].try_recv().ok())
                .unwrap();
            backlogs[usize::from(place.flow == BOB)].pop_front();
        }
        400 - backlogs[0].len()
    }

    #[test]
    fn a_full_window_is_shared_by_weight_and_by_corrected_cost() {
        assert!(places_of_alice(300, 0).abs_diff(300) <= 1);
        assert!(places_of_alice(100, 2 * LONG_UNITS).abs_diff(100) <= 1);
    }

    #[test]
    fn the_window_follows_the_time_of_commits_without_load() {
        let window = LogWindow::new();
        let size_after = |commits, millis, has_load: bool| {
            for _ in 0..commits {
                let mut place = enter(&window, ALICE, 1);
                let _load = has_load.then(|| enter(&window, BOB, 1));
                place.commit_time = Some(Duration::from_millis(millis));
                drop(place);
            }
            window.state.lock().size_units
        };
        assert_eq!(size_after(1, 1, true), WINDOW_UNITS_MIN);
        assert_eq!(size_after(50, 30, true), WINDOW_UNITS_MIN);
        assert!(size_after(1, 5_000, false) < 2 * WINDOW_UNITS_MIN);
        assert_eq!(size_after(50, 30, false), 60_000);
        assert_eq!(size_after(50, 5_000, false), WINDOW_UNITS_MAX);
    }
}
