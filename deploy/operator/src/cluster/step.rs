//! Decides the one next step from an observation, without memory of earlier steps.

use std::collections::BTreeSet;

/// A link to a process that vanished counts as working for 5 s. So the links to a member are
/// trusted only when it has run for longer.
const LINK_SETTLE_SECONDS: i64 = 7;
/// A pod is not deleted more often than this in order to end its back-off.
const RETRY_SECONDS: i64 = 10;
/// The reason while the data claim of a removed member must stay.
pub(super) const KEEPING_VOLUME: &str = "KeepingVolume";

/// The state of a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub(super) wanted: u32,
    pub(super) replicas: u32,
    pub(super) is_founded: bool,
    /// From a linearizable read. `None` means no quorum, and the membership is then unknown.
    pub(super) cluster_id: Option<u64>,
    /// One for each possible ordinal.
    pub(super) slots: Vec<Slot>,
}

/// The member, pod and data claim of one ordinal.
#[derive(Clone, Debug, Default)]
pub(super) struct Slot {
    pub(super) ordinal: u32,
    pub(super) member: Option<u64>,
    pub(super) is_learner: bool,
    pub(super) is_leader: bool,
    pub(super) process: Process,
    pub(super) pod_age_seconds: i64,
    pub(super) has_restarted: bool,
    pub(super) is_outdated: bool,
    pub(super) is_founder: bool,
    /// The pod is ready, and has caught up: it has just served a linearizable read as `member`.
    pub(super) is_healthy: bool,
    /// The pod is ready, or was so recently that a node may still route clients to it.
    pub(super) is_endpoint: bool,
    /// The members to which this one has a stream.
    pub(super) links: BTreeSet<u64>,
    /// Its own verdict and the cause, if it is degraded or unavailable.
    pub(super) sickness: Option<String>,
    /// On the leader: why the condition `BackedUp` is false.
    pub(super) backup_problem: Option<&'static str>,
    /// Its metrics were read, and show no damaged tenant.
    pub(super) has_all_tenants: bool,
    pub(super) has_claim: bool,
    /// The member of this cluster whose data the claim is known to have.
    pub(super) claim_owner: Option<u64>,
}

/// What the kubelet reports about the server's container.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Process {
    /// The pod is missing or terminating.
    #[default]
    Absent,
    Pending,
    /// The pod's restore from a backup is running.
    Restoring,
    Running {
        seconds: i64,
    },
    Failed,
    /// It has no data, and could not join.
    CannotJoin,
    /// It found that the data of `member` is lost. A remaining identity file prevents a new join.
    LostData {
        member: u64,
        has_identity: bool,
    },
}

/// Each step has the ordinal to which it applies, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    RecordFounding,
    RecordClaimOwner(u32),
    /// Has the number of pods.
    SetReplicas(u32),
    AddLearner(u32),
    Promote(u32),
    Remove(u32),
    /// Removes a member whose claim has no data, and can serve its successor.
    RemoveEmpty(u32),
    /// Deletes the data claim of a removed member, and its pod.
    DiscardData(u32),
    Restart(u32),
    /// Has the reason for the condition.
    Wait(&'static str),
    Done,
}

impl Slot {
    pub(super) fn is_running(&self) -> bool {
        matches!(self.process, Process::Running { .. })
    }

    pub(super) fn lacks_data(&self) -> bool {
        matches!(self.process, Process::CannotJoin | Process::LostData { .. })
    }

    pub(super) fn reaches(&self, other: &Slot) -> bool {
        self.ordinal == other.ordinal || other.member.is_some_and(|id| self.links.contains(&id))
    }
}

impl View {
    pub(super) fn members(&self) -> impl DoubleEndedIterator<Item = &Slot> + Clone {
        self.slots.iter().filter(|slot| slot.member.is_some())
    }

    pub(super) fn pods(&self) -> impl Iterator<Item = &Slot> {
        self.slots
            .iter()
            .filter(|slot| slot.ordinal < self.replicas)
    }

    /// Whether tenants may be placed: there is a quorum, and no pod could found a second cluster.
    pub(super) fn is_available(&self) -> bool {
        self.cluster_id.is_some() && !self.is_founding()
    }

    fn is_founding(&self) -> bool {
        !self.is_founded || self.slots.iter().any(|slot| slot.is_founder)
    }

