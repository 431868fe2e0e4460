//! Several members on in-memory disks, connected by queues that a test can cut. The simulator tests
//! more combinations; these tests show each feature by itself.

mod flow_control;
mod harness;
mod hung_disks;
mod log;
mod state_repair;
mod succession;

use crate::machine::{LEARNER, LONG, REMOVE, VOTER};
use bytes::Bytes;
use harness::{Cluster, Packet, ticket};
use holdfast_consensus::{
    Condition, Done, ENTRY_BYTES_MAX, Failure, Io, MemberChange, StateMachine,
};
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

#[test]
fn any_member_accepts_a_command_and_completes_its_ticket() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    cluster.leader();
    for id in [1, 2, 3] {
        cluster.propose(id, id as u32);
        cluster.settle();
        cluster.tick();
        let number = id as u32;
        assert_eq!(
            cluster.take(id),
            [(ticket(number), Ok(Done::Applied(number)))]
        );
    }
    for id in [1, 2, 3] {
        assert_eq!(cluster.numbers(id), [1, 2, 3]);
    }
}

#[test]
fn requests_before_the_first_election_wait_for_a_leader() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    for id in [1, 2, 3] {
        cluster.propose(id, id as u32);
        let member = cluster.members.get_mut(&id).unwrap();
        member.core.read(vec![ticket(100 + id as u32)]);
    }
    cluster.leader();
    cluster.tick();
    cluster.tick();
    for id in [1, 2, 3] {
        let mut done = cluster.take(id);
        done.sort_by_key(|(ticket, _)| ticket.slot);
        let number = id as u32;
        assert_eq!(
            done,
            [
                (ticket(number), Ok(Done::Applied(number))),
                (ticket(100 + number), Ok(Done::Readable)),
            ]
        );
    }
}

#[test]
fn requests_time_out_without_a_leader() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    cluster.cut.extend([1, 2, 3]);
    cluster.propose(1, 1);
    cluster
        .members
        .get_mut(&1)
        .unwrap()
        .core
        .read(vec![ticket(2)]);
    for _ in 0..210 {
        cluster.tick();
    }
    let done = cluster.take(1);
    assert_eq!(
        done,
        [
            (ticket(1), Err(Failure::NoLeader)),
            (ticket(2), Err(Failure::NoLeader))
        ]
    );
}

#[test]
fn a_parked_command_is_dropped_if_its_client_no_longer_waits() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let asked = cluster.members.get_mut(&1).unwrap();
    let given_up = [ticket(1), ticket(3)];
    asked
        .core
        .set_is_awaited(move |ticket| !given_up.contains(&ticket));
    // There is no leader yet.
    let data = [1u32, 2].map(u32::to_le_bytes).concat();
    let tickets = vec![ticket(1), ticket(2)];
    asked.core.propose(data, tickets, &mut asked.done);
    cluster.propose(1, 3);
    cluster.propose(1, 4);
    cluster.leader();
    cluster.settle();
    assert_eq!(cluster.numbers(1), [2, 4]);
    let mut done = cluster.take(1);
    done.sort_by_key(|(ticket, _)| ticket.slot);
    assert_eq!(
        done,
        [
            (ticket(1), Err(Failure::GivenUp)),
            (ticket(2), Ok(Done::Applied(2))),
            (ticket(3), Err(Failure::GivenUp)),
            (ticket(4), Ok(Done::Applied(4))),
        ]
    );
}

#[test]
fn a_late_forwarded_proposal_is_resent_only_if_its_client_waits() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let follower = if leader == 3 { 2 } else { 3 };
    let given_up = ticket(1);
    let asked = cluster.members.get_mut(&follower).unwrap();
    asked.core.set_is_awaited(move |ticket| ticket != given_up);
    for number in [1, 2] {
        cluster.propose(follower, number);
        cluster.advance_member(follower);
        let Some(Packet::Message(late)) = cluster
            .links
            .get_mut(&(follower, leader))
            .and_then(VecDeque::pop_front)
        else {
            panic!("it was not sent");
        };
        let member = cluster.members.get_mut(&leader).unwrap();
        let done = &mut member.done;
        member.core.receive_at(follower, late, true, done).unwrap();
        cluster.settle();
    }
    assert_eq!(cluster.numbers(leader), [2]);
}

#[test]
fn a_partitioned_leader_serves_no_reads_and_steps_down() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let old = cluster.leader();
    cluster.cut.insert(old);
    let member = cluster.members.get_mut(&old).unwrap();
    member.core.read(vec![ticket(9)]);
    cluster.propose(old, 1);
    cluster.settle();
    let new = cluster.leader();
    assert_ne!(new, old);
    cluster.propose(new, 2);
    cluster.settle();
    assert_eq!(cluster.take(new), [(ticket(2), Ok(Done::Applied(2)))]);
    for _ in 0..20 {
        cluster.tick();
    }
    assert_eq!(cluster.take(old), []);
    assert!(!cluster.members[&old].core.status().leads());

    cluster.cut.clear();
    for _ in 0..30 {
        cluster.tick();
    }
    let done = cluster.take(old);
    // The read was only late. Until now it was unknown whether the command would be applied.
    assert_eq!(
        done,
        [
            (ticket(1), Err(Failure::LeaderChanged)),
            (ticket(9), Ok(Done::Readable)),
        ]
    );
    assert_eq!(cluster.numbers(old), [2]);
}

