//! What goes on while a sync of the log hangs, and what must wait for it.

use super::harness::{Cluster, ticket};
use holdfast_consensus::{Done, Failure};

/// A cluster, its leader and its followers.
pub(super) fn three_members() -> (Cluster, u64, [u64; 2]) {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    // Wait for over 60 election timeouts, because a new leader tolerates longer hangs.
    (0..700).for_each(|_| cluster.tick());
    (cluster, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

pub(super) fn read(cluster: &mut Cluster, at: u64, number: u32) {
    cluster
        .members
        .get_mut(&at)
        .unwrap()
        .core
        .read(vec![ticket(number)]);
    cluster.advance_member(at);
}

#[test]
fn reads_do_not_wait_for_the_sync_of_a_write() {
    let (mut cluster, leader, [follower, _]) = three_members();
    cluster.hung.extend([1, 2, 3]);
    cluster.propose(leader, 1);
    cluster.settle();
    for id in [leader, follower] {
        read(&mut cluster, id, 2);
        cluster.settle();
        assert_eq!(cluster.take(id), [(ticket(2), Ok(Done::Readable))]);
    }
}

#[test]
fn a_read_begins_its_own_round_while_another_is_in_flight() {
    let (mut cluster, leader, [follower, _]) = three_members();
    read(&mut cluster, leader, 1);
    read(&mut cluster, leader, 2);
    assert_eq!(cluster.links[&(leader, follower)].len(), 2);
    cluster.settle();
    assert_eq!(cluster.take(leader).len(), 2);
}

#[test]
fn a_write_is_committed_when_a_majority_has_synced_it() {
    let (mut cluster, leader, [first, second]) = three_members();
    cluster.hung.extend([leader, first]);
    cluster.propose(second, 1);
    cluster.tick();
    assert_eq!(cluster.take(second), []);
    cluster.hung.remove(&first);
    cluster.tick();
    assert_eq!(cluster.take(second), [(ticket(1), Ok(Done::Applied(1)))]);
    assert_eq!(
        cluster.numbers(leader),
        [],
        "it applies only what it has synced"
    );
}

#[test]
fn a_leader_whose_sync_hangs_is_replaced() {
    let (mut cluster, leader, [follower, _]) = three_members();
    cluster.hung.insert(leader);
    cluster.propose(follower, 1);
    (0..20).for_each(|_| cluster.tick());
    assert_ne!(cluster.leader(), leader);
    cluster.propose(follower, 2);
    cluster.hung.clear();
    (0..5).for_each(|_| cluster.tick());
    assert_eq!(cluster.numbers(leader), [1, 2]);
}

#[test]
fn a_leader_stays_if_all_syncs_hang() {
    let (mut cluster, leader, _) = three_members();
    let term = cluster.members[&leader].core.status().term();
    cluster.hung.extend([1, 2, 3]);
    cluster.propose(leader, 1);
    (0..100).for_each(|_| cluster.tick());
    // The leader's disk is the last to return.
    cluster.hung.retain(|id| *id == leader);
    (0..15).for_each(|_| cluster.tick());
    cluster.hung.clear();
    cluster.tick();
    assert_eq!(cluster.members[&leader].core.status().term(), term);
    assert_eq!(cluster.take(leader), [(ticket(1), Ok(Done::Applied(1)))]);
}

#[test]
fn unsynced_entries_are_bounded() {
    let (mut cluster, leader, followers) = three_members();
    cluster.hung.insert(leader);
    cluster.cut.extend(followers);
    for number in 0..70 {
        let member = cluster.members.get_mut(&leader).unwrap();
        member
            .core
            .propose(vec![0; 1 << 20], vec![ticket(number)], &mut member.done);
        cluster.advance_member(leader);
    }
    assert_eq!(
        cluster.take(leader).last(),
        Some(&(ticket(69), Err(Failure::Overloaded)))
    );
}

#[test]
fn short_hangs_of_each_leader_move_the_leadership_once() {
    let (mut cluster, first, _) = three_members();
    let term = cluster.members[&first].core.status().term();
    for number in 0..9 {
        let leader = cluster.leader();
        cluster.hung.insert(leader);
        cluster.propose(leader, number);
        (0..15).for_each(|_| cluster.tick());
        cluster.hung.clear();
        cluster.tick();
    }
    assert_eq!(cluster.members[&first].core.status().term(), term + 1);
}

#[test]
fn a_member_suspended_by_a_hung_disk_resumes_when_the_sync_ends() {
    let (mut cluster, leader, [follower, other]) = three_members();
    cluster.cut.insert(other);
    cluster.hung.insert(follower);
    cluster.propose(leader, 1);
    cluster.settle();
    let core = &mut cluster.members.get_mut(&follower).unwrap().core;
    let mut job = core.begin_write().unwrap().unwrap();
    // Each read adds an unsynced round on the follower, until it suspends itself and the read gets
    // no quorum.
    loop {
        read(&mut cluster, leader, 2);
        cluster.settle();
        if cluster.take(leader).is_empty() {
            break;
        }
    }
    cluster
        .members
        .get_mut(&follower)
        .unwrap()
        .core
        .report_process_ended(leader);
    cluster.advance_member(follower);
    cluster.restart(leader);
    // The sync ends. The election below succeeds only if the follower takes part again.
    job.run();
    let member = cluster.members.get_mut(&follower).unwrap();
    member.core.finish_write(job, &mut member.done).unwrap();
    cluster.hung.clear();
    cluster.leader();
}
