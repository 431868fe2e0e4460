//! How much a leader sends to a follower that is behind.

use super::harness::{Cluster, Packet, ticket};
use std::sync::atomic::Ordering;

const MIB: usize = 1 << 20;
const MISSED_MIB: usize = 24;
/// The leader's flow-control window of 8 MiB, and room for the message that exceeds it.
const IN_FLIGHT_BYTES_MAX: usize = 10 * MIB;

fn propose_a_mebibyte(cluster: &mut Cluster, leader: u64) {
    let member = cluster.members.get_mut(&leader).unwrap();
    let tickets = vec![ticket(0); MIB / 4];
    member.done.clear();
    member.core.propose(vec![0; MIB], tickets, &mut member.done);
    cluster.advance_member(leader);
}

fn queued_bytes(cluster: &Cluster, from: u64, to: u64) -> usize {
    let packets = cluster.links.get(&(from, to)).into_iter().flatten();
    let bytes = packets.map(|packet| match packet {
        Packet::Message(bytes) => bytes.len(),
        Packet::Snapshot(..) => panic!("no snapshot is needed"),
    });
    bytes.sum()
}

/// Returns the cluster, the leader, and a follower to which the first heartbeat is on its way.
fn with_a_returning_follower() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let (leader, offline) = cluster.lose_a_follower();
    for _ in 0..MISSED_MIB {
        propose_a_mebibyte(&mut cluster, leader);
        cluster.settle();
    }
    cluster.cut.clear();
    let member = cluster.members.get_mut(&leader).unwrap();
    member.core.report_unreachable(offline);
    member.core.tick(&mut member.done);
    cluster.advance_member(leader);
    cluster.sent_bytes = 0;
    (cluster, leader, offline)
}

/// Each linearizable read makes the followers respond to a heartbeat.
fn read(cluster: &mut Cluster, leader: u64) {
    let member = cluster.members.get_mut(&leader).unwrap();
    member.core.read(vec![ticket(1)]);
    cluster.advance_member(leader);
}

fn assert_caught_up(cluster: &Cluster, leader: u64, follower: u64) {
    let applied = |id| cluster.members[&id].core.status().applied();
    assert_eq!(applied(follower), applied(leader));
}

#[test]
fn a_returning_follower_gets_its_entries_once_and_a_window_at_a_time() {
    let (mut cluster, leader, offline) = with_a_returning_follower();
    for _ in 0..200 {
        read(&mut cluster, leader);
        cluster.deliver_packets();
        let queued = queued_bytes(&cluster, leader, offline);
        assert!(queued <= IN_FLIGHT_BYTES_MAX, "{queued} bytes");
    }
    cluster.tick();
    assert_caught_up(&cluster, leader, offline);
    let sent = cluster.sent_bytes;
    assert!(sent <= (MISSED_MIB + 3) * MIB, "{sent} bytes");
}

#[test]
fn a_stalled_follower_is_sent_one_window_and_recovers_from_its_loss() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let (stalled, mut lost) = (leader % 3 + 1, 0);
    for _ in 0..MISSED_MIB {
        propose_a_mebibyte(&mut cluster, leader);
        lost += queued_bytes(&cluster, leader, stalled);
        cluster.links.remove(&(leader, stalled));
        cluster.cut.insert(stalled);
        cluster.settle();
        cluster.cut.clear();
    }
    assert!(lost <= IN_FLIGHT_BYTES_MAX, "{lost} bytes");
    cluster.tick();
    assert_caught_up(&cluster, leader, stalled);
}

#[test]
fn reads_do_not_make_the_leader_resend_entries_that_a_follower_drops() {
    let (mut cluster, leader, offline) = with_a_returning_follower();
    let member = cluster.members.get_mut(&offline).unwrap();
    let is_behind = member.core.machine().is_behind.clone();
    is_behind.store(true, Ordering::Relaxed);
    for _ in 0..100 {
        read(&mut cluster, leader);
        cluster.settle();
    }
    assert!(cluster.sent_bytes <= 3 * MIB, "{}", cluster.sent_bytes);
    is_behind.store(false, Ordering::Relaxed);
    cluster.tick();
    assert_caught_up(&cluster, leader, offline);
}