    /// Whether these members have caught up, and have links to each other in both directions.
    fn are_connected(&self, chosen: impl Fn(&Slot) -> bool) -> bool {
        let group = self.members().filter(|slot| chosen(slot));
        group
            .clone()
            .all(|from| from.is_healthy && group.clone().all(|to| from.reaches(to)))
    }

    /// Whether these members can go on without the others.
    fn can_continue(&self, remains: impl Fn(&Slot) -> bool) -> bool {
        // A cluster that is being founded has no clients that a pause would disturb.
        let least = if self.is_founding() {
            i64::MIN
        } else {
            LINK_SETTLE_SECONDS
        };
        let is_settled =
            |slot: &Slot| matches!(slot.process, Process::Running { seconds } if seconds >= least);
        self.are_connected(&remains) && self.members().filter(|slot| remains(slot)).all(is_settled)
    }
}

pub(super) fn decide(view: &View) -> Step {
    if view.cluster_id.is_none() {
        let reason = if view.is_founding() {
            "Founding"
        } else {
            "NoQuorum"
        };
        return repair_pod(view).unwrap_or(Step::Wait(reason));
    }
    if !view.is_founded {
        return Step::RecordFounding;
    }
    // No member starts in the directory of an interrupted restore.
    if view.pods().any(|slot| slot.process == Process::Restoring) {
        return Step::Wait("Founding");
    }
    let rules = [
        follow_membership,
        remove_lost,
        repair_pod,
        end_back_off,
        finish_learner,
        grow,
        shrink,
        upgrade,
    ];
    let step = rules.iter().find_map(|rule| rule(view));
    step.unwrap_or_else(|| match view.are_connected(|_| true) {
        _ if view.is_founding() => Step::Wait("Founding"),
        true => Step::Done,
        false => Step::Wait("Degraded"),
    })
}

/// A pod starts after its member was added, and stops after its member was removed.
fn follow_membership(view: &View) -> Option<Step> {
    let needed = view.members().next_back()?.ordinal + 1;
    if view.replicas < needed || view.replicas > needed.max(view.wanted) {
        // A removed member exits by itself, so no preStop hook keeps the pod's address.
        let mut surplus = view.pods().filter(|slot| slot.ordinal >= needed);
        return Some(match surplus.any(|slot| slot.is_endpoint) {
            true => Step::Wait("RemovingMember"),
            false => Step::SetReplicas(needed),
        });
    }
    let mut healthy = view
        .members()
        .filter(|slot| slot.is_healthy && slot.has_claim);
    let unrecorded = healthy.find(|slot| slot.claim_owner != slot.member)?;
    Some(Step::RecordClaimOwner(unrecorded.ordinal))
}

/// Only the member's own report counts as a loss. An unreachable member may return with its data.
fn remove_lost(view: &View) -> Option<Step> {
    view.members().find_map(|slot| match slot.process {
        Process::LostData {
            member,
            has_identity,
        } if slot.member == Some(member) => Some(match has_identity {
            true => Step::Remove(slot.ordinal),
            false => Step::RemoveEmpty(slot.ordinal),
        }),
        _ => None,
    })
}

/// Replaces pods that add nothing to a quorum, so that a corrected spec takes effect.
fn repair_pod(view: &View) -> Option<Step> {
    // An old pod that has crashed may recover, unlike a new one with a bad image or setting.
    let is_template_suspect = view.pods().any(|slot| {
        let works = slot.is_healthy || (slot.is_running() && !slot.has_restarted);
        !slot.is_outdated && !works && !slot.lacks_data()
    });
    let mut present = view.pods().filter(|slot| slot.process != Process::Absent);
    let found = present.find(|slot| {
        let is_down = !slot.is_running() || (view.replicas == 1 && !slot.is_healthy);
        let is_expendable =
            !view.is_founded || slot.is_learner || (is_down && !is_template_suspect);
        // A pod that was created while its claim was terminating may never get a new one.
        let is_stuck = slot.process == Process::Pending && !slot.has_claim;
        (slot.is_outdated && is_expendable) || (is_stuck && slot.pod_age_seconds >= RETRY_SECONDS)
    })?;
    Some(Step::Restart(found.ordinal))
}

/// A pod that failed before it could join would wait up to five minutes for its next start.
fn end_back_off(view: &View) -> Option<Step> {
    let found = view
        .members()
        .find(|slot| slot.lacks_data() && slot.pod_age_seconds >= RETRY_SECONDS)?;
    Some(Step::Restart(found.ordinal))
}

