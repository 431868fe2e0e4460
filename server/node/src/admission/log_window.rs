//! The fair queue of clients' commands before the log.
//!
//! Entries are applied in order, so a command waits for all that entered the log before it.
//! Therefore only a window of request units is in flight, and other commands wait here, where
//! accounts are served by weight: the algorithm SFQ(D) of Jin, Chase and Kaur (2004).
//!
//! *Request units* measure the estimated cost of a command: a small put has about 18. A *flow* is
//! an account's identity and weight in a fair queue.
//!
//! A command holds a [`WindowPermit`] until it is applied, or queued in its tenant's backlog. So
//! when the store, applying or a follower of the quorum falls behind, the window stays full, and
//! commands wait in this fair queue instead of in the log.

use holdfast_runtime::shares::{FairQueue, Flow};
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
/// The largest command that may use a [`ReservedLane`]: about 10 KB.
const SMALL_UNITS_MAX: u64 = 100;
/// The number of compared or sorted values that fill a window of any size.
const WINDOW_VALUES: u64 = 256;

/// Limits the commands between their submission and their result.
pub struct LogWindow {
    state: Mutex<WindowState>,
}

/// A reserved slot by which one small command can bypass a full window. Each tenant has one of each
/// kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReservedLane {
    /// For keys and leases, if the account has no other command waiting or in flight.
    Data,
    /// For users, roles, alarms, members and tenants.
    Administration,
}

struct WindowState {
    /// The size of the window: see [`WindowState::resize`].
    size_units: u64,
    /// The sum of the units of all permits.
    used_units: u64,
    /// The number of permits, without those for lanes.
    permits: usize,
    /// The number of commands that each account has waiting or in flight, if any.
    command_counts: BTreeMap<u64, usize>,
    /// The lanes in use, by tenant.
    lanes: BTreeSet<(u64, ReservedLane)>,
    /// The commands that wait, each with its units and the channel for its permit.
    waiting: FairQueue<(u64, oneshot::Sender<WindowPermit>)>,
}

/// A command's part of the window, until this is dropped.
pub(crate) struct WindowPermit {
    window: Arc<LogWindow>,
    flow: Flow,
    units: u64,
    lane: Option<ReservedLane>,
    /// When the permit was granted, if the command is small and found the window empty. Only such
    /// commands measure the commit time.
    alone_since: Option<Instant>,
    commit_time: Option<Duration>,
}

impl WindowState {
    /// Whether the next command may enter, whatever its cost. If only one account has commands, it
    /// may always have two in flight, so that the second is written to the log while the first is
    /// applied.
    fn has_room(&self) -> bool {
        self.used_units < self.size_units || (self.permits < 2 && self.command_counts.len() == 1)
    }

    /// Sizes the window as a bandwidth-delay product, `commit time × UNITS_PER_MICRO`: commits of 5
    /// ms give 10,000 units. So slow disks and distant members do not limit the throughput.
    ///
    /// The window shrinks at once. It grows by at most an eighth, and only after a command that was
    /// alone, because a full window itself makes commits slower.
    fn resize(&mut self, commit_time: Duration) {
        let max_units = match self.used_units {
            0 => self.size_units + self.size_units / 8,
            _ => self.size_units,
        };
        let units = max_units.min(commit_time.as_micros() as u64 * UNITS_PER_MICRO);
        self.size_units = units.clamp(WINDOW_UNITS_MIN, WINDOW_UNITS_MAX);
    }

    fn remove_command(&mut self, flow: Flow) {
        match self.command_counts.get_mut(&flow.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.command_counts.remove(&flow.user)),
        }
    }
}

impl LogWindow {
    /// An empty window.
    pub fn new() -> Arc<LogWindow> {
        Arc::new(LogWindow {
            state: Mutex::new(WindowState {
                // The first commit measures the real size.
                size_units: WINDOW_UNITS_MAX / 4,
                used_units: 0,
                permits: 0,
                command_counts: BTreeMap::new(),
                lanes: BTreeSet::new(),
                waiting: FairQueue::default(),
            }),
        })
    }

    fn new_permit(self: &Arc<Self>, flow: Flow, units: u64) -> WindowPermit {
        WindowPermit {
            window: self.clone(),
            flow,
            units,
            lane: None,
            alone_since: None,
            commit_time: None,
        }
    }

    /// The minimum units of a command that compares or sorts stored values: 64 values take a
    /// quarter of the window, whatever its size. Each value may take milliseconds if it is large,
    /// so a larger window must not admit more of them.
    pub(crate) fn units_of_values(&self, values: u64) -> u64 {
        match values {
            0 => 0,
            _ => values.min(WINDOW_VALUES) * self.state.lock().size_units / WINDOW_VALUES,
        }
    }

