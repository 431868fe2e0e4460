//! What a member's log keeps, and for how long.

use super::harness::{Cluster, Packet, SEGMENT_BYTES, ticket};
use crate::machine::{LEARNER, LONG, REMOVE};
use holdfast_consensus::{Condition, Done, Io, LogAllowance, MemberChange};
use holdfast_storage::disk::Disk;
use std::ops::Range;

#[test]
fn a_follower_that_needs_compacted_entries_catches_up_by_snapshot() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let (leader, offline) = cluster.lose_a_follower();
    for number in 0..40 {
        cluster.propose(leader, number);
        cluster.settle();
    }
    cluster.checkpoint(leader);
    cluster.cut.clear();
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.snapshots, 1);
    assert_eq!(cluster.numbers(offline), (0..40).collect::<Vec<_>>());
    cluster.propose(offline, 40);
    cluster.settle();
    cluster.tick();
    assert_eq!(cluster.take(offline), [(ticket(40), Ok(Done::Applied(40)))]);
    cluster.restart(offline);
    cluster.propose(leader, 41);
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.numbers(offline), (0..42).collect::<Vec<_>>());
}

#[test]
fn a_returning_follower_catches_up_from_the_log_within_the_allowance() {
    for (kept, snapshots) in [(u64::MAX, 0), (1, 1)] {
        let mut cluster = Cluster::of(&[1, 2, 3]);
        cluster.lagging_log_bytes = kept;
        let (leader, offline) = cluster.lose_a_follower();
        // Several segments.
        for number in 0..2000 {
            cluster.propose(leader, number);
            cluster.settle();
            if number % 100 == 0 {
                cluster.checkpoint(leader);
            }
        }
        cluster.cut.clear();
        for _ in 0..50 {
            cluster.tick();
        }
        assert_eq!(cluster.snapshots, snapshots);
        assert_eq!(cluster.numbers(offline), (0..2000).collect::<Vec<_>>());
        cluster.checkpoint(leader);
        let member = cluster.members.get(&leader).unwrap();
        let log_bytes = member.core.status().log_bytes();
        assert!(log_bytes <= 2 * SEGMENT_BYTES, "{log_bytes} are kept");
    }
}

fn write_and_checkpoint(cluster: &mut Cluster, leader: u64, numbers: Range<u32>) {
    for number in numbers {
        cluster.propose(leader, number);
        cluster.settle();
    }
    cluster.checkpoint(leader);
}

/// Reconnects a member, and returns the number of all snapshots once it has all commands.
fn snapshots_until_caught_up(cluster: &mut Cluster, leader: u64, member: u64) -> usize {
    cluster.cut.clear();
    for _ in 0..50 {
        cluster.tick();
    }
    assert_eq!(cluster.numbers(member), cluster.numbers(leader));
    cluster.snapshots
}

#[test]
fn a_member_that_stalls_at_any_step_of_its_catch_up_needs_one_snapshot() {
    // A prepared snapshot outlasts the short stall, but not the long one.
    for stalled_ticks in [0, 150] {
        for steps in 0..20 {
            let mut cluster = Cluster::of(&[1, 2, 3]);
            let (leader, slow) = cluster.lose_a_follower();
            write_and_checkpoint(&mut cluster, leader, 0..40);
            cluster.cut.clear();
            for _ in 0..steps {
                if !cluster.deliver_packets() {
                    let member = cluster.members.get_mut(&leader).unwrap();
                    member.core.tick(&mut member.done);
                    cluster.advance_member(leader);
                }
            }
            assert!(steps < 19 || cluster.snapshots == 1, "too few steps");
            cluster.cut.insert(slow);
            for _ in 0..stalled_ticks {
                cluster.tick();
            }
            write_and_checkpoint(&mut cluster, leader, 40..80);
            let snapshots = snapshots_until_caught_up(&mut cluster, leader, slow);
            assert_eq!(snapshots, 1, "{stalled_ticks} ticks after {steps} steps");
        }
    }
}

