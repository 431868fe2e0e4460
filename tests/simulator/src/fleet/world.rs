//! The two clusters, and what the checks remember about them.

use super::cluster::Cluster;
use crate::Counters;
use crate::random::Random;
use holdfast_auth::Caller;
use holdfast_proto::fleet::{BackupState, TransferRequest};
use holdfast_state::{Command, Move, MovePhase, Outcome, Refusal, Tenant, TenantRecord, TenantUid};
use holdfast_storage::TenantId;
use holdfast_storage::backend::StoreView;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

pub(super) const NAME: &str = "acme";
pub(super) const UID: TenantUid = TenantUid(7);
/// Maximum nesting of events that run inside the calls of other events.
const DEPTH_MAX: u32 = 2;

/// A backup of a cluster.
pub(super) struct SavedBackup {
    pub(super) view: StoreView,
    pub(super) cluster_id: u64,
    /// The tenant's number and its latest move, if a restore has the tenant.
    pub(super) tenant: Option<(TenantId, Move)>,
    pub(super) lineage: u64,
    /// The length of [`Side::fences`] at the time of the backup.
    pub(super) fences: usize,
}

/// One of the two clusters, across all its leader changes and restores.
#[derive(Default)]
pub(super) struct Side {
    /// `None` while the cluster is lost.
    pub(super) leader: Option<Rc<Cluster>>,
    pub(super) has_continuous_backup: bool,
    /// Oldest first.
    pub(super) backups: Vec<Rc<SavedBackup>>,
    /// Proposals whose result was lost. They commit before the next command, unless the leader
    /// changes first.
    pub(super) uncommitted: Vec<(TenantId, Command)>,
    /// Requests to this side that are still in the network.
    pub(super) delayed: Vec<TransferRequest>,
    pub(super) is_sending: bool,
    pub(super) knows_of_second_copy: bool,
    /// Identifies the history that this side's copy of the tenant continues. Two sides with the
    /// same lineage must never both accept writes. Only a forced abort, or a restore from a backup
    /// that lacks a move, begins a new lineage.
    pub(super) lineage: u64,
    /// All moves for which this side was fenced.
    pub(super) fences: Vec<Move>,
}

impl Side {
    pub(super) fn backup_state(&self, cluster_id: u64, id: TenantId, move_id: u128) -> BackupState {
        let newest = self
            .backups
            .last()
            .filter(|saved| saved.cluster_id == cluster_id);
        match newest.and_then(|saved| saved.tenant.as_ref()) {
            _ if !self.has_continuous_backup => BackupState::Off,
            Some((saved, last)) if *saved == id && last.id >= move_id => BackupState::Done,
            _ => BackupState::Pending,
        }
    }
}

/// The tenant's state on the source at the time of the fence.
pub(super) struct FencedState {
    pub(super) lineage: u64,
    pub(super) contents: String,
    /// Whether the source has undertaken to keep its copy until the target's backup has one.
    pub(super) is_kept: bool,
}

/// The state of a run. Events run inside each other, so the fields use interior mutability.
pub(super) struct World {
    sides: [RefCell<Side>; 2],
    random: RefCell<Random>,
    /// Unix time.
    pub(super) now: Cell<u64>,
    /// Whether the link between the two clusters is down.
    pub(super) is_cut: Cell<bool>,
    pub(super) has_faults: Cell<bool>,
    /// What each source had when it was fenced, by the id of the move.
    pub(super) sent: RefCell<BTreeMap<u128, FencedState>>,
    pub(super) counters: RefCell<Counters>,
    pub(super) violation: RefCell<Option<String>>,
    depth: Cell<u32>,
    /// The chance of an event inside a call, in percent.
    concurrency: u64,
    traces: bool,
}

impl World {
    pub(super) fn new(seed: u64, traces: bool) -> World {
        let mut random = Random::new(seed);
        let sides = [1, 2].map(|id| {
            RefCell::new(Side {
                leader: Cluster::new(id).ok().map(Rc::new),
                has_continuous_backup: random.percent(80),
                ..Side::default()
            })
        });
        World {
            sides,
            concurrency: *random.pick(&[3, 10, 30]),
            random: RefCell::new(random),
            now: Cell::new(1_000_000),
            is_cut: Cell::new(false),
            has_faults: Cell::new(true),
            sent: RefCell::default(),
            counters: RefCell::default(),
            violation: RefCell::default(),
            depth: Cell::new(0),
            traces,
        }
    }

    pub(super) fn side(&self, side: usize) -> RefMut<'_, Side> {
        self.sides[side].borrow_mut()
    }

    pub(super) fn cluster(&self, side: usize) -> Option<Rc<Cluster>> {
        self.side(side).leader.clone()
    }

    pub(super) fn tenant(&self, side: usize) -> Option<(Arc<Tenant>, Arc<TenantRecord>)> {
        self.cluster(side)?.find(UID)
    }

    pub(super) fn last_move(&self, side: usize) -> Option<Move> {
        self.tenant(side)?.1.last_move.as_deref().cloned()
    }

    /// Whether the tenant's root can make a side accept writes. This is derived from the phase of
    /// the move, independently of the server's own rules.
    pub(super) fn serves(&self, side: usize) -> bool {
        use MovePhase::{Aborted, Copying, Following, Received};
        self.tenant(side).is_some_and(|(_, record)| {
            !record.is_deleted()
                && matches!(
                    record.move_phase(),
                    None | Some(Copying | Following | Aborted | Received)
                )
        })
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    /// A number that no other call returns.
    pub(super) fn unique_number(&self) -> u64 {
        self.now.set(self.now.get() + 1);
        self.now.get()
    }

    pub(super) fn is_faulty(&self, percent: u64) -> bool {
        self.has_faults.get() && self.below(100) < percent
    }

    /// Sometimes runs other events inside the current call, to simulate concurrency.
    pub(super) fn interleave(&self) {
        while self.depth.get() < DEPTH_MAX && self.is_faulty(self.concurrency) {
            self.depth.set(self.depth.get() + 1);
            self.event();
            self.depth.set(self.depth.get() - 1);
        }
    }

    /// Commits what a leader has proposed without a result.
    pub(super) fn commit_pending(&self, side: usize) {
        let pending = std::mem::take(&mut self.side(side).uncommitted);
        for (tenant, command) in pending {
            drop(self.apply(side, tenant, &Caller::Server, &command));
        }
    }

    /// Applies a command, and checks the world.
    pub(super) fn apply(
        &self,
        side: usize,
        tenant: TenantId,
        caller: &Caller,
        command: &Command,
    ) -> Outcome {
        self.commit_pending(side);
        let cluster = self.cluster(side).ok_or(Refusal::UnhealthyCluster)?;
        let before = self.last_move(side).map(|last| last.phase);
        let outcome = cluster.apply(tenant, caller, command);
        self.trace(side, || {
            format!(
                "{:.200} -> {:?}",
                format!("{command:?}"),
                outcome.as_ref().err()
            )
        });
        self.check_transition(side, &cluster, before);
        outcome
    }

    pub(super) fn trace(&self, side: usize, text: impl FnOnce() -> String) {
        if self.traces && self.violation.borrow().is_none() {
            let phases = [0, 1].map(|side| self.last_move(side).map(|last| last.phase));
            println!("{phases:?} side {side}: {}", text());
        }
    }

    pub(super) fn require(&self, holds: bool, violation: &str) {
        if !holds {
            self.violation
                .borrow_mut()
                .get_or_insert_with(|| violation.to_owned());
        }
    }
}