    /// Takes a permit for a command of `units`. If the window is full, a small command may use
    /// `lane`.
    ///
    /// # Errors
    /// The command has to wait, and the receiver gets its permit later. Await it in a
    /// [detached](crate::admission::detached) task, so that a delayed handler holds no permit.
    pub(crate) fn try_enter(
        self: &Arc<Self>,
        flow: Flow,
        units: u64,
        lane: ReservedLane,
    ) -> Result<WindowPermit, oneshot::Receiver<WindowPermit>> {
        let state = &mut *self.state.lock();
        let command_counts = state.command_counts.entry(flow.user).or_default();
        *command_counts += 1;
        let was_idle = *command_counts == 1;
        let is_small = units <= SMALL_UNITS_MAX;
        // Commands wait only while the window is full, so this one overtakes none.
        if state.has_room() {
            let mut permit = self.new_permit(flow, units);
            permit.alone_since = (is_small && state.used_units == 0).then(Instant::now);
            state.used_units += units;
            state.permits += 1;
            return Ok(permit);
        }
        let may_use_lane = is_small && (was_idle || lane == ReservedLane::Administration);
        if may_use_lane && state.lanes.insert((flow.tenant, lane)) {
            let mut permit = self.new_permit(flow, 0);
            permit.lane = Some(lane);
            return Ok(permit);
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

impl WindowPermit {
    /// Records that the command was applied just now, which may resize the window.
    pub(crate) fn mark_applied(&mut self) {
        self.commit_time = self.alone_since.map(|since| since.elapsed());
    }
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let window = &self.window;
        let mut state = window.state.lock();
        state.remove_command(self.flow);
        state.used_units -= self.units;
        if let Some(lane) = self.lane {
            state.lanes.remove(&(self.flow.tenant, lane));
        } else {
            state.permits -= 1;
        }
        if let Some(time) = self.commit_time {
            state.resize(time);
        }
        // Give the free room to waiting commands, in fair order.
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
            state.permits += 1;
            state.waiting.charge(flow, units);
            granted.push((sender, window.new_permit(flow, units)));
        }
        drop(state);
        for (sender, permit) in granted {
            // If the call was cancelled just now, this drops the permit, which takes the lock.
            let _ = sender.send(permit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_runtime::shares::Weight;
    use std::collections::VecDeque;

    const ALICE: Flow = Flow::new(1, 1);
    const BOB: Flow = Flow::new(2, 2);
    const LONG_UNITS: u64 = WINDOW_UNITS_MAX;

    fn enter(window: &Arc<LogWindow>, flow: Flow, units: u64) -> WindowPermit {
        window
            .try_enter(flow, units, ReservedLane::Data)
            .ok()
            .unwrap()
    }

    fn wait(window: &Arc<LogWindow>, flow: Flow, units: u64) -> oneshot::Receiver<WindowPermit> {
        window
            .try_enter(flow, units, ReservedLane::Data)
            .err()
            .unwrap()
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
        let permit = other.try_recv().unwrap();
        assert!(backlog[1].try_recv().is_err());
        drop((backlog, permit));
        let state = window.state.lock();
        assert!(
            state.used_units == 0 && state.command_counts.is_empty() && state.waiting.is_empty()
        );
    }

    #[test]
    fn each_tenant_has_one_lane_for_idle_users_and_one_for_administration() {
        let window = LogWindow::new();
        let _full = [ALICE; 2].map(|flow| enter(&window, flow, LONG_UNITS));
        // Neither a busy user nor a large command may use the lane for data.
        wait(&window, ALICE, 1);
        wait(&window, Flow::new(1, 3), SMALL_UNITS_MAX + 1);
        // An idle user may, but only one in each tenant.
        let lane = enter(&window, Flow::new(1, 4), 1);
        wait(&window, Flow::new(1, 5), 1);
        enter(&window, BOB, 1);
        // The lane for administration takes one command, even from a busy user.
        let administer = || window.try_enter(ALICE, 1, ReservedLane::Administration);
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

    /// How many of the first 400 permits go to alice, if each of her commands costs `excess` more
    /// than its estimate.
    fn permits_of_alice(weight: u64, excess: u64) -> usize {
        let window = LogWindow::new();
        let alice = Flow {
            tenant_weight: Weight::of(Some(weight)),
            ..ALICE
        };
        let mut permit = enter(&window, BOB, LONG_UNITS);
        let backlog = |flow| (0..400).map(|_| wait(&window, flow, LONG_UNITS)).collect();
        let mut backlogs: [VecDeque<_>; 2] = [alice, BOB].map(backlog);
        for _ in 0..400 {
            if permit.flow == alice {
                window.charge(alice, excess);
            }
            drop(permit);
            permit = backlogs
                .iter_mut()
                .find_map(|backlog| backlog[0].try_recv().ok())
                .unwrap();
            backlogs[usize::from(permit.flow == BOB)].pop_front();
        }
        400 - backlogs[0].len()
    }

    #[test]
    fn a_full_window_is_shared_by_weight_and_by_corrected_cost() {
        assert!(permits_of_alice(300, 0).abs_diff(300) <= 1);
        assert!(permits_of_alice(100, 2 * LONG_UNITS).abs_diff(100) <= 1);
    }

    #[test]
    fn the_window_follows_the_time_of_commits_without_load() {
        let window = LogWindow::new();
        let size_after = |commits, millis, has_load: bool| {
            for _ in 0..commits {
                let mut permit = enter(&window, ALICE, 1);
                let _load = has_load.then(|| enter(&window, BOB, 1));
                permit.commit_time = Some(Duration::from_millis(millis));
                drop(permit);
            }
            window.state.lock().size_units
        };
        // Under load the window shrinks, but does not grow.
        assert_eq!(size_after(1, 1, true), WINDOW_UNITS_MIN);
        assert_eq!(size_after(50, 30, true), WINDOW_UNITS_MIN);
        // Without load it grows in small steps, up to its maximum.
        assert!(size_after(1, 5_000, false) < 2 * WINDOW_UNITS_MIN);
        assert_eq!(size_after(50, 30, false), 60_000);
        assert_eq!(size_after(50, 5_000, false), WINDOW_UNITS_MAX);
    }
}