fn finish_learner(view: &View) -> Option<Step> {
    let learner = view.members().find(|slot| slot.is_learner)?;
    let mut voters = view.members().filter(|slot| slot.is_healthy);
    Some(if learner.ordinal >= view.wanted {
        Step::Remove(learner.ordinal)
    } else if learner.is_running()
        && voters.all(|voter| voter.reaches(learner) && learner.reaches(voter))
    {
        // The leader refuses this until the learner has caught up.
        Step::Promote(learner.ordinal)
    } else {
        Step::Wait("AddingMember")
    })
}

fn grow(view: &View) -> Option<Step> {
    let vacant = view
        .slots
        .iter()
        .find(|slot| slot.ordinal < view.wanted && slot.member.is_none())?;
    // A removed member's volume may have the last good copy of a tenant.
    let is_expendable = vacant.lacks_data()
        || view
            .members()
            .any(|slot| slot.is_healthy && slot.has_all_tenants);
    Some(match vacant.claim_owner {
        Some(_) if !is_expendable => Step::Wait(KEEPING_VOLUME),
        Some(_) => Step::DiscardData(vacant.ordinal),
        None => Step::AddLearner(vacant.ordinal),
    })
}

fn shrink(view: &View) -> Option<Step> {
    let surplus = view.members().filter(|slot| slot.ordinal >= view.wanted);
    let next = surplus.max_by_key(|slot| (!slot.is_healthy, slot.ordinal))?;
    // Two unhealthy surplus members must not wait for each other.
    let remains = |slot: &Slot| {
        slot.ordinal != next.ordinal && (slot.ordinal < view.wanted || slot.is_healthy)
    };
    Some(match view.can_continue(remains) {
        true => Step::Remove(next.ordinal),
        false => Step::Wait("RemovingMember"),
    })
}

