//! Applies entries between the rounds of the watch hub, and in the middle of them. To simulate a
//! race on one thread, a planned action runs just before one of the hub's queries to the state.

use crate::replica::{received, replica};
use bytes::Bytes;
use holdfast_auth::{Caller, Denied, KeyRange};
use holdfast_state::watch::History;
use holdfast_state::{Command, Machine, Outcome, Tenants};
use holdfast_storage::lease::Millis;
use holdfast_storage::{LogPosition, Revision, Row, TenantId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

pub(crate) type Entry = Vec<(Caller, Command)>;

/// An action that is planned for the machine.
pub(crate) enum PlannedAction {
    Apply(Entry),
    /// See [`Applier::install`].
    Install(Vec<Entry>, bool),
}

/// The gap between a replaced state and the received one.
pub(crate) struct Gap {
    /// Logical times, shared with entries and requests: when the gap began, and when the state was
    /// replaced.
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The revision before it.
    pub(crate) before: i64,
    /// Whether users or roles were changed in the gap.
    pub(crate) auth_changed: bool,
}

/// An entry with its responses.
pub(crate) struct Applied {
    /// A logical time, shared by entries and requests.
    pub(crate) at: u64,
    pub(crate) commands: Entry,
    pub(crate) outcomes: Vec<Outcome>,
}

/// Stands between the hub and the state, and counts the hub's queries.
pub(crate) struct Applier {
    pub(crate) machine: Mutex<Machine>,
    pub(crate) tenants: Arc<Tenants>,
    compacted: Arc<AtomicI64>,
    index: AtomicU64,
    time: AtomicU64,
    /// After how many queries which action is carried out.
    planned: Mutex<Option<(usize, PlannedAction)>>,
    applied: Mutex<Vec<Applied>>,
    gaps: Mutex<Vec<Gap>>,
}

impl Applier {
    pub(crate) fn new(machine: Machine, compacted: Arc<AtomicI64>) -> Applier {
        Applier {
            tenants: machine.tenants().clone(),
            machine: Mutex::new(machine),
            compacted,
            index: AtomicU64::new(1),
            time: AtomicU64::new(0),
            planned: Mutex::default(),
            applied: Mutex::default(),
            gaps: Mutex::default(),
        }
    }

    fn next_position(&self) -> LogPosition {
        LogPosition {
            index: self.index.fetch_add(1, Ordering::SeqCst) + 1,
            term: 1,
        }
    }

    pub(crate) fn next_time(&self) -> u64 {
        self.time.fetch_add(1, Ordering::SeqCst)
    }

    pub(crate) fn apply(&self, commands: &[(Caller, Command)]) {
        let mut machine = self.machine.lock();
        self.apply_to(&mut machine, commands);
        self.note_compacted();
    }

    fn apply_to(&self, machine: &mut Machine, commands: &[(Caller, Command)]) {
        let mut entry = Vec::new();
        for (caller, command) in commands {
            command.encode(TenantId::DEFAULT, caller, &mut entry);
        }
        let (at, position) = (self.next_time(), self.next_position());
        let mut outcomes = Vec::new();
        let entry = Bytes::from(entry);
        machine
            .apply(position, entry, Millis(0), &mut outcomes)
            .unwrap();
        let commands = commands.to_vec();
        self.applied.lock().push(Applied {
            at,
            commands,
            outcomes,
        });
    }

    fn note_compacted(&self) {
        let tenant = self.tenants.get(TenantId::DEFAULT).unwrap();
        self.compacted.store(tenant.compacted(), Ordering::SeqCst);
    }

    /// Another member applies the entries, and perhaps removes compacted rows. Then the machine
    /// receives that member's state.
    pub(crate) fn install(&self, entries: &[Entry], prune: bool) {
        let mut machine = self.machine.lock();
        let tenant = self.tenants.get(TenantId::DEFAULT).unwrap();
        let auth_version = || (tenant.auth().is_enabled(), tenant.auth().revision());
        let (from, before, auth) = (self.next_time(), tenant.revision(), auth_version());
        let mut ahead = replica(&machine);
        // An entry of raft itself, so that the other member is always ahead.
        let position = self.next_position();
        ahead
            .apply(position, Bytes::new(), Millis(0), &mut Vec::new())
            .unwrap();
        for entry in entries {
            self.apply_to(&mut ahead, entry);
        }
        let theirs = ahead.tenants().get(TenantId::DEFAULT).unwrap();
        if prune {
            let (dropped, _) = theirs.index.prune(usize::MAX);
            ahead.drop_rows(&theirs, dropped, holdfast_state::RowBytes::default());
        }
        let incoming = received(self.tenants.store(), ahead.tenants().store());
        machine.install(incoming, Millis(0)).unwrap();
        self.note_compacted();
        let auth_changed = auth_version() != auth;
        self.gaps.lock().push(Gap {
            from,
            to: self.next_time(),
            before,
            auth_changed,
        });
    }

    fn execute(&self, planned: PlannedAction) {
        match planned {
            PlannedAction::Apply(entry) => self.apply(&entry),
            PlannedAction::Install(entries, prune) => self.install(&entries, prune),
        }
    }

    pub(crate) fn plan(&self, after: usize, what: PlannedAction) {
        let before = self.planned.lock().replace((after, what));
        if let Some((_, before)) = before {
            self.execute(before);
        }
    }

    /// Carries out the planned action if that has not happened yet. Returns whether anything was
    /// applied in the middle of the round.
    pub(crate) fn finish_plan(&self) -> bool {
        let left = self.planned.lock().take();
        if let Some((_, planned)) = left {
            self.execute(planned);
        }
        !self.applied.lock().is_empty() || !self.gaps.lock().is_empty()
    }

    pub(crate) fn take_gaps(&self) -> Vec<Gap> {
        std::mem::take(&mut self.gaps.lock())
    }

    pub(crate) fn take_applied(&self) -> Vec<Applied> {
        std::mem::take(&mut self.applied.lock())
    }

    /// Counts one query of the hub, and carries out the planned action if it is due.
    fn count_query(&self) {
        let due = {
            let mut planned = self.planned.lock();
            match planned.as_mut() {
                Some((after @ 1.., _)) => {
                    *after -= 1;
                    None
                }
                _ => planned.take(),
            }
        };
        if let Some((_, planned)) = due {
            self.execute(planned);
        }
    }
}

impl History for Applier {
    fn revision(&self, tenant: TenantId) -> i64 {
        self.count_query();
        self.tenants.revision(tenant)
    }

    fn compacted(&self, tenant: TenantId) -> i64 {
        self.count_query();
        self.tenants.compacted(tenant)
    }

    fn published(&self, tenant: TenantId) -> i64 {
        self.count_query();
        self.tenants.published(tenant)
    }

    fn scan(
        &self,
        tenant: TenantId,
        from: i64,
        through: i64,
        visit: &mut dyn FnMut(Row) -> bool,
    ) -> Result<(), String> {
        self.count_query();
        self.tenants.scan(tenant, from, through, visit)
    }

    fn before(
        &self,
        tenant: TenantId,
        key: &[u8],
        main: i64,
    ) -> Result<Option<Row>, holdfast_state::Refusal> {
        self.count_query();
        self.tenants.before(tenant, key, main)
    }

    fn may_watch(&self, tenant: TenantId, caller: &Caller, keys: &KeyRange) -> Result<(), Denied> {
        self.count_query();
        self.tenants.may_watch(tenant, caller, keys)
    }

    fn row(
        &self,
        tenant: TenantId,
        revision: Revision,
    ) -> Result<Option<Row>, holdfast_state::Refusal> {
        self.count_query();
        self.tenants.row(tenant, revision)
    }
}
