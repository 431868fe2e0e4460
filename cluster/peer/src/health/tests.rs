//! Clusters whose members hear each other's reports one round late.

use super::*;
use std::time::Duration;

const HEALTHY: Verdict = Verdict::Healthy;

fn took(millis: u64) -> Sample {
    Sample {
        longest: Duration::from_millis(millis),
        stalled_rounds: 0,
    }
}

fn hung(rounds: u32) -> Sample {
    Sample {
        stalled_rounds: rounds,
        ..took(500 * u64::from(rounds))
    }
}

/// Sets the round trips of the links that `is_hit` selects by their two ends.
fn delay_links(me: u64, round: &mut Round, millis: u64, is_hit: impl Fn(u64, u64) -> bool) {
    for peer in &mut round.voters {
        if is_hit(me.min(peer.id), me.max(peer.id)) {
            peer.round_trip = took(millis);
        }
    }
}

struct Cluster {
    members: Vec<(HealthEvaluator, TransferPolicy, HealthReport)>,
    verdicts: Vec<Verdict>,
    leader: u64,
    transfers: u32,
    /// The highest number of members that were sick in the same round.
    max_sick: usize,
}

impl Cluster {
    /// Members with IDs from 1. The first leads.
    fn of(priorities: &[u32]) -> Cluster {
        let member = |priority: &u32| {
            (
                HealthEvaluator::new(Duration::from_millis(100)),
                TransferPolicy::new(*priority),
                HealthReport::default(),
            )
        };
        let mut cluster = Cluster {
            members: priorities.iter().map(member).collect(),
            verdicts: Vec::new(),
            leader: 1,
            transfers: 0,
            max_sick: 0,
        };
        cluster.run(WINDOW_ROUNDS, |_, _, _| {});
        cluster
    }

    /// `fault` gets a member's ID, the round's number from 1, and the measurements.
    fn run(&mut self, rounds: u32, fault: impl Fn(u64, u32, &mut Round)) {
        for number in 1..=rounds {
            let all = Vec::from_iter(
                (1..)
                    .zip(&self.members)
                    .map(|(id, it)| Peer::new(id, took(1), Some(it.2), false)),
            );
            let leader = self.leader;
            self.verdicts.clear();
            for (me, (judge, leadership, report)) in (1..).zip(&mut self.members) {
                let voters = all.iter().filter(|peer| peer.id != me).copied().collect();
                let mut round = Round {
                    voters,
                    is_voter: true,
                    has_started: true,
                    leader,
                    ..Round::default()
                };
                fault(me, number, &mut round);
                let verdict;
                (verdict, *report) = judge.evaluate(&round);
                self.verdicts.push(verdict);
                leadership.count_round(leader == me, report);
                if let Some(next) = round
                    .voters
                    .iter()
                    .max_by_key(|peer| rank(peer.report, false))
                    && let Some(reason) = next
                        .report
                        .and_then(|next| leadership.reason(verdict, &round.voters, next))
                {
                    leadership.record_attempt(reason);
                    (self.leader, self.transfers) = (next.id, self.transfers + 1);
                }
            }
            self.max_sick = self
                .max_sick
                .max(self.verdicts.iter().filter(|it| it.is_sick()).count());
        }
    }
}

#[test]
fn a_slow_leader_hands_over_and_recovers_by_itself() {
    for cause in [Cause::LogDisk, Cause::StoreDisk, Cause::Links] {
        for size in [3, 5] {
            let mut cluster = Cluster::of(&vec![0; size]);
            cluster.run(VERDICT_ROUNDS, |me, _, round| match cause {
                Cause::LogDisk if me == 1 => round.log_disk = took(300),
                Cause::StoreDisk if me == 1 => round.store_disk = took(300),
                Cause::Links => delay_links(me, round, 200, |a, _| a == 1),
                _ => {}
            });
            assert_eq!(cluster.verdicts[0], Verdict::Degraded(cause));
            cluster.run(WINDOW_ROUNDS + RECOVERY_ROUNDS, |_, _, _| {});
            assert_eq!(
                (cluster.verdicts[0], cluster.max_sick, cluster.transfers),
                (HEALTHY, 1, 1)
            );
        }
    }
}

