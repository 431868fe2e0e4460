//! Damages the rows of neighbours, and repairs them. A repair makes one step in each round of
//! background work, so that commands, crashes, snapshots and elections come between its steps.
//!
//! A *neighbour* is a tenant other than `default`.

use crate::node::{CLUSTER, Input, Process};
use crate::upkeep::sorted;
use crate::world::World;
use holdfast_state::{Command, QuarantineCause, Repair, RepairError, RepairedState};
use holdfast_storage::TenantId;
use holdfast_storage::backend::IncomingStore;
use holdfast_storage::snapshot::SnapshotReader;

/// A repair in progress.
pub(crate) struct RepairAttempt {
    repair: Repair,
    step: Step,
    /// The term and the compacted revision when the repair started.
    term: u64,
    compacted: i64,
}

/// The last completed step of a repair: it has begun, another member's copy was received, or that
/// copy was installed, and some of the waiting commands were replayed on it.
enum Step {
    Started,
    Copied(IncomingStore),
    Installed(RepairedState),
}

impl World {
    /// Half of the runs with neighbours and several members have damage.
    pub(crate) fn has_damage(&self) -> bool {
        self.plan.neighbours && self.plan.voters > 1 && self.seed % 2 == 1
    }

    pub(crate) fn damage_and_repair(&mut self, slot: usize) {
        let has_damage = self.has_damage();
        let Some(mut process) = self.nodes[slot].process.take_if(|_| has_damage) else {
            return;
        };
        // The first member is rarely damaged, so that a good copy usually exists.
        self.damage_and_detect(slot, &mut process, if slot == 0 { 1 } else { 20 });
        process.repair = match process.repair.take() {
            None => self.begin_repair(&mut process),
            Some(attempt) if self.random.percent(40) => Some(attempt),
            Some(attempt) => self.continue_repair(&mut process, attempt),
        };
        let repaired = process.repair.as_ref().map(|it| it.repair.tenant.id);
        self.nodes[slot].process = Some(process);
        self.wake(slot);
        if let Some(tenant) = repaired.filter(|_| !self.faults_ended) {
            self.disturb_repair(slot, tenant);
        }
    }

    /// Injects a fault during a repair. Repairs are so short that random faults rarely hit one.
    fn disturb_repair(&mut self, slot: usize, tenant: TenantId) {
        match (self.random.below(10), self.leader()) {
            (0, _) if self.plan.crashes => self.crash(slot),
            (1, Some(leader)) if self.plan.transfers => {
                let to = self.random.pick(&self.nodes).id;
                self.push_input(leader, Input::Transfer(to));
            }
            (2..=5, Some(leader)) => {
                let revision = self.oracle().neighbours.revision(tenant);
                self.propose_if_leader(leader, tenant, &Command::Compact { revision });
            }
            _ => {}
        }
    }

    /// Damages each neighbour with a chance of `percent`. Sometimes also scrubs a neighbour, and
    /// quarantines it if the scrub finds damage.
    fn damage_and_detect(&mut self, slot: usize, process: &mut Process, percent: u64) {
        let disk = self.nodes[slot].store.clone();
        let tenants = process.replica.tenants.clone();
        let may_damage = !self.faults_ended;
        for tenant in sorted(&tenants).into_iter().skip(1) {
            if may_damage && self.random.percent(percent) {
                let is_done = disk.damage(tenants.store(), tenant.id, |_| self.random.percent(50));
                self.oracle().counters.damages += u64::from(is_done);
            }
            // As after a start with `--quarantine-tenants`.
            if may_damage && self.random.percent(3) {
                tenant.quarantine.begin(QuarantineCause::Requested, "held");
            }
            // Otherwise the damage is detected later, by a command or when the index is loaded.
            if (self.faults_ended || self.random.percent(15))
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

    fn begin_repair(&mut self, process: &mut Process) -> Option<RepairAttempt> {
        let tenant = process.replica.tenants.quarantined().pop()?;
        let machine = process.replica.core.machine().machine();
        if self.random.percent(15) {
            machine.drop_waiting_commands(&tenant);
            return None;
        }
        let repair = machine.begin_repair(&tenant)?;
        let step = match repair.reload(true, process.clock()) {
            Ok(state) => Step::Installed(state),
            Err(_) => Step::Started,
        };
        Some(RepairAttempt {
            repair,
            step,
            term: process.replica.core.status().term(),
            compacted: self.oracle().neighbours.compacted(tenant.id),
        })
    }

    /// Makes the next step. Returns `None` when the repair has finished or was abandoned.
    fn continue_repair(
        &mut self,
        process: &mut Process,
        attempt: RepairAttempt,
    ) -> Option<RepairAttempt> {
        let repair = &attempt.repair;
        let step = match attempt.step {
            Step::Started => Step::Copied(self.copy(process, repair)?),
            Step::Copied(copy) => match repair.install(&copy, process.clock()) {
                Ok(state) => Step::Installed(state),
                Err(RepairError::Ahead) => Step::Copied(copy),
                Err(RepairError::Behind | RepairError::Obsolete | RepairError::Store(_)) => {
                    return None;
                }
                Err(error) => {
                    self.report_violation(|| {
                        format!("a member has sent an unusable copy: {error}")
                    });
                    return None;
                }
            },
            Step::Installed(state) => {
                while repair.replay_next(&state, process.clock()).ok()? {
                    self.oracle().counters.commands_replayed += 1;
                    if self.random.percent(5) {
                        let step = Step::Installed(state);
                        return Some(RepairAttempt { step, ..attempt });
                    }
                }
                process
                    .replica
                    .core
                    .machine()
                    .finish_repair(repair, &state)
                    .ok()?;
                let oracle = &mut *self.oracle();
                let compacted = oracle.neighbours.compacted(repair.tenant.id);
                oracle.counters.repairs += 1;
                oracle.counters.repairs_across_terms +=
                    u64::from(process.replica.core.status().term() != attempt.term);
                oracle.counters.repairs_across_compactions +=
                    u64::from(compacted > attempt.compacted);
                return None;
            }
        };
        Some(RepairAttempt { step, ..attempt })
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

    /// Whether a member has a quarantined tenant of which another member has a current copy.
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
