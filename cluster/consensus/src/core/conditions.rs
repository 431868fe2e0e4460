//! Members report their disk space and write rate to each other. So each applies the backpressure
//! that the whole group needs: a write costs all members the same, whichever member accepts it.

use super::Core;
use crate::machine::{Outgoing, StateMachine};
use crate::message::{self, Condition, PeerMessage};
use holdfast_storage::disk::Disk;
use raft::StateRole;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// A member counts as unreachable after this many election timeouts without a report. Members
/// report once per election timeout.
const SILENT_ELECTION_TIMEOUTS: u64 = 3;

/// The last reports of the other members.
#[derive(Default)]
pub(super) struct Conditions {
    /// Each report with the tick at which it arrived.
    others: BTreeMap<u64, (Condition, u64)>,
    /// The last report that was sent to the others, and its tick.
    told: Condition,
    told_at: u64,
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Reports this member's condition to the others: immediately after a change, and periodically,
    /// because messages can be lost.
    pub(super) fn tell_condition(&mut self) {
        let condition = self.status.condition();
        let conditions = &mut self.conditions;
        let is_due = self.now >= conditions.told_at + self.options.election_ticks as u64;
        if condition != conditions.told || is_due {
            (conditions.told, conditions.told_at) = (condition, self.now);
            let me = self.options.member;
            let members = self.members.voters.iter().chain(&self.members.learners);
            let bytes = message::encode(&PeerMessage::Condition(condition));
            let messages = members
                .filter(|to| **to != me)
                .map(|&to| Outgoing::Message {
                    to,
                    bytes: bytes.clone(),
                });
            self.outbox.extend(messages);
        }
        self.judge_conditions();
    }

    pub(super) fn hear_condition(&mut self, from: u64, condition: Condition) {
        if self.members.contains(from) {
            self.conditions.others.insert(from, (condition, self.now));
        }
    }

    fn judge_conditions(&mut self) {
        let own = self.status.condition();
        let (me, members) = (self.options.member, &self.members);
        let others = &mut self.conditions.others;
        others.retain(|member, _| members.contains(*member));
        let recent = self
            .now
            .saturating_sub(SILENT_ELECTION_TIMEOUTS * self.options.election_ticks as u64);
        let (mut lowest, mut limits) = (u64::MAX, Vec::new());
        for voter in &members.voters {
            let (condition, heard) = match others.get(voter) {
                _ if *voter == me => (own, self.now),
                Some(heard) => *heard,
                // After startup, members without a report count as if they had reported at tick 0.
                None => (Condition::default(), 0),
            };
            lowest = lowest.min(condition.tenant_bytes_max);
            // An unreachable member does not count as having room.
            if heard >= recent {
                limits.push(condition.tenant_bytes_max);
            }
        }
        // Without a quorum that has room, full disks would stop the group, and nobody could delete
        // anything.
        limits.sort_unstable();
        let of_quorum = limits.into_iter().nth_back(members.voters.len() / 2);
        let raft = &self.node.raft;
        let leader = others.get(&raft.leader_id);
        let leader = leader.map_or_else(Condition::default, |(condition, _)| *condition);
        let write_rate = match raft.state {
            StateRole::Leader => own.write_rate,
            _ => leader.write_rate,
        };
        let status = &self.status;
        // The loss of a quorum alone is no lack of space.
        status.tenant_bytes_max.set(of_quorum.unwrap_or(lowest));
        status.write_rate.store(write_rate, Ordering::Relaxed);
    }

    /// Whether a member's disks were low in its last report.
    pub(super) fn is_disk_low(&self, member: u64) -> bool {
        if member == self.options.member {
            return self.status.condition().tenant_bytes_max == 0;
        }
        let other = self.conditions.others.get(&member);
        other.is_some_and(|(other, _)| other.tenant_bytes_max == 0)
    }
}
