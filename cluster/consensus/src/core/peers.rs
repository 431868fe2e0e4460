//! Handles messages of other members, and reports about their connections and processes.

use super::{Core, FAST_CAMPAIGNS_MAX, FastElection, fail};
use crate::failure::Failure;
use crate::log_storage::AppendReads;
use crate::machine::{Admission, Completed, Outgoing, StateMachine};
use crate::message::{self, ForwardedProposal, MessageFault, PeerMessage};
use crate::proposals::Origin;
use crate::submission::ENTRY_BYTES_MAX;
use crate::validate::{self, MessageVerdict};
use bytes::Bytes;
use holdfast_storage::disk::Disk;
use holdfast_storage::planted::{Defect, is_planted};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use std::sync::atomic::Ordering;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Handles a message of another member. A refused message is counted and changes nothing.
    ///
    /// # Errors
    /// [`MessageFault`]: what is wrong with it.
    pub fn receive(
        &mut self,
        from: u64,
        bytes: Bytes,
        done: &mut Completed<M>,
    ) -> Result<(), MessageFault> {
        self.receive_at(from, bytes, false, done)
    }

    /// Like [`Core::receive`]. `is_late` means that the message took longer than an election. Its
    /// proposals may have been given up since, so they are refused, and the sender has to send them
    /// again.
    ///
    /// # Errors
    /// See [`Core::receive`].
    pub fn receive_at(
        &mut self,
        from: u64,
        bytes: Bytes,
        is_late: bool,
        done: &mut Completed<M>,
    ) -> Result<(), MessageFault> {
        if let Some(repair) = &mut self.repair {
            repair.note_reachable(from);
        }
        let result = match message::decode(bytes) {
            Ok(PeerMessage::Raft(message)) if message.msg_type == MessageType::MsgSnapshot => Err(
                MessageFault::Invalid("a snapshot message came without the snapshot"),
            ),
            Ok(PeerMessage::Raft(message)) => self.step(from, message),
            Ok(PeerMessage::Forward {
                incarnation,
                term,
                proposals,
            }) => self.handle_forwarded(from, incarnation, term, proposals, is_late),
            Ok(PeerMessage::Refused {
                incarnation,
                overloaded,
                sequences,
            }) => {
                if incarnation == self.proposals.incarnation() {
                    self.handle_refusal(from, overloaded, &sequences, done);
                }
                Ok(())
            }
            Ok(PeerMessage::AskCommitted { index, term }) => {
                self.send_committed_term(from, index, term);
                Ok(())
            }
            Ok(PeerMessage::Committed { index, term }) => {
                self.record_committed_term(from, index, term);
                Ok(())
            }
            Ok(PeerMessage::Condition(condition)) => {
                self.record_condition(from, condition);
                Ok(())
            }
            Ok(PeerMessage::StateRequest(request)) => {
                self.state_requested = Some((from, request));
                Ok(())
            }
            Ok(PeerMessage::StateOffer(_)) => Err(MessageFault::Invalid(
                "a snapshot message came without the snapshot",
            )),
            Err(fault) => Err(fault),
        };
        self.count_if_refused(result)
    }

    pub(super) fn count_if_refused(
        &self,
        result: Result<(), MessageFault>,
    ) -> Result<(), MessageFault> {
        if result.is_err() {
            self.status.refused_messages.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Validates a raft message and passes it to raft, unless this member cannot take it now.
    pub(super) fn step(&mut self, from: u64, message: Message) -> Result<(), MessageFault> {
        // A leader that goes on with a full disk could not store a new term or its snapshot.
        if self.is_suspended()
            || (self.status.disk_full() && message.term > self.node.raft.term)
            || (message.msg_type == MessageType::MsgTimeoutNow && !self.may_campaign())
        {
            return Ok(());
        }
        if message.msg_type == MessageType::MsgReadIndex
            && self.node.raft.state != StateRole::Leader
        {
            // Raft would forward it in the other member's name. The sender retries.
            return Ok(());
        }
        if message.msg_type == MessageType::MsgAppend
            && !message.entries.is_empty()
            && self.is_behind()
        {
            // Appended entries are applied, and then held in memory. The leader resends them, and
            // goes on with the other members meanwhile.
            return Ok(());
        }
        match validate::check(&self.node, from, &message)? {
            MessageVerdict::Valid => {}
            MessageVerdict::StaleLeader => return Ok(()),
            MessageVerdict::LostData { known } => {
                self.lost_data = Some(known);
                return Ok(());
            }
            MessageVerdict::ReplacesCommitted { index } => {
                self.query_committed_term(index);
                return Err(MessageFault::Invalid("it replaces a committed entry"));
            }
        }
        if message.msg_type == MessageType::MsgHeartbeatResponse {
            self.record_heartbeat_response(&message);
            // A heartbeat response must not make raft read the log: see `flow_control.rs`.
            self.node.mut_store().append_reads = AppendReads::Empty;
        }
        // An error means that raft cannot use the message.
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%error, from, "raft ignored a message");
        }
        self.node.mut_store().append_reads = AppendReads::Deferred;
        Ok(())
    }

    /// The connection to a member was lost. Proposals that were sent over it are given up if there
    /// is no new leader soon.
    pub fn report_unreachable(&mut self, member: u64) {
        self.node.report_unreachable(member);
        self.proposals.mark_connection_lost(member, self.now);
    }

    /// A member's process has ended. If it was the leader, the others need not wait for the full
    /// election timeout.
    pub fn report_process_ended(&mut self, member: u64) {
        self.transfers.end(member);
        self.forget_heartbeat_response(member);
        let raft = &mut self.node.raft;
        // Without PreVote, each early election would disturb the members that can win one.
        if raft.leader_id == member && member != raft.id && self.options.pre_vote {
            let term = raft.term;
            raft.become_follower(term, 0);
            self.fast_election = Some(FastElection {
                campaign: 0,
                left: FAST_CAMPAIGNS_MAX,
            });
        }
    }

    /// Appends another member's proposals to the log, or responds that they were refused.
    pub(super) fn handle_forwarded(
        &mut self,
        from: u64,
        incarnation: u64,
        term: u64,
        proposals: Vec<ForwardedProposal>,
        is_late: bool,
    ) -> Result<(), MessageFault> {
        let mut has_invalid_proposal = false;
        // The sender tries `refused` proposals again, and fails `overloaded` ones, which include
        // the invalid ones.
        let mut refused = Vec::new();
        let mut overloaded = Vec::new();
        for ForwardedProposal { sequence, data } in proposals {
            let raft = &self.node.raft;
            let leads = raft.state == StateRole::Leader
                && raft.term == term
                && raft.lead_transferee.is_none();
            if !leads || is_late {
                refused.push(sequence);
                continue;
            }
            let checked = match data.len() <= ENTRY_BYTES_MAX {
                true => self.admission.check(from, &data),
                // Followers could not receive it, and would receive nothing after it.
                false => Err(format!("it has {} bytes", data.len())),
            };
            if let Err(reason) = checked {
                // The message gets one log line of its own; it may have thousands of proposals.
                tracing::debug!(
                    member = format!("{from:x}"),
                    reason,
                    "a proposal of another member was refused"
                );
                has_invalid_proposal = true;
                overloaded.push(sequence);
                continue;
            }
            let origin = Origin {
                member: from,
                incarnation,
                sequence,
            };
            if self.is_behind() || self.node.propose(origin.encode(), data.into()).is_err() {
                overloaded.push(sequence);
            } else if is_planted(Defect::ForwardTakenAndRefused) {
                refused.push(sequence);
            }
        }
        for (overloaded, sequences) in [(false, refused), (true, overloaded)] {
            if !sequences.is_empty() {
                let message = PeerMessage::Refused {
                    incarnation,
                    overloaded,
                    sequences,
                };
                self.outbox.push(Outgoing::Message {
                    to: from,
                    bytes: message::encode(&message),
                });
            }
        }
        if has_invalid_proposal {
            return Err(MessageFault::Invalid(
                "it forwards a proposal that cannot be applied",
            ));
        }
        Ok(())
    }

    /// Handles the leader's refusal of forwarded proposals. After an overload they fail. Otherwise
    /// they wait for another attempt.
    pub(super) fn handle_refusal(
        &mut self,
        from: u64,
        overloaded: bool,
        sequences: &[u64],
        done: &mut Completed<M>,
    ) {
        for &sequence in sequences {
            if overloaded {
                fail(
                    self.proposals.take_refused(sequence, from),
                    Failure::Overloaded,
                    done,
                );
            } else if let Err(tickets) = self.proposals.park_refused(sequence, from, self.now) {
                fail(tickets, Failure::Overloaded, done);
            }
        }
    }
}