#[test]
fn a_stalled_member_stops_slowing_writers_and_keeps_no_more_log_than_the_allowance() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let (leader, slow) = cluster.lose_a_follower();
    send_a_snapshot(&mut cluster, leader, slow);
    assert!(limited_ticks(&mut cluster, leader, 110) > 0);
    assert_eq!(limited_ticks(&mut cluster, leader, 2_000), 0);
    let allowance = LogAllowance {
        after_snapshot: 2 * SEGMENT_BYTES,
        ..LogAllowance::AFTER_SNAPSHOTS_ONLY
    };
    let member = cluster.members.get_mut(&leader).unwrap();
    let position = member.state.lock().position();
    member.core.cut_log(position, allowance);
    member.core.write_now(&mut Vec::new()).unwrap();
    assert!(member.core.status().log_bytes() <= allowance.after_snapshot);
    assert_eq!(snapshots_until_caught_up(&mut cluster, leader, slow), 2);
}

#[test]
fn the_log_is_not_kept_for_a_member_that_was_removed() {
    let mut cluster = Cluster::of(&[1]);
    cluster.propose(1, 7);
    cluster.tick();
    cluster.take(1);
    cluster.add(2, &[]);
    cluster.change(MemberChange::Learner(2), LEARNER | 2);
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.snapshots, 1);
    cluster.change(MemberChange::Remove(2), REMOVE | 2);
    for number in 0..1_000 {
        cluster.propose(1, number);
        cluster.tick();
    }
    let files = |cluster: &Cluster| cluster.members[&1].disk.list().unwrap().len();
    let before = files(&cluster);
    cluster.checkpoint(1);
    let spares = cluster.members[&1].core.spares();
    while spares.has_work() {
        spares.work().unwrap();
    }
    assert!(
        files(&cluster) < before / 2,
        "{} of {before}",
        files(&cluster)
    );
}

/// A member applies entries for long while the membership changes, and then loses its power.
#[test]
fn no_entry_is_noted_as_committed_before_it_is_in_the_log() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let late = if leader == 3 { 2 } else { 3 };
    cluster.propose(leader, LONG);
    for (id, member) in &mut cluster.members {
        member.core.machine().takes_long = *id != late;
    }
    for _ in 0..5 {
        cluster.tick();
    }
    cluster.take(leader);
    cluster.change(MemberChange::Learner(4), LEARNER | 4);
    cluster.cut.insert(late);
    cluster.propose(leader, 1);
    cluster.settle();
    cluster.cut.clear();

    // It receives an entry together with its commit, and has not processed it yet.
    let mut heard = false;
    while !heard {
        for id in [1, 2, 3] {
            let member = cluster.members.get_mut(&id).unwrap();
            member.core.tick(&mut member.done);
            if id != late {
                cluster.advance_member(id);
            }
        }
        for packet in cluster.links.remove(&(leader, late)).unwrap_or_default() {
            let Packet::Message(bytes) = packet else {
                panic!("no snapshot is needed");
            };
            let member = cluster.members.get_mut(&late).unwrap();
            // Messages with entries are longer than heartbeats.
            heard |= bytes.len() > 100;
            let received = member.core.receive(leader, bytes, &mut member.done);
            received.unwrap();
            if !heard {
                cluster.advance_member(late);
            }
        }
        for (from, to) in [(late, leader), (leader, 5 - late), (5 - late, leader)] {
            cluster
                .links
                .remove(&(from, to))
                .into_iter()
                .flatten()
                .for_each(|packet| {
                    let Packet::Message(bytes) = packet else {
                        return;
                    };
                    let member = cluster.members.get_mut(&to).unwrap();
                    let received = member.core.receive(from, bytes, &mut member.done);
                    received.unwrap();
                });
        }
    }
    let member = cluster.members.get_mut(&late).unwrap();
    member.core.machine().takes_long = true;
    member.core.machine().long_cost = 0;
    let advanced = member.core.advance(&mut Io {
        done: &mut member.done,
        send: &mut |outgoing| outgoing.clear(),
    });
    advanced.unwrap();
    assert!(member.core.write_now(&mut member.done).unwrap());
    // Only the first batch survives.
    member.disk.crash(&mut |_| 0);
    cluster.restart(late);
}

