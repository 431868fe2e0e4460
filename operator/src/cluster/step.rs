//! Decides the one next step from an observation, without memory of earlier steps.
//!
//! The operator can stop at any time, so it keeps no plan. [`decide`] tries its rules in order, and
//! returns the step of the first rule that applies. Repairs come before scaling, and scaling before
//! upgrades. Without a quorum, only pods are repaired, and the membership stays unchanged.
//!
//! An *ordinal* is the number of a pod in the StatefulSet. A *claim* is a PersistentVolumeClaim. A
//! *link* is a working peer stream from one member to another. `record.rs` defines *founding*.

use std::collections::BTreeSet;

/// A link to a process that vanished counts as working for 5 s. So the links to a member are
/// trusted only when it has run for longer.
const LINK_SETTLE_SECONDS: i64 = 7;
/// A pod is not deleted more often than this in order to end its back-off.
const RETRY_SECONDS: i64 = 10;
/// The reason while the data claim of a removed or damaged member must stay.
pub(super) const KEEPING_VOLUME: &str = "KeepingVolume";
/// The reason while a member runs on a data claim that will vanish with its pod.
pub(super) const CLAIM_DELETED: &str = "ClaimDeleted";

/// The state of a cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterView {
    /// The number of members in the spec.
    pub(super) wanted: u32,
    /// The number of pods in the StatefulSet.
    pub(super) replicas: u32,
    pub(super) is_founded: bool,
    /// From a linearizable read. `None` means no quorum, and the membership is then unknown.
    pub(super) cluster_id: Option<u64>,
    /// One for each possible ordinal.
    pub(super) slots: Vec<MemberSlot>,
}

/// The member, pod and data claim of one ordinal.
#[derive(Clone, Debug, Default)]
pub(super) struct MemberSlot {
    pub(super) ordinal: u32,
    /// The id of the member with this ordinal's peer URL, if the cluster has one.
    pub(super) member: Option<u64>,
    pub(super) is_learner: bool,
    pub(super) is_leader: bool,
    pub(super) process: ProcessState,
    pub(super) pod_age_seconds: i64,
    pub(super) has_restarted: bool,
    /// The pod was created from an earlier template.
    pub(super) is_outdated: bool,
    /// The pod may start with `--initial-cluster-state=new`.
    pub(super) is_founder: bool,
    /// The pod is ready, and has caught up: it has just served a linearizable read as `member`.
    pub(super) is_healthy: bool,
    /// The pod is ready, or was so recently that a node may still route clients to it.
    pub(super) is_endpoint: bool,
    /// The members to which this one has a stream.
    pub(super) links: BTreeSet<u64>,
    /// The member's own health verdict and its cause, if it is degraded or unavailable.
    pub(super) health_problem: Option<String>,
    /// On the leader: why the condition `BackedUp` is false.
    pub(super) backup_problem: Option<&'static str>,
    /// On the leader: the backup has all changes before this second.
    pub(super) backed_up_until_unix: Option<i64>,
    /// The member's health report was read, and shows no damaged tenant.
    pub(super) has_all_tenants: bool,
    /// The member runs, but could not start again, because its root key is unavailable.
    pub(super) lacks_root_key: bool,
    pub(super) has_claim: bool,
    /// The claim is terminating. Kubernetes keeps it while the pod exists.
    pub(super) is_claim_deleted: bool,
    /// The member of this cluster whose data the claim is known to have.
    pub(super) claim_owner: Option<u64>,
}

/// What the kubelet reports about the server's container.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum ProcessState {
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
    /// The server cannot repair its raft log. Its store may be intact.
    LogDamaged,
    /// The server has no data, and could not join the cluster.
    CannotJoin,
    /// The server found that the data of `member` is lost. A remaining identity file prevents a new
    /// join.
    LostData {
        member: u64,
        has_identity: bool,
    },
}

/// One action of the controller. The number is an ordinal, except in `SetReplicas`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    RecordFounding,
    RecordClaimOwner(u32),
    /// Scales the StatefulSet to this number of pods.
    SetReplicas(u32),
    AddLearner(u32),
    Promote(u32),
    Remove(u32),
    /// Removes a member whose claim has no data, so that the next member can reuse the claim.
    RemoveEmpty(u32),
    /// Deletes the data claim of a removed member, and its pod.
    DiscardData(u32),
    Restart(u32),
    /// Does nothing. The text is the reason of the condition `Ready`.
    Wait(&'static str),
    Done,
}

impl MemberSlot {
    pub(super) fn is_running(&self) -> bool {
        matches!(self.process, ProcessState::Running { .. })
    }

    pub(super) fn lacks_data(&self) -> bool {
        matches!(
            self.process,
            ProcessState::CannotJoin | ProcessState::LostData { .. }
        )
    }