#[test]
fn members_derive_their_write_limits_from_the_conditions_of_their_peers() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let condition = |tenant_bytes_max, write_rate| Condition {
        tenant_bytes_max,
        write_rate,
    };
    // Sets each member's report, and checks the tenant size and write rate that all members derive.
    let mut expect = |conditions: [Condition; 3], bytes, rate| {
        for (id, condition) in (1..).zip(conditions) {
            let status = cluster.members[&id].core.status();
            status.set_condition(condition);
        }
        cluster.tick();
        cluster.tick();
        for id in 1..=3 {
            let status = cluster.members[&id].core.status();
            assert_eq!(
                (status.tenant_bytes_max(), status.write_rate()),
                (bytes, rate)
            );
        }
    };
    let rate = |id| if id == leader { 70 } else { 5 };
    let (room, none) = (Condition::default(), condition(0, 0));
    // Only the leader's write rate counts.
    expect(
        [1, 2, 3].map(|id| condition(u64::MAX, rate(id))),
        u64::MAX,
        70,
    );
    // The size limit is the highest one for which two of the three members have room.
    expect([none, room, room], u64::MAX, 0);
    expect([none, room, none], 0, 0);
    expect([30, 10, 20].map(|bytes| condition(bytes, 0)), 20, 0);
    expect([condition(30, 0), room, none], 30, 0);
    expect([room, room, none], u64::MAX, 0);

    // An unreachable member does not count as having room.
    let silent = if leader == 3 { 2 } else { 3 };
    let other = 6 - leader - silent;
    cluster.cut.insert(silent);
    for _ in 0..50 {
        cluster.tick();
    }
    let low = |cluster: &Cluster, id| cluster.members[&id].core.status().tenant_bytes_max() == 0;
    assert!(!low(&cluster, leader));
    cluster.members[&other].core.status().set_condition(none);
    cluster.tick();
    cluster.tick();
    assert!(low(&cluster, leader) && low(&cluster, other));
}

#[test]
fn a_member_can_be_added_as_a_learner_promoted_and_removed() {
    let mut cluster = Cluster::of(&[1]);
    cluster.propose(1, 7);
    cluster.tick();
    cluster.take(1);
    cluster.add(2, &[]);
    cluster.change(MemberChange::Learner(2), LEARNER | 2);
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.numbers(2), [7], "by a snapshot");
    assert_eq!(cluster.members[&2].core.status().leader(), 1);
    cluster.change(MemberChange::Voter(2), VOTER | 2);
    cluster.add(3, &[]);
    cluster.change(MemberChange::Voter(3), VOTER | 3);
    for _ in 0..10 {
        cluster.tick();
    }
    cluster.propose(3, 8);
    cluster.settle();
    cluster.tick();
    for id in [1, 2, 3] {
        assert_eq!(cluster.numbers(id), [7, 8], "at {id}");
    }
    let leader = cluster.leader();
    let next = if leader == 3 { 2 } else { 3 };
    let member = cluster.members.get_mut(&leader).unwrap();
    member.core.transfer_leader(next).unwrap();
    cluster.settle();
    for _ in 0..3 {
        cluster.tick();
    }
    assert_eq!(cluster.leader(), next);
    cluster.change(MemberChange::Remove(1), REMOVE | 1);
    assert_eq!(cluster.members[&next].core.progress().len(), 2);
    cluster.restart(2);
    cluster.restart(3);
    let leader = cluster.leader();
    assert_ne!(leader, 1);
    cluster.propose(leader, 9);
    cluster.tick();
    assert_eq!(cluster.numbers(leader), [7, 8, 9]);
}

/// The only voter becomes the leader in the round in which its term begins. After a power failure
/// it would use the same term again.
#[test]
fn a_sole_voter_syncs_its_term_before_it_sends_to_a_learner() {
    let mut cluster = Cluster::of(&[1]);
    cluster.add(2, &[]);
    cluster.change(MemberChange::Learner(2), LEARNER | 2);
    cluster.restart(1);
    let voter = cluster.members.get_mut(&1).unwrap();
    let mut sent_at = Vec::new();
    let disk = voter.disk.clone();
    let mut advance = |sent_at: &mut Vec<u64>| {
        voter.core.advance_and_write(&mut Io {
            done: &mut voter.done,
            send: &mut |outgoing| sent_at.extend(outgoing.drain(..).map(|_| disk.syncs())),
        })
    };
    let before = disk.syncs();
    advance(&mut sent_at).unwrap();
    assert!(!sent_at.is_empty(), "the learner is told of the term");
    assert!(
        sent_at.iter().all(|syncs| *syncs > before),
        "{sent_at:?} syncs, {before} before"
    );
}

