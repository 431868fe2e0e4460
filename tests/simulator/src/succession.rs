//! Checks that no action of a leader ends its reads and renewals, unless a successor takes over.
//!
//! Among random faults, a cluster may be unable to serve for many reasons. So this check runs last,
//! on the stable cluster. It draws a fault of the followers that leaves the leader in contact with
//! a majority, and then a fault of the leader that makes it want to give up. Both faults stay. The
//! cluster must serve nevertheless, with the old leader or with a new one.

use crate::node::{Input, Process, TicketOwner};
use crate::plan::{Micros, SECOND, TICK};
use crate::world::{World, server_command};
use holdfast_state::Command;

/// Election timeouts in which the leader learns of its followers' fault, even with a slow clock.
const DETECTION_TIMEOUTS: u64 = 6;
/// Election timeouts in which a new leader with a hung disk steps down, even with a slow clock.
const ACTION_TIMEOUTS: u64 = 9;
/// Election timeouts in which the cluster must serve again, including collisions of campaigns.
const RECOVERY_TIMEOUTS: u64 = 40;
/// Longer than any run.
const HUNG_SYNC: Micros = 1_000_000 * SECOND;
/// Lease checkpoints in a write. A few such writes fill a segment of the log.
const CHECKPOINTS_PER_WRITE: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq)]
enum FollowerFault {
    Silent,
    Killed,
    /// The disks hang, so the followers respond to heartbeats, but lag.
    Lagging,
    /// All followers reach only the leader.
    Separated,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum LeaderFault {
    /// The disk hangs in an idle cluster, and the leader's verdict calls for a transfer.
    Verdict,
    /// The disk hangs during writes, which the raft driver notices by itself.
    HungSync,
    FullLog,
}

const FOLLOWER_FAULTS: [FollowerFault; 4] = [
    FollowerFault::Silent,
    FollowerFault::Killed,
    FollowerFault::Lagging,
    FollowerFault::Separated,
];
const LEADER_FAULTS: [LeaderFault; 3] = [
    LeaderFault::Verdict,
    LeaderFault::HungSync,
    LeaderFault::FullLog,
];

impl World {
    /// Chooses a successor and hands over to it, as the server does.
    pub(crate) fn hand_over(&self, slot: usize, process: &mut Process) {
        let (id, core) = (self.nodes[slot].id, &mut process.replica.core);
        let others = core.progress().into_iter();
        let voters = others.filter(|it| it.id != id && !it.is_learner);
        let Some(next) = voters.max_by_key(|it| (it.can_take_over, it.active, it.matched)) else {
            return;
        };
        let result = core.hand_over(next.id);
        self.trace(|_| format!("member {id} hands over to member {}: {result:?}", next.id));
        match result {
            Ok(()) => self.oracle().counters.transfers += 1,
            Err(_) => self.oracle().counters.hand_overs_refused += 1,
        }
    }

    /// Runs the check. It leaves the cluster with its faults.
    pub(crate) fn check_succession(&mut self) {
        // Late datagrams can end a leadership without any action.
        if self.plan.transfers && !self.plan.datagrams {
            self.try_check_succession();
        }
    }

