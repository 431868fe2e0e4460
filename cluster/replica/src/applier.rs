//! Connects the tenants' state machine to the raft driver.

use crate::admission::LogAdmission;
use bytes::Bytes;
use holdfast_consensus::{Members, StateMachine};
use holdfast_state::{
    APPLIED_ROWS_MAX, Command, Dispatched, INLINE_COST_MAX, IncomingState, Machine, Membership,
    Repair, RepairError, RepairedState,
};
use holdfast_storage::LogPosition;
use holdfast_storage::backend::StoreView;
use holdfast_storage::lease::Millis;
use holdfast_storage::planted::{Defect, is_planted};

/// Notified of changes to the state, on the thread that applies them. Also provides the time.
pub trait Observer: Send + 'static {
    /// Current time of the clock for leases.
    fn now(&self) -> Millis;

    /// Whether the next entry must wait, because too many rows wait for the store.
    fn holds_entries(&self, machine: &Machine) -> bool {
        let _ = machine;
        false
    }

    /// Called before an entry is applied.
    fn before_apply(&mut self, machine: &Machine, position: LogPosition) {
        let _ = (machine, position);
    }

    /// Whether the outcomes must be complete when they are applied, even if no client waits for
    /// them.
    fn needs_responses(&self) -> bool {
        false
    }

    /// Called after an entry was applied, with its outcomes. What they return of keys and values is
    /// left out if no client waits for it, unless the observer [needs](Observer::needs_responses)
    /// it.
    fn after_apply(
        &mut self,
        machine: &Machine,
        position: LogPosition,
        data: &Bytes,
        outcomes: &[Dispatched],
    );

    /// Called before a snapshot replaces the state.
    fn before_install(&mut self, machine: &Machine) {
        let _ = machine;
    }

    /// Called after the replacement. `is_done` is false if it failed.
    fn after_install(&mut self, machine: &Machine, position: LogPosition, is_done: bool);

    /// Called when a view of the state is taken for a snapshot.
    fn on_snapshot_view(&mut self, machine: &Machine) {
        let _ = machine;
    }

    /// The argument of [`Machine::set_inline_cost_max`] for an entry.
    fn inline_cost_max(&self, _: LogPosition) -> u64 {
        INLINE_COST_MAX
    }
}

/// Connects the tenants' state machine to the raft driver.
pub struct Applier<O> {
    machine: Machine,
    admission: LogAdmission,
    lease_extension: Millis,
    observer: O,
}

impl<O: Observer> Applier<O> {
    /// A new leader extends all leases by `lease_extension`, because the previous leader may have
    /// renewed some before it noticed the change.
    pub fn new(
        mut machine: Machine,
        admission: LogAdmission,
        lease_extension: Millis,
        observer: O,
    ) -> Applier<O> {
        if !observer.needs_responses() {
            machine.defer_rows_after(APPLIED_ROWS_MAX);
        }
        Applier {
            machine,
            admission,
            lease_extension,
            observer,
        }
    }

    /// The state machine.
    pub fn machine(&mut self) -> &mut Machine {
        &mut self.machine
    }

    /// See [`Machine::finish_repair`].
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn finish_repair(
        &mut self,
        repair: &Repair,
        state: &RepairedState,
    ) -> Result<(), RepairError> {
        self.machine
            .finish_repair(repair, state, self.observer.now(), self.lease_extension)
    }

    /// Passes the observer and the state to a function.
    pub fn observe(&self, inspect: impl FnOnce(&O, &Machine)) {
        inspect(&self.observer, &self.machine);
    }
}

impl<O: Observer> StateMachine for Applier<O> {
    type Outcome = Dispatched;
    type View = StoreView;
    type Incoming = IncomingState;
    type Admission = LogAdmission;

    fn admission(&self) -> LogAdmission {
        self.admission.clone()
    }

    fn command_lengths(data: &Bytes) -> Vec<usize> {
        Command::lengths(data)
    }

    fn can_apply(&self, data: &Bytes) -> bool {
        !self.observer.holds_entries(&self.machine) && self.machine.can_dispatch(data)
    }

    fn unfinished_index(&self) -> Option<u64> {
        self.machine.backlogs().oldest_index()
    }

    fn can_install(&self, incoming: &IncomingState) -> bool {
        incoming.oldest_index() > self.machine.position().index
    }

    fn apply(
        &mut self,
        position: LogPosition,
        data: Bytes,
        is_awaited: bool,
        outcomes: &mut Vec<Dispatched>,
    ) -> Result<u64, String> {
        let (
            Applier {
                machine, observer, ..
            },
            before,
        ) = (self, outcomes.len());
        observer.before_apply(machine, position);
        machine.keep_responses(is_awaited || observer.needs_responses());
        machine.set_inline_cost_max(observer.inline_cost_max(position));
        let dispatched = machine.dispatch(position, &data, observer.now(), outcomes);
        dispatched.map_err(|error| error.to_string())?;
        let new = &outcomes[before..];
        observer.after_apply(machine, position, &data, new);
        Ok(new
            .iter()
            .map(|one| 1 + one.applied().map_or(0, |applied| applied.cost))
            .sum())
    }

    fn describe(incoming: &IncomingState) -> (LogPosition, Members) {
        (incoming.position(), to_raft_members(incoming.members()))
    }

    fn members(&self) -> Members {
        to_raft_members(&self.machine.tenants().members())
    }

    fn view(&mut self) -> Result<StoreView, String> {
        self.observer.on_snapshot_view(&self.machine);
        Ok(self.machine.tenants().store().view())
    }

    fn install(&mut self, position: LogPosition, incoming: IncomingState) -> Result<(), String> {
        if incoming.position() != position {
            return Err("the snapshot's index or term differs from its message".to_owned());
        }
        self.observer.before_install(&self.machine);
        let installed = self.machine.install_state(incoming, self.observer.now());
        self.observer
            .after_install(&self.machine, position, installed.is_ok());
        installed.map_err(|error| error.to_string())
    }

    fn mark_snapshot_recorded(&mut self) -> Result<(), String> {
        let store = self.machine.tenants().store();
        store.confirm_install().map_err(|error| error.to_string())
    }

    fn lead(&mut self) {
        if is_planted(Defect::LeadershipNotTold) {
            return;
        }
        self.machine
            .promote_leases(self.observer.now(), self.lease_extension);
    }

    fn follow(&mut self) {
        self.machine.demote_leases();
    }
}

/// Converts the member list to Raft's configuration.
pub fn to_raft_members(members: &Membership) -> Members {
    Members {
        voters: members.voters(),
        learners: members.learners(),
    }
}