/// The leader is last, and transfers its leadership when it stops.
fn upgrade(view: &View) -> Option<Step> {
    let outdated = view.members().filter(|slot| slot.is_outdated);
    let next = outdated.max_by_key(|slot| (!slot.is_healthy, !slot.is_leader, slot.ordinal))?;
    let knows_leader = view.members().any(|slot| slot.is_leader);
    Some(
        match knows_leader && view.can_continue(|slot| slot.ordinal != next.ordinal) {
            true => Step::Restart(next.ordinal),
            false if view.is_founding() => Step::Wait("Founding"),
            false => Step::Wait("Upgrading"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::Step::*;
    use super::*;

    /// A member's id is its ordinal, and member 2 leads.
    fn healthy(members: u32) -> View {
        let slot = |ordinal: u32| match ordinal < members {
            true => Slot {
                ordinal,
                member: Some(ordinal.into()),
                is_leader: ordinal == 2,
                process: Process::Running { seconds: 60 },
                pod_age_seconds: 60,
                is_healthy: true,
                links: (0..7).collect(),
                has_all_tenants: true,
                has_claim: true,
                claim_owner: Some(ordinal.into()),
                ..Slot::default()
            },
            false => Slot {
                ordinal,
                ..Slot::default()
            },
        };
        View {
            wanted: members,
            replicas: members,
            is_founded: true,
            cluster_id: Some(1),
            slots: (0..7).map(slot).collect(),
        }
    }

    impl View {
        /// Makes a change, and checks the step that follows.
        #[track_caller]
        fn check(mut self, change: impl FnOnce(&mut View), step: Step) -> View {
            change(&mut self);
            assert_eq!(decide(&self), step);
            self
        }

        fn stop(&mut self, ordinal: usize, process: Process) {
            self.slots[ordinal].process = process;
            self.slots[ordinal].is_healthy = false;
        }

        fn change_spec(&mut self) {
            self.slots
                .iter_mut()
                .for_each(|slot| slot.is_outdated = true);
        }

        fn add_learner(&mut self, ordinal: usize) {
            self.slots[ordinal].member = Some(6);
            self.slots[ordinal].is_learner = true;
        }
    }

    #[test]
    fn a_cluster_is_not_ready_while_a_pod_could_found_another() {
        let view = healthy(3)
            .check(|v| v.is_founded = false, RecordFounding)
            .check(|v| v.slots[0].is_founder = true, RecordFounding)
            .check(|v| v.is_founded = true, Wait("Founding"));
        assert!(!view.is_available());
    }

    #[test]
    fn the_slowest_restore_is_not_interrupted() {
        healthy(3)
            .check(View::change_spec, Restart(1))
            .check(|v| v.stop(1, Process::Restoring), Wait("Founding"));
    }

    #[test]
    fn an_upgrade_restarts_the_leader_last() {
        healthy(3)
            .check(View::change_spec, Restart(1))
            .check(|v| v.slots[1].is_outdated = false, Restart(0))
            .check(|v| v.slots[0].is_outdated = false, Restart(2))
            .check(|v| v.slots[2].is_outdated = false, Done);
    }

    #[test]
    fn a_member_stops_only_if_all_others_have_caught_up_and_reach_each_other() {
        let faults: [fn(&mut View); 5] = [
            |v| v.slots[0].links.retain(|id| *id != 1),
            |v| v.slots[1].links.retain(|id| *id != 0),
            |v| v.slots[0].is_healthy = false,
            |v| v.slots[0].process = Process::Running { seconds: 1 },
            |v| v.stop(0, Process::Absent),
        ];
        for fault in faults {
            let view = healthy(5).check(|v| v.slots[2].is_outdated = true, Restart(2));
            view.check(fault, Wait("Upgrading"));
        }
    }

    #[test]
    fn a_bad_spec_stops_after_one_pod_and_its_correction_repairs_that_pod() {
        let stuck = healthy(5)
            .check(|v| v.stop(1, Process::Failed), Wait("Degraded"))
            .check(View::change_spec, Restart(1))
            .check(|v| v.slots[1].is_outdated = false, Wait("Upgrading"));
        stuck.clone().check(View::change_spec, Restart(1));
        stuck.check(|v| v.stop(0, Process::Failed), Wait("Upgrading"));
    }

    #[test]
    fn a_member_that_lost_its_data_is_replaced_only_with_a_quorum() {
        let lost = Process::LostData {
            member: 1,
            has_identity: false,
        };
        healthy(3)
            .check(|v| v.cluster_id = None, Wait("NoQuorum"))
            .check(|v| v.stop(1, lost), Wait("NoQuorum"))
            .check(|v| v.cluster_id = Some(1), RemoveEmpty(1))
            .check(|v| v.slots[1].claim_owner = None, RemoveEmpty(1))
            .check(|v| v.slots[1].member = None, AddLearner(1))
            .check(|v| v.add_learner(1), Restart(1))
            .check(|v| v.stop(1, Process::Pending), Wait("AddingMember"))
            .check(|v| v.stop(1, Process::Running { seconds: 1 }), Promote(1));
    }

    #[test]
    fn the_pod_of_a_removed_member_stays_until_it_has_left_the_services() {
        healthy(5)
            .check(|v| v.slots[3].is_endpoint = true, Done)
            .check(|v| v.slots[4].is_endpoint = true, Done)
            .check(|v| v.wanted = 3, Remove(4))
            .check(|v| v.slots[4].member = None, Wait("RemovingMember"))
            .check(|v| v.slots[4].is_endpoint = false, SetReplicas(4));
    }

    #[test]
    fn a_removed_members_volume_stays_until_a_member_has_all_tenants() {
        let waiting = healthy(3)
            .check(|v| v.slots[1].member = None, DiscardData(1))
            .check(|v| v.slots[0].has_all_tenants = false, DiscardData(1))
            .check(|v| v.slots[2].has_all_tenants = false, Wait(KEEPING_VOLUME));
        waiting
            .clone()
            .check(|v| v.stop(1, Process::CannotJoin), DiscardData(1));
        waiting.check(|v| v.slots[1].claim_owner = None, AddLearner(1));
    }

    #[test]
    fn running_members_without_a_quorum_are_left_alone() {
        healthy(3)
            .check(|v| v.cluster_id = None, Wait("NoQuorum"))
            .check(|v| v.wanted = 1, Wait("NoQuorum"))
            .check(View::change_spec, Wait("NoQuorum"));
    }

    #[test]
    fn scaling_changes_the_membership_before_the_pods() {
        healthy(5)
            .check(|v| v.wanted = 3, Remove(4))
            .check(|v| v.slots[4].member = None, SetReplicas(4))
            .check(|v| v.replicas = 4, Remove(3))
            .check(|v| v.stop(0, Process::Failed), Wait("RemovingMember"))
            .check(|v| v.wanted = 5, DiscardData(4))
            .check(|v| v.slots[4].claim_owner = None, AddLearner(4))
            .check(|v| v.add_learner(4), SetReplicas(5));
    }
}
