//! Members that keep their log, and get their state from another member.

use super::harness::{Cluster, ticket};
use crate::machine::{LEARNER, LONG, State};
use holdfast_consensus::{Done, MemberChange};
use holdfast_storage::disk::Disk;
use std::ops::Range;

impl Cluster {
    fn write(&mut self, at: u64, numbers: Range<u32>) {
        for number in numbers {
            self.propose(at, number);
            self.settle();
        }
    }

    /// Restarts a member with its log, but with an empty state machine.
    fn lose_state(&mut self, id: u64) {
        *self.members[&id].state.lock() = State::default();
        self.restart(id);
        assert!(self.members[&id].core.status().is_state_lost());
    }

    fn run(&mut self) {
        (0..100).for_each(|_| self.tick());
    }
}

/// Three members that have applied 20 commands and cut their logs. The first one leads.
fn started() -> (Cluster, [u64; 3]) {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    cluster.write(leader, 0..20);
    cluster.tick();
    (1..=3).for_each(|id| cluster.checkpoint(id));
    (cluster, [leader, leader % 3 + 1, (leader + 1) % 3 + 1])
}

#[test]
fn a_lost_state_is_replaced_in_an_idle_group_and_the_member_can_lead() {
    let (mut cluster, [leader, lost, _]) = started();
    cluster.change(MemberChange::Learner(4), LEARNER | 4);
    cluster.lose_state(lost);
    cluster.run();
    assert_eq!(cluster.snapshots, 1);
    let core = &mut cluster.members.get_mut(&leader).unwrap().core;
    core.transfer_leader(lost).unwrap();
    assert_eq!(cluster.leader(), lost);
    assert_eq!(cluster.members[&lost].core.progress().len(), 4);
    cluster.write(lost, 20..21);
    cluster.restart(lost);
    assert_eq!(cluster.numbers(lost), Vec::from_iter(0..21));
}

#[test]
fn a_member_without_state_votes_and_acknowledges_but_neither_leads_nor_reads() {
    let (mut cluster, [leader, lost, third]) = started();
    cluster.drops_snapshots = true;
    cluster.lose_state(lost);
    cluster.run();
    cluster.cut.insert(leader);
    assert_eq!(cluster.leader(), third);
    cluster.write(third, 20..21);
    assert_eq!(cluster.take(third), [(ticket(20), Ok(Done::Applied(20)))]);

    // The member without state serves no read, and does not take the leadership.
    let core = &mut cluster.members.get_mut(&lost).unwrap().core;
    core.read(vec![ticket(0)]);
    let core = &mut cluster.members.get_mut(&third).unwrap().core;
    core.transfer_leader(lost).unwrap();
    cluster.run();
    assert_eq!(cluster.leader(), third);
    assert!(cluster.take(lost).iter().all(|(_, done)| done.is_err()));
    assert_eq!(cluster.numbers(lost), [0; 0]);

    // It recovers as soon as snapshots arrive.
    cluster.restart(lost);
    cluster.drops_snapshots = false;
    cluster.run();
    assert_eq!(cluster.numbers(lost), Vec::from_iter(0..21));
}

#[test]
fn entries_that_only_the_repaired_member_has_survive_an_older_snapshot() {
    let (mut cluster, [leader, lost, behind]) = started();
    cluster.cut.insert(behind);
    cluster.write(leader, 20..25);
    cluster.cut = [leader].into();
    cluster.lose_state(lost);
    assert_eq!(cluster.leader(), lost);
    cluster.run();
    assert_eq!(cluster.numbers(behind), Vec::from_iter(0..25));
}

#[test]
fn a_state_from_before_the_log_is_not_used() {
    let (mut cluster, [leader, lost, behind]) = started();
    cluster.cut.insert(behind);
    cluster.write(leader, 20..40);
    cluster.checkpoint(lost);
    cluster.cut = [leader].into();
    cluster.lose_state(lost);
    cluster.run();
    assert_eq!(cluster.snapshots, 0);
    assert_eq!(cluster.members[&behind].core.status().leader(), 0);
}