#[test]
fn one_bad_link_counts_only_for_a_follower_that_needs_it() {
    let mut cluster = Cluster::of(&[0; 3]);
    cluster.run(50, |me, _, round| {
        delay_links(me, round, 500, |a, b| (a, b) == (2, 3))
    });
    assert_eq!(cluster.max_sick, 0);
    cluster.run(50, |me, _, round| {
        delay_links(me, round, 500, |a, b| (a, b) == (1, 3))
    });
    assert_eq!(
        cluster.verdicts,
        [HEALTHY, HEALTHY, Verdict::Degraded(Cause::Links)]
    );
}

#[test]
fn shared_faults_overload_and_small_delays_make_no_member_sick() {
    // In order: an overloaded member that still applies entries; hung disks with peers that send no
    // reports; all disks slow; all disks hung; a slow majority; a delay below the minimum; all
    // links slow; and slow links that the member's own late timers explain.
    let faults: [fn(u64, u32, &mut Round); 8] = [
        |me, number, round| {
            (round.read, round.applied) = (hung(number * u32::from(me == 2)), number.into())
        },
        |_, number, round| {
            round.log_disk = hung(number);
            round.voters.iter_mut().for_each(|peer| peer.report = None);
        },
        |_, _, round| round.log_disk = took(300),
        |_, number, round| round.log_disk = hung(number),
        |me, _, round| round.log_disk = took(if me == 3 { 1 } else { 300 }),
        |me, _, round| round.log_disk = took(if me == 1 { 90 } else { 1 }),
        |me, _, round| delay_links(me, round, 200, |_, _| true),
        |me, _, round| {
            delay_links(me, round, 400, |a, _| a == 1);
            round.scheduling = took(if me == 1 { 150 } else { 0 });
        },
    ];
    for (case, fault) in faults.iter().enumerate() {
        let mut cluster = Cluster::of(&[0; 3]);
        // The fault begins and ends a round later for each member.
        cluster.run(100, |me, number, round| {
            if let Some(since @ 1..50) = number.checked_sub(me as u32) {
                fault(me, since, round);
            }
        });
        assert_eq!((cluster.max_sick, cluster.transfers), (0, 0), "case {case}");
    }
}

#[test]
fn a_stalled_member_is_unavailable_only_if_others_may_serve() {
    let verdict = |size, is_gone| {
        let mut cluster = Cluster::of(&vec![0; size]);
        cluster.run(VERDICT_ROUNDS, |_, number, round| {
            (round.read, round.leader) = (hung(number), 0);
            for peer in &mut round.voters {
                *peer = Peer::new(peer.id, hung(number), None, is_gone);
            }
        });
        cluster.verdicts[0]
    };
    assert_eq!(verdict(3, false), Verdict::Unavailable(Cause::NoLeader));
    // No majority can serve without this member if its peers have ended, or are too few.
    assert_eq!(
        [verdict(3, true), verdict(2, false), verdict(1, false)],
        [HEALTHY; 3]
    );
}

/// Member 3 falls silent in round 1, and the others keep its last report for some rounds.
fn silence_member_3(number: u32, round: &mut Round) {
    for peer in round.voters.iter_mut().filter(|peer| peer.id == 3) {
        *peer = Peer::new(3, hung(number), peer.report, false);
    }
}

