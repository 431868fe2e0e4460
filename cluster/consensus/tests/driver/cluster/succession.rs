//! A leader gives up the leadership by itself only if the others have a majority without it.

use super::harness::{Cluster, ticket};
use super::hung_disks::{read, three_members};
use holdfast_consensus::{Done, Failure};

/// Ten election timeouts.
fn wait(cluster: &mut Cluster) {
    (0..100).for_each(|_| cluster.tick());
}

fn hand_over(cluster: &mut Cluster, leader: u64, to: u64) -> Result<(), Failure> {
    let result = cluster.members.get_mut(&leader).unwrap().core.hand_over(to);
    cluster.settle();
    result
}

#[track_caller]
fn assert_reads(cluster: &mut Cluster, at: u64) {
    cluster.take(at);
    read(cluster, at, 0);
    cluster.settle();
    assert_eq!(cluster.take(at), [(ticket(0), Ok(Done::Readable))]);
}

/// A renewal of a lease needs a member that leads and reads.
#[track_caller]
fn assert_leads_and_reads(cluster: &mut Cluster, leader: u64) {
    assert!(cluster.members[&leader].core.status().leads());
    assert_reads(cluster, leader);
}

/// Writes until the leader's log has no room.
fn fill_disk(cluster: &mut Cluster, leader: u64) {
    cluster.members[&leader].disk.set_capacity(Some(0));
    let is_full = (1..10_000).any(|number| {
        cluster.propose(leader, number);
        cluster.settle();
        cluster.members[&leader].core.status().disk_full()
    });
    assert!(is_full);
}

#[test]
fn a_leader_with_a_hung_disk_hands_over_at_once_to_healthy_followers() {
    let (mut cluster, leader, [follower, _]) = three_members();
    cluster.hung.insert(leader);
    assert_eq!(hand_over(&mut cluster, leader, follower), Ok(()));
    assert_leads_and_reads(&mut cluster, follower);
}

#[test]
fn a_leader_hands_over_only_when_a_silent_member_is_back() {
    let (mut cluster, leader, [follower, silent]) = three_members();
    cluster.hung.insert(leader);
    cluster.cut.insert(silent);
    for _ in 0..10 {
        (0..6).for_each(|_| cluster.tick());
        let refusal = hand_over(&mut cluster, leader, follower);
        assert_eq!(refusal, Err(Failure::NoLeader));
        assert_leads_and_reads(&mut cluster, leader);
    }
    cluster.cut.clear();
    wait(&mut cluster);
    assert_eq!(hand_over(&mut cluster, leader, follower), Ok(()));
    assert_leads_and_reads(&mut cluster, follower);
}

#[test]
fn a_leader_does_not_hand_over_while_a_member_lags() {
    let (mut cluster, leader, [follower, lagging]) = three_members();
    cluster.hung.insert(lagging);
    cluster.propose(leader, 1);
    wait(&mut cluster);
    let refusal = hand_over(&mut cluster, leader, follower);
    assert_eq!(refusal, Err(Failure::NoLeader));
}

#[test]
fn five_members_hand_over_beside_one_silent_member_but_not_to_it_or_beside_two() {
    let mut cluster = Cluster::of(&[1, 2, 3, 4, 5]);
    let leader = cluster.leader();
    let [next, first, second] = [0, 1, 2].map(|step| (leader + step) % 5 + 1);
    cluster.cut = [first, second].into();
    wait(&mut cluster);
    let refused = Err(Failure::NoLeader);
    assert_eq!(hand_over(&mut cluster, leader, next), refused);
    cluster.cut = [first].into();
    wait(&mut cluster);
    cluster.hung.insert(leader);
    assert_eq!(hand_over(&mut cluster, leader, first), refused);
    assert_eq!(hand_over(&mut cluster, leader, next), Ok(()));
    assert_leads_and_reads(&mut cluster, next);
}

#[test]
fn an_administrator_can_move_the_leadership_while_a_member_is_silent() {
    let (mut cluster, leader, [follower, silent]) = three_members();
    cluster.cut.insert(silent);
    wait(&mut cluster);
    let core = &mut cluster.members.get_mut(&leader).unwrap().core;
    core.transfer_leader(follower).unwrap();
    assert_eq!(cluster.leader(), follower);
}

#[test]
fn a_leader_whose_sync_hangs_stays_while_a_member_is_silent() {
    let (mut cluster, leader, [follower, silent]) = three_members();
    cluster.hung.insert(leader);
    // The followers commit this entry without the leader.
    cluster.propose(follower, 1);
    cluster.tick();
    cluster.cut.insert(silent);
    wait(&mut cluster);
    assert_reads(&mut cluster, follower);
    cluster.cut.clear();
    wait(&mut cluster);
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn a_leader_whose_sync_hangs_stays_while_its_followers_cannot_reach_each_other() {
    let (mut cluster, leader, [first, second]) = three_members();
    // One direction is enough to prevent an election.
    cluster.cut_links.insert((first, second));
    wait(&mut cluster);
    cluster.hung.insert(leader);
    cluster.propose(first, 1);
    wait(&mut cluster);
    cluster.propose(second, 2);
    cluster.tick();
    assert_eq!(cluster.take(second), [(ticket(2), Ok(Done::Applied(2)))]);
}

#[test]
fn a_leader_with_a_full_log_serves_reads_until_a_silent_member_is_back() {
    let (mut cluster, leader, [follower, silent]) = three_members();
    cluster.cut.insert(silent);
    wait(&mut cluster);
    fill_disk(&mut cluster, leader);
    wait(&mut cluster);
    assert_leads_and_reads(&mut cluster, leader);
    assert_reads(&mut cluster, follower);
    for (at, failure) in [(leader, Failure::DiskFull), (follower, Failure::Overloaded)] {
        cluster.propose(at, 0);
        cluster.settle();
        assert_eq!(cluster.take(at), [(ticket(0), Err(failure))]);
    }
    cluster.cut.clear();
    wait(&mut cluster);
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn a_leader_that_has_stayed_with_a_full_log_writes_again_when_there_is_room() {
    let (mut cluster, leader, [_, silent]) = three_members();
    cluster.cut.insert(silent);
    wait(&mut cluster);
    fill_disk(&mut cluster, leader);
    cluster.members[&leader].disk.set_capacity(None);
    wait(&mut cluster);
    cluster.take(leader);
    cluster.propose(leader, 0);
    cluster.settle();
    assert_eq!(cluster.take(leader), [(ticket(0), Ok(Done::Applied(0)))]);
}