#[test]
fn a_membership_change_fails_if_the_members_changed_since_its_validation() {
    let mut cluster = Cluster::of(&[1, 2, 3, 4]);
    let leader = cluster.leader();
    let others: Vec<u32> = (1..=4).filter(|id| u64::from(*id) != leader).collect();
    let before = cluster
        .members
        .get_mut(&leader)
        .unwrap()
        .core
        .machine()
        .members();
    cluster.change(MemberChange::Remove(others[0].into()), REMOVE | others[0]);
    let member = cluster.members.get_mut(&leader).unwrap();
    let command = (REMOVE | others[1]).to_le_bytes();
    member.core.propose_change(
        MemberChange::Remove(others[1].into()),
        &before,
        &command,
        ticket(1),
        &mut member.done,
    );
    assert_eq!(
        cluster.take(leader),
        [(ticket(1), Err(Failure::ChangePending))]
    );
}

#[test]
fn a_member_accepts_no_entries_while_its_store_is_behind() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let behind = if leader == 3 { 2 } else { 3 };
    let set = |cluster: &mut Cluster, id: u64, is_behind: bool| {
        cluster
            .members
            .get_mut(&id)
            .unwrap()
            .core
            .machine()
            .is_behind
            .store(is_behind, Ordering::Relaxed);
    };
    set(&mut cluster, behind, true);
    for number in 0..40 {
        cluster.propose(leader, number);
        cluster.tick();
    }
    assert_eq!(cluster.numbers(leader).len(), 40, "the others go on");
    assert_eq!(cluster.numbers(behind), []);
    set(&mut cluster, behind, false);
    for _ in 0..10 {
        cluster.tick();
    }
    assert_eq!(cluster.numbers(behind).len(), 40);
    // A leader refuses forwarded proposals, too.
    set(&mut cluster, leader, true);
    cluster.propose(behind, 50);
    cluster.tick();
    assert_eq!(
        cluster.take(behind),
        [(ticket(50), Err(Failure::Overloaded))]
    );
}

#[test]
fn followers_elect_early_when_the_leaders_process_has_ended() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    cluster.members.remove(&leader);
    for id in cluster.ids() {
        cluster
            .members
            .get_mut(&id)
            .unwrap()
            .core
            .report_process_ended(leader);
    }
    let mut ticks = 0;
    while !cluster.members.values().any(|m| m.core.status().leads()) {
        cluster.tick();
        ticks += 1;
        assert!(ticks < 10, "an election time-out has 10 to 20");
    }
}

#[test]
fn invalid_peer_messages_are_refused_and_counted() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let other = if leader == 1 { 2 } else { 1 };
    let member = cluster.members.get_mut(&other).unwrap();
    let mut refused = 0;
    for length in 0..200usize {
        for byte in [0u8, 1, 2, 3, 0xff] {
            let message = Bytes::from(vec![byte; length]);
            refused += u64::from(
                member
                    .core
                    .receive(leader, message, &mut member.done)
                    .is_err(),
            );
        }
    }
    assert_eq!(member.core.status().refused_messages(), refused);
    assert!(refused > 900);
    cluster.propose(other, 1);
    cluster.tick();
    assert_eq!(cluster.take(other), [(ticket(1), Ok(Done::Applied(1)))]);
}

/// Followers could not receive the entry, and would receive nothing after it.
#[test]
fn a_forwarded_proposal_that_is_too_long_for_followers_is_refused() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let other = if leader == 1 { 2 } else { 1 };
    let member = cluster.members.get_mut(&leader).unwrap();
    let term = member.core.status().term();
    let mut forward = |length: usize| {
        // A forwarded proposal, encoded by hand: see `message.rs`.
        let mut message = vec![1, 2];
        for number in [9, term] {
            message.extend(number.to_le_bytes());
        }
        message.extend(1u32.to_le_bytes());
        message.extend(1u64.to_le_bytes());
        message.extend((length as u32).to_le_bytes());
        message.resize(message.len() + length, 0);
        let message = Bytes::from(message);
        member.core.receive(other, message, &mut member.done)
    };
    assert!(forward(4).is_ok());
    assert!(forward(ENTRY_BYTES_MAX + 4).is_err());
}

#[test]
fn a_leader_that_applies_for_long_stays_the_leader() {
    let mut cluster = Cluster::of(&[1, 2, 3]);
    let leader = cluster.leader();
    let term = cluster.members[&leader].core.status().term();
    cluster.propose(leader, LONG);
    cluster.settle();
    for number in 0..50 {
        cluster.propose(leader, number);
        cluster.tick();
        cluster.tick();
        let status = cluster.members[&leader].core.status();
        assert_eq!((status.leader(), status.term()), (leader, term));
    }
    assert!(cluster.numbers(leader).is_empty());
    for member in cluster.members.values_mut() {
        member.core.machine().takes_long = true;
    }
    cluster.tick();
    cluster.tick();
    for id in [1, 2, 3] {
        let expected: Vec<u32> = std::iter::once(LONG).chain(0..50).collect();
        assert_eq!(cluster.numbers(id), expected, "member {id}");
    }
    assert_eq!(cluster.take(leader).len(), 51);
}