    /// Returns `None` if the check does not apply, or if there is a violation.
    fn try_check_succession(&mut self) -> Option<()> {
        let leader = self.leader()?;
        let voters = self.nodes[leader].process.as_ref()?.members().voters;
        let slots = voters.iter().filter_map(|id| self.slot_of(*id));
        let followers = Vec::from_iter(slots.filter(|slot| *slot != leader));
        let healthy = *followers.last()?;
        // A disk error that was injected earlier can still end a process.
        let disk_failures = self.oracle().counters.disk_failures;
        let follower_fault = *self.random.pick(&FOLLOWER_FAULTS);
        let leader_fault = *self.random.pick(&LEADER_FAULTS);
        self.trace(|_| format!("followers: {follower_fault:?}, leader: {leader_fault:?}"));

        let victim_count = self.random.between(0, followers.len() as u64 / 2) as usize;
        for _ in 0..DETECTION_TIMEOUTS {
            // The end of an earlier fault may still be scheduled, so the fault is repeated.
            self.break_followers(follower_fault, &followers, victim_count);
            self.propose_write(leader)?;
            self.run_election_timeout()?;
        }
        if self.leader() != Some(leader) {
            return None;
        }
        for round in 0..ACTION_TIMEOUTS + RECOVERY_TIMEOUTS {
            self.break_leader(leader_fault, leader)?;
            if round >= ACTION_TIMEOUTS {
                self.probe(healthy)?;
                self.leader().and_then(|slot| self.probe(slot));
            }
            self.run_election_timeout()?;
            // A renewal needs a read on the leader. Separated followers commit entries that the
            // leader cannot sync, so there the fault itself ends the renewals.
            let renews = self.leader().is_some_and(|slot| {
                self.has_served_probe(slot) || follower_fault == FollowerFault::Separated
            });
            if renews && self.has_served_probe(healthy) {
                self.oracle().counters.succession_checks += 1;
                return Some(());
            }
        }
        if self.oracle().counters.disk_failures == disk_failures {
            let state = self.describe();
            self.report_violation(|| {
                format!(
                    "reads or renewals have ended after {leader_fault:?} on the leader and \
                     {follower_fault:?} on {victim_count} followers: {state}"
                )
            });
        }
        None
    }

    fn break_followers(&mut self, fault: FollowerFault, followers: &[usize], victim_count: usize) {
        for (at, &slot) in followers.iter().enumerate() {
            match fault {
                FollowerFault::Separated => {
                    for &other in followers {
                        self.network.block(slot, other, true);
                    }
                }
                _ if at >= victim_count => {}
                FollowerFault::Silent => self.silence(slot),
                FollowerFault::Killed => self.end_process(slot, false),
                FollowerFault::Lagging => self.nodes[slot].sync_delay = HUNG_SYNC,
            }
        }
    }

    fn break_leader(&mut self, fault: LeaderFault, leader: usize) -> Option<()> {
        let node = &mut self.nodes[leader];
        if fault == LeaderFault::FullLog {
            node.disk.set_capacity(Some(0));
            node.full_disk = true;
        } else {
            node.sync_delay = HUNG_SYNC;
        }
        if fault == LeaderFault::Verdict {
            self.push_input(leader, Input::HandOver);
            return Some(());
        }
        self.propose_write(leader)
    }

    /// On a leader, proposes a command that changes nothing, because its lease does not exist.
    fn propose_write(&mut self, slot: usize) -> Option<()> {
        let checkpoints = vec![(i64::MAX, 0); CHECKPOINTS_PER_WRITE];
        let data = server_command(&Command::LeaseCheckpoint(checkpoints));
        let process = self.nodes[slot].process.as_mut()?;
        let tickets = vec![process.ticket(TicketOwner::Internal)];
        let term = process.replica.core.status().term();
        self.push_input(
            slot,
            Input::ProposeInTerm {
                term,
                data,
                tickets,
            },
        );
        Some(())
    }

    fn probe(&mut self, slot: usize) -> Option<()> {
        let process = self.nodes[slot].process.as_mut()?;
        let ticket = process.ticket(TicketOwner::Probe);
        self.push_input(slot, Input::Read(ticket));
        Some(())
    }

    fn has_served_probe(&self, slot: usize) -> bool {
        let process = self.nodes[slot].process.as_ref();
        process.is_some_and(|process| process.has_served_probe)
    }

    /// Returns `None` after a violation.
    fn run_election_timeout(&mut self) -> Option<()> {
        let until = self.now + self.plan.election_ticks as u64 * TICK;
        while self.now < until {
            self.step().then_some(())?;
        }
        Some(())
    }
}
