//! A state machine whose commands are numbers, and the other inputs of a core.

use bytes::Bytes;
use holdfast_consensus::{APPLY_COST_MAX, Admission, CoreOptions, Members, Observer, StateMachine};
use holdfast_storage::LogPosition;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

/// A number with one of these changes the member whose id is in its lowest bits. It must be
/// proposed as a membership change.
pub(crate) const VOTER: u32 = CHANGE | 1 << 30;
pub(crate) const LEARNER: u32 = CHANGE | 1 << 29;
pub(crate) const REMOVE: u32 = CHANGE | 1 << 28;

/// An entry with this number is not applied until a test sets [`Machine::takes_long`]. It then
/// costs [`Machine::long_cost`].
pub(crate) const LONG: u32 = 1 << 27;

const CHANGE: u32 = 1 << 31;
const KIND: u32 = 0xf << 28;
const ID: u32 = 0xffff;

/// The applied entries and the members. This is also the content of a snapshot.
#[derive(Clone, Default)]
pub(crate) struct State {
    /// In order, including the empty ones with which leaders begin.
    pub(crate) entries: Vec<(LogPosition, Bytes)>,
    pub(crate) members: Members,
}

impl State {
    /// The state before the first entry.
    pub(crate) fn of(voters: &[u64]) -> Arc<Mutex<State>> {
        Arc::new(Mutex::new(State {
            entries: Vec::new(),
            members: Members {
                voters: voters.to_vec(),
                learners: Vec::new(),
            },
        }))
    }

    pub(crate) fn position(&self) -> LogPosition {
        self.entries
            .last()
            .map_or(LogPosition::default(), |(position, _)| *position)
    }

    /// All commands in their order, without changes of members.
    pub(crate) fn numbers(&self) -> Vec<u32> {
        self.entries
            .iter()
            .flat_map(|(_, data)| numbers(data))
            .filter(|number| number & CHANGE == 0)
            .collect()
    }

    fn change(&mut self, kind: u32, id: u64) -> Result<(), String> {
        let members = &mut self.members;
        members.voters.retain(|voter| *voter != id);
        members.learners.retain(|learner| *learner != id);
        match kind {
            VOTER => members.voters.push(id),
            LEARNER => members.learners.push(id),
            REMOVE => {}
            _ => return Err(format!("no change is of the kind {kind:#x}")),
        }
        members.voters.sort_unstable();
        members.learners.sort_unstable();
        Ok(())
    }
}

pub(crate) fn numbers(data: &[u8]) -> impl Iterator<Item = u32> {
    let (numbers, _) = data.as_chunks();
    numbers.iter().map(|number| u32::from_le_bytes(*number))
}

/// An entry is a list of numbers (u32 LE), each with an outcome.
pub(crate) struct Machine<O> {
    /// Shared with the test, because it outlives the machine, as a store outlives a process.
    pub(crate) state: Arc<Mutex<State>>,
    /// How often this member became the leader.
    pub(crate) led: usize,
    /// Whether the machine accepts entries with [`LONG`] now.
    pub(crate) takes_long: bool,
    /// The cost that the machine reports for each [`LONG`].
    pub(crate) long_cost: u64,
    /// The result of the admission check's `is_behind`.
    pub(crate) is_behind: Arc<AtomicBool>,
    /// The outcome of a number that was applied with the entry at this position.
    outcome: fn(LogPosition, u32) -> O,
}

impl<O> Machine<O> {
    pub(crate) fn new(state: &Arc<Mutex<State>>, outcome: fn(LogPosition, u32) -> O) -> Machine<O> {
        Machine {
            state: state.clone(),
            led: 0,
            takes_long: false,
            long_cost: APPLY_COST_MAX,
            is_behind: Arc::default(),
            outcome,
        }
    }
}

/// See [`Machine::is_behind`].
pub(crate) struct TestAdmission(Arc<AtomicBool>);

impl Admission for TestAdmission {
    fn check(&self, _from: u64, data: &Bytes) -> Result<(), String> {
        if data.len().is_multiple_of(4) {
            Ok(())
        } else {
            Err("half a number".to_owned())
        }
    }

    fn is_behind(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl<O: Send + 'static> StateMachine for Machine<O> {
    type Outcome = O;
    type View = State;
    type Incoming = State;
    type Admission = TestAdmission;

    fn admission(&self) -> TestAdmission {
        TestAdmission(self.is_behind.clone())
    }

    fn command_lengths(data: &Bytes) -> Vec<usize> {
        numbers(data).map(|_| 4).collect()
    }

    fn can_apply(&self, data: &Bytes) -> bool {
        self.takes_long || numbers(data).all(|number| number != LONG)
    }

    fn describe(incoming: &State) -> (LogPosition, Members) {
        (incoming.position(), incoming.members.clone())
    }

    fn apply(
        &mut self,
        position: LogPosition,
        data: Bytes,
        _: bool,
        outcomes: &mut Vec<O>,
    ) -> Result<u64, String> {
        self.admission().check(0, &data)?;
        let mut state = self.state.lock();
        for number in numbers(&data) {
            outcomes.push((self.outcome)(position, number));
            if number & CHANGE != 0 {
                state.change(number & KIND, u64::from(number & ID))?;
            }
        }
        let long = numbers(&data).filter(|number| *number == LONG).count();
        state.entries.push((position, data));
        Ok(long as u64 * self.long_cost)
    }

    fn members(&self) -> Members {
        self.state.lock().members.clone()
    }

    fn view(&mut self) -> Result<State, String> {
        Ok(self.state.lock().clone())
    }

    fn install(&mut self, position: LogPosition, incoming: State) -> Result<(), String> {
        assert_eq!(incoming.position(), position);
        *self.state.lock() = incoming;
        Ok(())
    }

    fn mark_snapshot_recorded(&mut self) -> Result<(), String> {
        Ok(())
    }

    fn lead(&mut self) {
        self.led += 1;
    }

    fn follow(&mut self) {}
}

/// Counts the syncs and bytes of the log.
#[derive(Default)]
pub(crate) struct LogCounter {
    pub(crate) syncs: AtomicUsize,
    pub(crate) bytes: AtomicUsize,
}

impl Observer for LogCounter {
    fn synced(&self, _: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }

    fn appended(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The options of member 1, which is the only one.
pub(crate) fn core_options() -> CoreOptions {
    CoreOptions {
        member: 1,
        incarnation: 1,
        election_ticks: 10,
        heartbeat_ticks: 1,
        pre_vote: true,
        advance_first_election: false,
        request_timeout_ticks: 70,
        keep_entries: 0,
        keep_bytes: 0,
        seed: 1,
    }
}