    pub(super) fn reaches(&self, other: &MemberSlot) -> bool {
        self.ordinal == other.ordinal || other.member.is_some_and(|id| self.links.contains(&id))
    }
}

impl ClusterView {
    pub(super) fn members(&self) -> impl DoubleEndedIterator<Item = &MemberSlot> + Clone {
        self.slots.iter().filter(|slot| slot.member.is_some())
    }

    pub(super) fn pods(&self) -> impl Iterator<Item = &MemberSlot> {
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

    fn has_complete_member(&self) -> bool {
        self.members()
            .any(|slot| slot.is_healthy && slot.has_all_tenants)
    }

    /// Whether these members have caught up, and have links to each other in both directions.
    fn are_connected(&self, chosen: impl Fn(&MemberSlot) -> bool) -> bool {
        let group = self.members().filter(|slot| chosen(slot));
        group
            .clone()
            .all(|from| from.is_healthy && group.clone().all(|to| from.reaches(to)))
    }

    /// Whether these members can go on without the others.
    fn can_continue(&self, remains: impl Fn(&MemberSlot) -> bool) -> bool {
        // A cluster that is being founded has no clients that a pause would disturb.
        let min_seconds = if self.is_founding() {
            i64::MIN
        } else {
            LINK_SETTLE_SECONDS
        };
        let is_settled = |slot: &MemberSlot| match slot.process {
            ProcessState::Running { seconds } => seconds >= min_seconds,
            _ => false,
        };
        self.are_connected(&remains) && self.members().filter(|slot| remains(slot)).all(is_settled)
    }
}

pub(super) fn decide(view: &ClusterView) -> Step {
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
    if view
        .pods()
        .any(|slot| slot.process == ProcessState::Restoring)
    {
        return Step::Wait("Founding");
    }
    let rules = [
        follow_membership,
        remove_lost,
        repair_pod,
        end_back_off,
        finish_learner,
        grow,
        remove_damaged,
        keep_deleted_claim,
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
fn follow_membership(view: &ClusterView) -> Option<Step> {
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
fn remove_lost(view: &ClusterView) -> Option<Step> {
    view.members().find_map(|slot| match slot.process {
        ProcessState::LostData {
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
fn repair_pod(view: &ClusterView) -> Option<Step> {
    // An old pod that has crashed may recover, unlike a new one with a bad image or setting.
    let is_template_suspect = view.pods().any(|slot| {
        let works = slot.is_healthy || (slot.is_running() && !slot.has_restarted);
        !slot.is_outdated && !works && !slot.lacks_data()
    });
    let mut present = view
        .pods()
        .filter(|slot| slot.process != ProcessState::Absent);
    let found = present.find(|slot| {
        // An outdated pod is replaced at once if the cluster does not depend on it.
        let is_down = !slot.is_running() || (view.replicas == 1 && !slot.is_healthy);
        let is_expendable =
            !view.is_founded || slot.is_learner || (is_down && !is_template_suspect);
        // A pod that was created while its claim was terminating may never get a new one.
        let is_stuck = slot.process == ProcessState::Pending && !slot.has_claim;
        (slot.is_outdated && is_expendable && !slot.is_claim_deleted)
            || (is_stuck && slot.pod_age_seconds >= RETRY_SECONDS)
    })?;
    Some(Step::Restart(found.ordinal))
}

/// A pod that failed before it could join would wait up to five minutes for its next start.
fn end_back_off(view: &ClusterView) -> Option<Step> {
    let found = view
        .members()
        .find(|slot| slot.lacks_data() && slot.pod_age_seconds >= RETRY_SECONDS)?;
    Some(Step::Restart(found.ordinal))
}

/// Promotes a learner once it has links to all healthy voters, or removes a surplus or damaged one.
fn finish_learner(view: &ClusterView) -> Option<Step> {
    let learner = view.members().find(|slot| slot.is_learner)?;
    let mut voters = view.members().filter(|slot| slot.is_healthy);
    Some(
        if learner.ordinal >= view.wanted || learner.process == ProcessState::LogDamaged {
            Step::Remove(learner.ordinal)
        } else if learner.is_running()
            && voters.all(|voter| voter.reaches(learner) && learner.reaches(voter))
        {
            // The leader refuses this until the learner has caught up.
            Step::Promote(learner.ordinal)
        } else {
            Step::Wait("AddingMember")
        },
    )
}

/// Adds a learner at the lowest vacant ordinal, after deleting the data of a former member there.
fn grow(view: &ClusterView) -> Option<Step> {
    let vacant = view
        .slots
        .iter()
        .find(|slot| slot.ordinal < view.wanted && slot.member.is_none())?;
    // A removed member's volume may have the last good copy of a tenant.
    let is_expendable = vacant.lacks_data() || view.has_complete_member();
    Some(match vacant.claim_owner {
        Some(_) if !is_expendable => Step::Wait(KEEPING_VOLUME),
        Some(_) => Step::DiscardData(vacant.ordinal),
        None => Step::AddLearner(vacant.ordinal),
    })
}

/// Removes a member with a damaged log, so that [`grow`] replaces it. The earlier rules complete
/// each replacement before the next one begins.
fn remove_damaged(view: &ClusterView) -> Option<Step> {
    let is_damaged = |slot: &MemberSlot| slot.process == ProcessState::LogDamaged;
    let damaged = view.members().find(|slot| is_damaged(slot))?;
    let step = match view.has_complete_member() {
        true => Step::Remove(damaged.ordinal),
        false => Step::Wait(KEEPING_VOLUME),
    };
    view.can_continue(|slot| !is_damaged(slot)).then_some(step)
}

/// A restart would complete the deletion of the claim, which may have been a mistake.
fn keep_deleted_claim(view: &ClusterView) -> Option<Step> {
    let is_at_risk = |slot: &MemberSlot| slot.is_claim_deleted && slot.is_running();
    view.members()
        .any(is_at_risk)
        .then_some(Step::Wait(CLAIM_DELETED))
}

/// Removes one member beyond the wanted number: unhealthy ones first, then the highest ordinal.
fn shrink(view: &ClusterView) -> Option<Step> {
    let surplus = view.members().filter(|slot| slot.ordinal >= view.wanted);
    let next = surplus.max_by_key(|slot| (!slot.is_healthy, slot.ordinal))?;
    // Two unhealthy surplus members must not wait for each other.
    let remains = |slot: &MemberSlot| {
        slot.ordinal != next.ordinal && (slot.ordinal < view.wanted || slot.is_healthy)
    };
    Some(match view.can_continue(remains) {
        true => Step::Remove(next.ordinal),
        false => Step::Wait("RemovingMember"),
    })
}

/// Restarts one outdated pod. The leader is last, and transfers its leadership when it stops.
fn upgrade(view: &ClusterView) -> Option<Step> {
    let outdated = view.members().filter(|slot| slot.is_outdated);
    let next = outdated.max_by_key(|slot| (!slot.is_healthy, !slot.is_leader, slot.ordinal))?;
    let knows_leader = view.members().any(|slot| slot.is_leader);
    let may_stop = knows_leader && !next.lacks_root_key;
    Some(
        match may_stop && view.can_continue(|slot| slot.ordinal != next.ordinal) {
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
    fn healthy(members: u32) -> ClusterView {
        let slot = |ordinal: u32| match ordinal < members {
            true => MemberSlot {
                ordinal,
                member: Some(ordinal.into()),
                is_leader: ordinal == 2,
                process: ProcessState::Running { seconds: 60 },
                pod_age_seconds: 60,
                is_healthy: true,
                links: (0..7).collect(),
                has_all_tenants: true,
                has_claim: true,
                claim_owner: Some(ordinal.into()),
                ..MemberSlot::default()
            },
            false => MemberSlot {
                ordinal,
                ..MemberSlot::default()
            },
        };
        ClusterView {
            wanted: members,
            replicas: members,
            is_founded: true,
            cluster_id: Some(1),
            slots: (0..7).map(slot).collect(),
        }
    }

    impl ClusterView {
        /// Makes a change, and checks the step that follows.
        #[track_caller]
        fn check(mut self, change: impl FnOnce(&mut ClusterView), step: Step) -> ClusterView {
            change(&mut self);
            assert_eq!(decide(&self), step);
            self
        }

        fn stop(&mut self, ordinal: usize, process: ProcessState) {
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
            .check(ClusterView::change_spec, Restart(1))
            .check(|v| v.stop(1, ProcessState::Restoring), Wait("Founding"));
    }

    #[test]
    fn an_upgrade_restarts_the_leader_last() {
        healthy(3)
            .check(ClusterView::change_spec, Restart(1))
            .check(|v| v.slots[1].is_outdated = false, Restart(0))
            .check(|v| v.slots[0].is_outdated = false, Restart(2))
            .check(|v| v.slots[2].is_outdated = false, Done);
    }

    #[test]
    fn a_member_stops_only_if_all_others_have_caught_up_and_reach_each_other() {
        let faults: [fn(&mut ClusterView); 5] = [
            |v| v.slots[0].links.retain(|id| *id != 1),
            |v| v.slots[1].links.retain(|id| *id != 0),
            |v| v.slots[0].is_healthy = false,
            |v| v.slots[0].process = ProcessState::Running { seconds: 1 },
            |v| v.stop(0, ProcessState::Absent),
        ];
        for fault in faults {
            let view = healthy(5).check(|v| v.slots[2].is_outdated = true, Restart(2));
            view.check(fault, Wait("Upgrading"));
        }
    }

    #[test]
    fn a_member_that_could_not_start_without_its_key_service_is_not_restarted() {
        healthy(3)
            .check(|v| v.slots[1].lacks_root_key = true, Done)
            .check(ClusterView::change_spec, Wait("Upgrading"))
            .check(|v| v.slots[1].lacks_root_key = false, Restart(1));
    }

    #[test]
    fn a_learner_is_not_promoted_while_a_link_to_it_is_down() {
        healthy(3)
            .check(|v| v.slots[1].is_learner = true, Promote(1))
            .check(|v| v.slots[0].links.clear(), Wait("AddingMember"));
    }

    #[test]
    fn a_bad_spec_stops_after_one_pod_and_its_correction_repairs_that_pod() {
        let stuck = healthy(5)
            .check(|v| v.stop(1, ProcessState::Failed), Wait("Degraded"))
            .check(ClusterView::change_spec, Restart(1))
            .check(|v| v.slots[1].is_outdated = false, Wait("Upgrading"));
        stuck.clone().check(ClusterView::change_spec, Restart(1));
        stuck.check(|v| v.stop(0, ProcessState::Failed), Wait("Upgrading"));
    }

    #[test]
    fn a_member_that_lost_its_data_is_replaced_only_with_a_quorum() {
        let lost = ProcessState::LostData {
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
            .check(|v| v.stop(1, ProcessState::Pending), Wait("AddingMember"))
            .check(
                |v| v.stop(1, ProcessState::Running { seconds: 1 }),
                Promote(1),
            );
    }

    #[test]
    fn members_with_damaged_logs_are_replaced_one_at_a_time() {
        healthy(5)
            .check(|v| v.stop(1, ProcessState::LogDamaged), Remove(1))
            .check(|v| v.stop(3, ProcessState::LogDamaged), Remove(1))
            .check(|v| v.slots[1].member = None, DiscardData(1))
            .check(|v| v.stop(1, ProcessState::Pending), DiscardData(1))
            .check(|v| v.slots[1].claim_owner = None, AddLearner(1))
            .check(|v| v.add_learner(1), Wait("AddingMember"))
            .check(|v| v.slots[1] = healthy(5).slots.remove(1), Remove(3));
    }

    #[test]
    fn a_member_with_a_damaged_log_stays_unless_the_others_are_healthy_and_complete() {
        let damaged = || healthy(3).check(|v| v.stop(1, ProcessState::LogDamaged), Remove(1));
        damaged().check(|v| v.cluster_id = None, Wait("NoQuorum"));
        damaged().check(|v| v.slots[0].is_healthy = false, Wait("Degraded"));
        damaged()
            .check(|v| v.slots[0].has_all_tenants = false, Remove(1))
            .check(|v| v.slots[2].has_all_tenants = false, Wait(KEEPING_VOLUME));
    }

    #[test]
    fn an_upgrade_does_not_complete_the_deletion_of_a_claim() {
        healthy(3)
            .check(|v| v.slots[1].is_claim_deleted = true, Wait(CLAIM_DELETED))
            .check(ClusterView::change_spec, Wait(CLAIM_DELETED))
            .check(|v| v.cluster_id = None, Wait("NoQuorum"))
            .check(|v| v.stop(1, ProcessState::Failed), Wait("NoQuorum"));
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
            .check(|v| v.stop(1, ProcessState::CannotJoin), DiscardData(1));
        waiting.check(|v| v.slots[1].claim_owner = None, AddLearner(1));
    }

    #[test]
    fn running_members_without_a_quorum_are_left_alone() {
        healthy(3)
            .check(|v| v.cluster_id = None, Wait("NoQuorum"))
            .check(|v| v.wanted = 1, Wait("NoQuorum"))
            .check(ClusterView::change_spec, Wait("NoQuorum"));
    }

    #[test]
    fn scaling_changes_the_membership_before_the_pods() {
        healthy(5)
            .check(|v| v.wanted = 3, Remove(4))
            .check(|v| v.slots[4].member = None, SetReplicas(4))
            .check(|v| v.replicas = 4, Remove(3))
            .check(|v| v.stop(0, ProcessState::Failed), Wait("RemovingMember"))
            .check(|v| v.wanted = 5, DiscardData(4))
            .check(|v| v.slots[4].claim_owner = None, AddLearner(4))
            .check(|v| v.add_learner(4), SetReplicas(5));
    }
}
