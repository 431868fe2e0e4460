//! Cluster-wide backpressure: members exchange their disk space and write rate limit.
//!
//! Every member must store a write, whichever member has accepted it. If each looked only at its
//! own disk, a member with free space would fill the disks of its peers. So each broadcasts its
//! [`Condition`], and derives two limits from the reports: the tenant size for which a quorum has
//! space, and the write rate that the leader has set.
//!
//! For example, if three voters have space for tenants below 0, 1 and 4 GB, the limit is 1 GB.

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
pub(super) struct ConditionReports {
    /// Each report with the tick at which it arrived.
    others: BTreeMap<u64, (Condition, u64)>,
    /// The last report that was sent to the others, and its tick.
    last_sent: Condition,
    last_sent_at: u64,
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Reports this member's condition to the others: immediately after a change, and periodically,
    /// because messages can be lost.
    pub(super) fn broadcast_condition(&mut self) {
        let condition = self.status.condition();
        let conditions = &mut self.conditions;
        let is_due = self.now >= conditions.last_sent_at + self.options.election_ticks as u64;
        if condition != conditions.last_sent || is_due {
            (conditions.last_sent, conditions.last_sent_at) = (condition, self.now);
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
        self.update_write_limits();
    }

    pub(super) fn record_condition(&mut self, from: u64, condition: Condition) {
        if self.members.contains(from) {
            self.conditions.others.insert(from, (condition, self.now));
        }
    }

    /// Derives the limits for this member's clients from the reports, and publishes them in the
    /// status.
    fn update_write_limits(&mut self) {
        let own = self.status.condition();
        let (me, members) = (self.options.member, &self.members);
        let is_member = |member: &u64, _: &mut _| members.contains(*member);
        self.conditions.others.retain(is_member);
        let others = &self.conditions.others;
        let (mut lowest, mut limits) = (u64::MAX, Vec::new());
        for voter in &members.voters {
            let condition = match others.get(voter) {
                _ if *voter == me => own,
                Some((condition, _)) => *condition,
                None => Condition::default(),
            };
            lowest = lowest.min(condition.tenant_bytes_max);
            // An unreachable member does not count as having room.
            if self.is_in_contact_with(*voter) {
                limits.push(condition.tenant_bytes_max);
            }
        }
        // Use the highest limit that a quorum meets. Beyond it, full disks would stop the group,
        // and even deletes could not be committed.
        limits.sort_unstable();
        let quorum_limit = limits.into_iter().nth_back(members.voters.len() / 2);
        let raft = &self.node.raft;
        let leader = others.get(&raft.leader_id);
        let leader = leader.map_or_else(Condition::default, |(condition, _)| *condition);
        let write_rate = match raft.state {
            StateRole::Leader => own.write_rate,
            _ => leader.write_rate,
        };
        let status = &self.status;
        // If no quorum is reachable, use the lowest report: a lost quorum must not look like a full
        // disk.
        status.tenant_bytes_max.set(quorum_limit.unwrap_or(lowest));
        status.write_rate.store(write_rate, Ordering::Relaxed);
    }

    /// Whether a member is this one, or has reported recently. After startup, members without a
    /// report count as if they had reported at tick 0.
    pub(super) fn is_in_contact_with(&self, member: u64) -> bool {
        let reported_at = self.conditions.others.get(&member).map_or(0, |(_, at)| *at);
        let silence_ticks_max = SILENT_ELECTION_TIMEOUTS * self.options.election_ticks as u64;
        member == self.options.member || self.now <= reported_at + silence_ticks_max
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