#[test]
fn a_member_that_still_reads_keeps_its_clients_if_its_disk_hangs_and_a_peer_is_silent() {
    // The leader or a follower; the disk hangs before the silence, with it, or after it.
    for member in [1, 2] {
        for hangs_after in 0..10 {
            let mut cluster = Cluster::of(&[0; 3]);
            cluster.run(40, |me, number, round| {
                silence_member_3(number.saturating_sub(2), round);
                if me == member {
                    round.log_disk = hung(number.saturating_sub(hangs_after));
                }
            });
            assert_eq!((cluster.max_sick, cluster.transfers), (0, 0));
        }
    }
}

#[test]
fn a_recovering_member_takes_clients_again_when_a_peer_falls_silent() {
    let mut cluster = Cluster::of(&[0; 3]);
    cluster.run(WINDOW_ROUNDS, |me, _, round| {
        round.log_disk = took(if me == 2 { 300 } else { 1 })
    });
    assert_eq!(cluster.verdicts[1], Verdict::Degraded(Cause::LogDisk));
    cluster.run(VERDICT_ROUNDS, |_, number, round| {
        silence_member_3(number, round)
    });
    assert_eq!(cluster.verdicts[1], HEALTHY);
}

#[test]
fn a_priority_moves_no_leadership_while_the_election_would_need_a_hung_disk() {
    let mut cluster = Cluster::of(&[0, 1, 0]);
    cluster.run(QUIET_ROUNDS, |me, number, round| {
        round.log_disk = hung(if me == 2 { 0 } else { number })
    });
    assert_eq!(cluster.transfers, 0);
}

#[test]
fn a_degraded_member_takes_clients_again_when_the_majority_needs_it() {
    let mut cluster = Cluster::of(&[0; 3]);
    cluster.run(30, |me, number, round| match me {
        2 => round.log_disk = took(300),
        3 => round.store_disk = hung(number.saturating_sub(20)),
        _ => {}
    });
    assert_eq!(
        cluster.verdicts,
        [HEALTHY, HEALTHY, Verdict::Unavailable(Cause::StoreDisk)]
    );
}

#[test]
fn a_fault_that_comes_and_goes_or_follows_the_leader_causes_one_transfer_a_minute() {
    for period in [4, 8, 16, 40] {
        for follows in [false, true] {
            let mut cluster = Cluster::of(&[u32::from(!follows), 0, 0]);
            cluster.run(5 * QUIET_ROUNDS, |me, number, round| {
                if number / period % 2 == 0 && me == if follows { round.leader } else { 1 } {
                    round.log_disk = took(300);
                }
            });
            assert!(
                (1..=5).contains(&cluster.transfers),
                "{period}: {}",
                cluster.transfers
            );
            assert_eq!(cluster.max_sick, 1);
        }
    }
}

#[test]
fn the_highest_priority_leads_after_its_quiet_time() {
    let mut cluster = Cluster::of(&[0, 2, 1]);
    cluster.run(2 * QUIET_ROUNDS, |_, _, _| {});
    assert_eq!(cluster.leader, 2);
    // Member 2 becomes slow and hands over. It leads again only after a long time without a fault.
    cluster.run(2 * QUIET_ROUNDS, |me, _, round| {
        round.log_disk = took(if me == 2 { 300 } else { 1 })
    });
    cluster.run(QUIET_ROUNDS, |_, _, _| {});
    assert_eq!(cluster.leader, 3);
    cluster.run(WINDOW_ROUNDS + RECOVERY_ROUNDS, |_, _, _| {});
    assert_eq!((cluster.leader, cluster.transfers), (2, 3));
}

#[test]
fn neither_a_priority_nor_a_common_hang_keeps_a_slow_leader() {
    let mut cluster = Cluster::of(&[0, 1, 0]);
    cluster.run(RECOVERY_ROUNDS, |_, _, _| {});
    cluster.run(3, |_, number, round| round.log_disk = hung(number));
    assert_eq!(cluster.leader, 2);
    cluster.run(2 * WINDOW_ROUNDS, |me, _, round| {
        round.log_disk = took(if me == 2 { 300 } else { 1 })
    });
    assert_ne!(cluster.leader, 2);
}
