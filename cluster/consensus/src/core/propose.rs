//! Submitted commands: proposed here, forwarded to the leader, or kept until there is one.

use super::{Core, fail};
use crate::failure::{CoreError, Failure};
use crate::machine::{Completed, Done, MemberChange, Members, Outgoing, StateMachine};
use crate::message::{self, ForwardedProposal, PeerMessage, context_fits};
use crate::proposals::{CONTEXT_BYTES, Origin};
use crate::submission::Ticket;
use bytes::Bytes;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use raft::StateRole;
use raft::eraftpb::{ConfChange, ConfChangeType};

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Proposes one entry. Its tickets are completed when it is applied here, whichever member
    /// leads, or when it has failed.
    pub fn propose(&mut self, data: Vec<u8>, tickets: Vec<Ticket>, done: &mut Completed<M>) {
        if self.status.disk_full() {
            return fail(tickets, Failure::DiskFull, done);
        }
        self.send_or_park(data.into(), tickets, done);
    }

    /// Like [`Core::propose`], for commands that have waited: those whose client no longer waits
    /// are left out.
    pub fn propose_awaited(
        &mut self,
        data: Vec<u8>,
        tickets: Vec<Ticket>,
        done: &mut Completed<M>,
    ) {
        let (data, tickets) = self.waiters.keep::<M>(data.into(), tickets, done);
        if !tickets.is_empty() {
            self.propose(data.into(), tickets, done);
        }
    }

    /// Like [`Core::propose`], but only if this member is the leader in `term`: for decisions that
    /// only that leader may make.
    pub fn propose_in_term(
        &mut self,
        term: u64,
        data: Vec<u8>,
        tickets: Vec<Ticket>,
        done: &mut Completed<M>,
    ) {
        let raft = &self.node.raft;
        let leads = raft.state == StateRole::Leader && raft.term == term;
        if !leads || raft.lead_transferee.is_some() {
            return fail(tickets, Failure::NotLeader, done);
        }
        self.propose(data, tickets, done);
    }

    /// Appends a proposal if this member leads, forwards it if another member does, and otherwise
    /// keeps (parks) it until there is a leader.
    pub(super) fn send_or_park(
        &mut self,
        data: Bytes,
        tickets: Vec<Ticket>,
        done: &mut Completed<M>,
    ) {
        let raft = &self.node.raft;
        let (term, leader, now) = (raft.term, raft.leader_id, self.now);
        if raft.state == StateRole::Leader && raft.lead_transferee.is_none() {
            if self.is_log_behind() {
                return fail(tickets, Failure::Overloaded, done);
            }
            let sequence = self.proposals.next_sequence();
            let origin = self.origin(sequence);
            match self.node.propose(origin.encode(), data.into()) {
                Ok(()) => self.proposals.add_local(sequence, term, tickets, now),
                Err(raft::Error::ProposalDropped) => fail(tickets, Failure::Overloaded, done),
                Err(_) => fail(tickets, Failure::NoLeader, done),
            }
        } else if leader != 0 && leader != raft.id {
            if !self.proposals.may_forward(data.len()) {
                return fail(tickets, Failure::Overloaded, done);
            }
            let sequence = self.proposals.next_sequence();
            let message = PeerMessage::Forward {
                incarnation: self.proposals.incarnation(),
                term,
                proposals: vec![ForwardedProposal {
                    sequence,
                    data: data.clone(),
                }],
            };
            self.proposals
                .add_forwarded(sequence, term, tickets, leader, data, now);
            self.outbox.push(Outgoing::Message {
                to: leader,
                bytes: message::encode(&message),
            });
        } else if let Err((tickets, failure)) = self.proposals.park(data, tickets, self.now) {
            fail(tickets, failure, done);
        }
    }

    pub(super) fn origin(&self, sequence: u64) -> Origin {
        Origin {
            member: self.options.member,
            incarnation: self.proposals.incarnation(),
            sequence,
        }
    }

    /// Proposes a membership change, on the leader. The command in `data` must make the same
    /// change. It was validated for the members `before`. If these have changed since, it fails
    /// with [`Failure::ChangePending`] and must be validated again.
    pub fn propose_change(
        &mut self,
        change: MemberChange,
        before: &Members,
        data: &[u8],
        ticket: Ticket,
        done: &mut Completed<M>,
    ) {
        let raft = &self.node.raft;
        let failure = if self.status.disk_full() {
            Some(Failure::DiskFull)
        } else if raft.state != StateRole::Leader || raft.lead_transferee.is_some() {
            Some(Failure::NotLeader)
        } else if raft.has_pending_conf() || self.members != *before {
            // Raft would append an empty entry instead.
            Some(Failure::ChangePending)
        } else {
            None
        };
        if let Some(failure) = failure {
            return fail(vec![ticket], failure, done);
        }
        let term = raft.term;
        let sequence = self.proposals.next_sequence();
        let mut context = self.origin(sequence).encode();
        context.extend_from_slice(data);
        if !context_fits(context.len()) {
            return fail(vec![ticket], Failure::Overloaded, done);
        }
        match self
            .node
            .propose_conf_change(context, to_conf_change(change))
        {
            Ok(()) => self
                .proposals
                .add_local(sequence, term, vec![ticket], self.now),
            Err(_) => fail(vec![ticket], Failure::Overloaded, done),
        }
    }

    /// Passes the outcomes of an applied entry to the waiting clients, if this process has proposed
    /// it.
    pub(super) fn complete(
        &mut self,
        position: LogPosition,
        origin: Option<Origin>,
        done: &mut Completed<M>,
    ) -> Result<(), CoreError> {
        let me = self.options.member;
        if let Some(tickets) = origin.and_then(|origin| self.proposals.take_applied(origin, me)) {
            if tickets.len() != self.outcomes.len() {
                return Err(CoreError::Apply {
                    index: position.index,
                    reason: format!(
                        "{} commands were submitted, {} were applied",
                        tickets.len(),
                        self.outcomes.len()
                    ),
                });
            }
            let outcomes = self.outcomes.drain(..).map(|done| Ok(Done::Applied(done)));
            done.extend(tickets.into_iter().zip(outcomes));
        }
        self.outcomes.clear();
        Ok(())
    }
}

pub(super) fn to_conf_change(change: MemberChange) -> ConfChange {
    let (kind, id) = match change {
        MemberChange::Voter(id) => (ConfChangeType::AddNode, id),
        MemberChange::Learner(id) => (ConfChangeType::AddLearnerNode, id),
        MemberChange::Remove(id) => (ConfChangeType::RemoveNode, id),
    };
    ConfChange {
        change_type: kind,
        node_id: id,
        ..ConfChange::default()
    }
}

const _: () = assert!(CONTEXT_BYTES < u16::MAX as usize);
