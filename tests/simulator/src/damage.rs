//! Damages the rows of neighbours, and repairs them. A repair makes one step in each round of
//! background work, so that commands, crashes, snapshots and elections come between its steps.

use crate::node::{CLUSTER, Input, Process};
use crate::upkeep::sorted;
use crate::world::World;
use holdfast_state::{Command, QuarantineCause, Repair, RepairError, RepairedState};
use holdfast_storage::TenantId;
use holdfast_storage::backend::IncomingStore;
use holdfast_storage::level::SECOND_LEVEL;
use holdfast_storage::snapshot::SnapshotReader;

/// A repair in progress.
pub(crate) struct Attempt {
    repair: Repair,
    step: Step,
    /// At the begin.
    term: u64,
    compacted: i64,
}

enum Step {
    Begun,
    Copied(IncomingStore),
    Installed(Box<RepairedState>),
}

impl World {
    /// Half of the runs with neighbours and several members have damage.
    pub(crate) fn has_damage(&self) -> bool {
        self.plan.neighbours && self.plan.voters > 1 && self.seed % 2 == 1
    }

    pub(crate) fn damage_and_repair(&mut self, place: usize) {
        let has_damage = self.has_damage();
        let Some(mut process) = self.nodes[place].process.take_if(|_| has_damage) else {
            return;
        };
        // So one member usually has a good copy.
        self.damage_and_detect(&mut process, if place == 0 { 1 } else { 20 });
        process.repair = match process.repair.take() {
            None => self.begin_repair(&mut process),
            Some(attempt) if self.random.percent(40) => Some(attempt),
            Some(attempt) => self.continue_repair(&mut process, attempt),
        };
        let repaired = process.repair.as_ref().map(|it| it.repair.tenant.id);
        self.nodes[place].process = Some(process);
        self.wake(place);
        if let Some(tenant) = repaired.filter(|_| !self.calm) {
            self.disturb_repair(place, tenant);
        }
    }

    /// Repairs are too short for the random faults to meet many of them.
    fn disturb_repair(&mut self, place: usize, tenant: TenantId) {
        match (self.random.below(10), self.leader()) {
            (0, _) if self.plan.crashes => self.crash(place),
            (1, Some(leader)) if self.plan.transfers => {
                let to = self.random.pick(&self.nodes).id;
                self.give(leader, Input::Transfer(to));
            }
            (2..=5, Some(leader)) => {
                let revision = self.truth().neighbours.revision(tenant);
                self.propose_if_leader(leader, tenant, &Command::Compact { revision });
            }
            _ => {}
        }
    }

    fn damage_and_detect(&mut self, process: &mut Process, percent: u64) {
        let tenants = process.replica.tenants.clone();
        let may_damage = !self.calm && tenants.members().level() >= SECOND_LEVEL;
        for tenant in sorted(&tenants).into_iter().skip(1) {
            if may_damage && self.random.percent(percent) {
                let is_done = tenants
                    .store()
                    .inject_damage(tenant.id, |_| self.random.percent(50));
                self.truth().counters.damages += u64::from(is_done);
            }
            // Otherwise a command or the load of the index finds it.
            if (self.calm || self.random.percent(15))
                && let Err(error) = tenants.store().scrub(tenant.id)
            {
                tenant
                    .quarantine
                    .begin(QuarantineCause::Damaged, &error.to_string());
            }
        }
        process
            .replica
            .core
            .machine()
            .machine()
            .record_quarantines();
    }

    fn begin_repair(&mut self, process: &mut Process) -> Option<Attempt> {
        let tenant = process.replica.tenants.quarantined().pop()?;
        let machine = process.replica.core.machine().machine();
        let repair = machine.begin_repair(&tenant)?;
        if self.random.percent(15) {
            let keys = repair.waiting_commands().ok()?;
            machine.drop_waiting_commands(repair, keys);
            return None;
        }
        Some(Attempt {
            repair,
            step: Step::Begun,
            term: process.replica.core.status().term(),
            compacted: self.truth().neighbours.compacted(tenant.id),
        })
    }

    fn continue_repair(&mut self, process: &mut Process, attempt: Attempt) -> Option<Attempt> {
        let repair = &attempt.repair;
        let step = match attempt.step {
            Step::Begun => Step::Copied(self.copy(process, repair)?),
            Step::Copied(copy) => match repair.install(&copy, process.clock()) {
                Ok(state) => Step::Installed(Box::new(state)),
                Err(RepairError::Ahead) => Step::Copied(copy),
                Err(RepairError::Behind | RepairError::Obsolete | RepairError::Store(_)) => {
                    return None;
                }
                Err(error) => {
                    self.violated(|| format!("a member has sent an unusable copy: {error}"));
                    return None;
                }
            },
            Step::Installed(state) => {
                process
                    .replica
                    .core
                    .machine()
                    .finish_repair(repair, *state)
                    .ok()?;
                let truth = &mut *self.truth();
                let compacted = truth.neighbours.compacted(repair.tenant.id);
                truth.counters.repairs += 1;
                truth.counters.repairs_across_terms +=
                    u64::from(process.replica.core.status().term() != attempt.term);
                truth.counters.repairs_across_compactions +=
                    u64::from(compacted > attempt.compacted);
                return None;
            }
        };
        Some(Attempt { step, ..attempt })
    }

    /// The copy of a random member, if it runs and can read one. It may lag.
    fn copy(&mut self, receiver: &Process, repair: &Repair) -> Option<IncomingStore> {
        let source = &self
            .random
            .pick(&self.nodes)
            .process
            .as_ref()?
            .replica
            .tenants;
        let id = repair.tenant.id;
        let view = source.view_for_repair(&*source.get(id)?, 0)?;
        let mut installer = receiver
            .replica
            .tenants
            .store()
            .incoming_tenant(CLUSTER)
            .ok()?;
        for piece in SnapshotReader::of_tenant(view, CLUSTER, id).ok()? {
            installer.push(&piece.ok()?).ok()?;
        }
        installer.finish().ok()
    }

    /// Whether a member has a tenant in quarantine that another one has a current copy of.
    pub(crate) fn awaits_repair(&self, process: &Process) -> bool {
        let has_copy = |other: &Process, id: TenantId| {
            let tenants = &other.replica.tenants;
            tenants.get(id).is_some_and(|tenant| {
                tenants
                    .view_for_repair(&tenant, process.dispatched())
                    .is_some()
            })
        };
        process.replica.tenants.quarantined().iter().any(|tenant| {
            self.nodes
                .iter()
                .flat_map(|node| &node.process)
                .any(|other| has_copy(other, tenant.id))
        })
    }
}
