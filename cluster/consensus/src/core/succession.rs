//! Decides whether a leader may give up the leadership by itself.
//!
//! A leader with a slow or full disk still confirms reads and renews leases, because neither needs
//! a sync. An election does: each vote is synced, and so is the new leader's first entry. If a
//! member is dead, the successor needs the old leader's disk for both, and the cluster has no
//! leader until that disk recovers. So a leader hands over only if other voters *can take over*:
//! they are a majority without it, and for each of them the leader has this evidence:
//!
//! * It has responded to a heartbeat within half an election timeout.
//! * It has the entries that were committed an election timeout ago.
//! * It is in contact with a majority without the leader. Only the follower knows that, so it sets
//!   `reject` in its heartbeat responses otherwise. Raft ignores the field in these messages.

use super::Core;
use crate::failure::Failure;
use crate::machine::StateMachine;
use holdfast_storage::disk::Disk;
use holdfast_storage::planted::{Defect, is_planted};
use raft::StateRole;
use raft::eraftpb::Message;

/// Election timeouts between two warnings that no voter can take over.
const WARNING_INTERVAL_TIMEOUTS: u64 = 60;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Like [`Core::transfer_leader`], but only if `to` has a majority without this member. Use it
    /// for each transfer after which this member could have stayed the leader, and that no
    /// administrator has requested.
    ///
    /// # Errors
    /// [`Failure::NotLeader`] on any other member; [`Failure::NoLeader`] if `to` cannot take over.
    pub fn hand_over(&mut self, to: u64) -> Result<(), Failure> {
        if self.node.raft.state == StateRole::Leader && !self.successors().contains(&to) {
            self.warn_of_missing_successor();
            return Err(Failure::NoLeader);
        }
        self.transfer_leader(to)
    }

    /// The voters that can take over from this leader: a majority, or none.
    pub(super) fn successors(&self) -> Vec<u64> {
        let (raft, evidence) = (&self.node.raft, &self.succession);
        let silence_ticks_max = self.options.election_ticks as u64 / 2;
        let old_commit_index = evidence.commit_indexes.front().copied().unwrap_or_default();
        let is_ready = |id: u64| {
            let (responded_at, progress) = (evidence.responded_at.get(&id), raft.prs().get(id));
            responded_at.is_some_and(|at| self.now <= at + silence_ticks_max)
                && progress.is_some_and(|progress| progress.matched >= old_commit_index)
        };
        let others = self.members.voters.iter().filter(|id| **id != raft.id);
        let mut ready = Vec::from_iter(others.copied());
        if is_planted(Defect::HandOverWithoutMajority) {
            return ready;
        }
        ready.retain(|id| is_ready(*id));
        if ready.len() < raft::majority(self.members.voters.len()) {
            ready.clear();
        }
        ready
    }

    pub(super) fn warn_of_missing_successor(&mut self) {
        if self.now >= self.succession.next_warning_at {
            let interval = WARNING_INTERVAL_TIMEOUTS * self.options.election_ticks as u64;
            self.succession.next_warning_at = self.now + interval;
            tracing::warn!(
                "keeping the leadership, because no other member has a majority without this one. Check the other members and their links"
            );
        }
    }

    /// Called once per tick.
    pub(super) fn record_commit_index(&mut self) {
        let indexes = &mut self.succession.commit_indexes;
        if indexes.len() > self.options.election_ticks {
            indexes.pop_front();
        }
        indexes.push_back(self.node.raft.raft_log.committed);
    }

    /// On a follower: tells the leader whether this member reaches a majority without the leader.
    pub(super) fn complete_heartbeat_response(&self, response: &mut Message) {
        let voters = &self.members.voters;
        let reached = voters
            .iter()
            .filter(|id| **id != response.to && self.is_in_contact_with(**id));
        response.reject = reached.count() < raft::majority(voters.len());
    }

    pub(super) fn record_heartbeat_response(&mut self, response: &Message) {
        if response.reject {
            self.forget_heartbeat_response(response.from);
        } else if response.term == self.node.raft.term && self.members.contains(response.from) {
            self.succession.responded_at.insert(response.from, self.now);
        }
    }

    pub(super) fn forget_heartbeat_response(&mut self, member: u64) {
        self.succession.responded_at.remove(&member);
    }
}