#[test]
fn a_state_beyond_the_log_replaces_the_log() {
    let (mut cluster, [leader, lost, _]) = started();
    cluster.cut.insert(lost);
    cluster.write(leader, 20..25);
    cluster.lose_state(lost);
    let machine = cluster.members.get_mut(&lost).unwrap().core.machine();
    // It accepts no entries.
    machine.is_behind.store(true, super::Ordering::Relaxed);
    cluster.cut.clear();
    cluster.run();
    assert_eq!(cluster.numbers(lost), Vec::from_iter(0..25));
    cluster.restart(lost);
    cluster.write(leader, 25..26);
    cluster.run();
    assert_eq!(cluster.numbers(lost), Vec::from_iter(0..26));
}

#[test]
fn a_stalled_leader_or_follower_skips_the_entry_with_a_snapshot() {
    for role in 0..2 {
        let (mut cluster, ids) = started();
        let stalled = ids[role];
        for (id, member) in &mut cluster.members {
            member.core.machine().takes_long = *id != stalled;
        }
        cluster.write(ids[0], LONG..LONG + 2);
        cluster.run();
        assert_eq!(cluster.numbers(stalled).len(), 20);
        let core = &mut cluster.members.get_mut(&stalled).unwrap().core;
        core.request_snapshot();
        cluster.run();
        assert_ne!(cluster.leader(), stalled);
        cluster.write(stalled, 20..21);
        cluster.run();
        assert_eq!(cluster.numbers(stalled)[20..], [LONG, LONG + 1, 20]);
        assert_eq!(cluster.snapshots, 1);
    }
}

#[test]
fn a_stalled_leader_is_replaced_before_its_repair_although_a_member_is_silent() {
    let (mut cluster, [stalled, other, silent]) = started();
    cluster.cut.insert(silent);
    cluster.drops_snapshots = true;
    for (id, member) in &mut cluster.members {
        member.core.machine().takes_long = *id != stalled;
    }
    cluster.write(stalled, LONG..LONG + 2);
    let core = &mut cluster.members.get_mut(&stalled).unwrap().core;
    core.request_snapshot();
    cluster.run();
    assert_eq!(cluster.leader(), other);
    cluster.write(other, 20..21);
    assert_eq!(cluster.take(other), [(ticket(20), Ok(Done::Applied(20)))]);
}

#[test]
fn a_leader_sends_a_snapshot_in_place_of_damaged_applied_entries() {
    const MARKED: u32 = 0x0123_4567;
    let (mut cluster, [first, second, offline]) = started();
    cluster.cut.insert(offline);
    cluster.write(first, MARKED - 2..MARKED + 3);
    for id in [first, second] {
        // This empties the cache of the log.
        cluster.restart(id);
    }
    let leader = cluster.leader();
    let disk = &cluster.members[&leader].disk;
    for name in disk.list().unwrap() {
        let bytes = disk.contents(&name).unwrap();
        if let Some(at) = bytes.windows(4).position(|it| it == MARKED.to_le_bytes()) {
            let file = disk.open(&name).unwrap();
            holdfast_storage::disk::DiskFile::write_at(&file, &[0], at as u64).unwrap();
        }
    }
    cluster.cut.clear();
    cluster.run();
    assert_eq!(cluster.snapshots, 1);
    assert_eq!(cluster.numbers(offline), cluster.numbers(leader));
}

/// The leader does not learn of a repair's snapshot either.
#[test]
fn a_member_that_already_has_the_offered_snapshot_completes_the_quorum() {
    let (mut cluster, [leader, behind, third]) = started();
    cluster.cut.insert(behind);
    cluster.write(leader, 20..300);
    cluster.run();
    cluster.checkpoint(leader);
    cluster.cut = [third].into();
    cluster.loses_snapshot_results = true;
    cluster.run();
    cluster.write(leader, 300..301);
    cluster.run();
    assert_eq!(cluster.numbers(behind), Vec::from_iter(0..301));
    assert_eq!(cluster.snapshots, 2);
}