/// The log fills up while the member learns that earlier entries are committed. They are applied,
/// but raft does not know that yet.
#[test]
fn a_member_with_a_full_log_resumes_after_a_checkpoint() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let full = if leader == 3 { 2 } else { 3 };
    let disk = cluster.members[&full].disk.clone();
    // Large enough that the unit of the reserves has room for a segment.
    disk.set_capacity(Some(20 * SEGMENT_BYTES));
    for round in 0..10 {
        let is_full = |cluster: &Cluster| cluster.members[&full].core.status().disk_full();
        let mut number = 0;
        while !is_full(&cluster) {
            assert!(number < 100_000, "round {round}: it never fills up");
            cluster.propose(leader, number);
            // Not everything is delivered, so that an entry arrives together with the commit of the
            // one before.
            cluster.advance_member(leader);
            cluster.deliver_packets();
            number += 1;
        }
        cluster.settle();
        for id in cluster.ids() {
            cluster.checkpoint(id);
        }
        for _ in 0..20 {
            cluster.tick();
        }
        assert!(!is_full(&cluster), "round {round}: it stays full");
    }
}

/// Makes a follower need a snapshot, and delivers it. The follower is disconnected afterwards.
fn send_a_snapshot(cluster: &mut Cluster, leader: u64, offline: u64) {
    cluster.cut.insert(offline);
    // This releases the log that was kept after an earlier snapshot.
    let member = cluster.members.get_mut(&leader).unwrap();
    member.core.report_process_ended(offline);
    for number in 0..150 {
        cluster.propose(leader, number);
        cluster.tick();
    }
    cluster.checkpoint(leader);
    cluster.cut.clear();
    let before = cluster.snapshots;
    for _ in 0..5 {
        cluster.tick();
    }
    assert_eq!(cluster.snapshots, before + 1);
    cluster.cut.insert(offline);
}

/// Writes for some ticks, with a rate limit whenever the leader asks for one. Returns the number of
/// ticks with a limit.
fn limited_ticks(cluster: &mut Cluster, leader: u64, ticks: u32) -> u32 {
    let status = cluster.members[&leader].core.status().clone();
    let mut limited = 0;
    for number in 0..ticks {
        cluster.propose(leader, number);
        cluster.tick();
        limited += u32::from(status.write_rate() > 0);
        status.set_condition(Condition {
            tenant_bytes_max: u64::MAX,
            write_rate: status.catch_up_log_bytes(),
        });
    }
    status.set_condition(Condition::default());
    limited
}

#[test]
fn a_member_that_needs_snapshots_again_and_again_slows_writers_for_a_bounded_time() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let (leader, offline) = cluster.lose_a_follower();
    let mut limited = 0;
    for _ in 0..40 {
        send_a_snapshot(&mut cluster, leader, offline);
        limited += limited_ticks(&mut cluster, leader, 50);
    }
    // The budget is 30 election timeouts of 10 ticks.
    assert!((290..=310).contains(&limited), "{limited} ticks");

    // After a long time without snapshots, a member is waited for again.
    for _ in 0..6_200 {
        cluster.tick();
    }
    send_a_snapshot(&mut cluster, leader, offline);
    assert!(limited_ticks(&mut cluster, leader, 50) > 0);
}

#[test]
fn a_member_that_has_caught_up_stops_slowing_writers_at_once() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let (leader, offline) = cluster.lose_a_follower();
    send_a_snapshot(&mut cluster, leader, offline);
    cluster.cut.clear();
    assert_eq!(limited_ticks(&mut cluster, leader, 50), 0);
}

#[test]
fn the_last_entries_are_kept_only_as_far_as_the_disk_allows() {
    for (recent, snapshots) in [(u64::MAX, 0), (0, 1)] {
        let mut cluster = Cluster::of(&[1, 2, 3]);
        let (leader, _) = cluster.lose_a_follower();
        cluster.propose(leader, 1);
        cluster.settle();
        let member = cluster.members.get_mut(&leader).unwrap();
        let position = member.state.lock().position();
        let allowance = LogAllowance {
            recent,
            ..LogAllowance::AFTER_SNAPSHOTS_ONLY
        };
        member.core.cut_log(position, allowance);
        member.core.write_now(&mut Vec::new()).unwrap();
        cluster.cut.clear();
        for _ in 0..10 {
            cluster.tick();
        }
        assert_eq!(cluster.snapshots, snapshots);
    }
}
