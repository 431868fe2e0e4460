//! Validates decoded raft messages. Raft trusts its peers: some messages that no correct member
//! sends would end the process. These are dropped and counted instead.

use crate::log_storage::{LogStorage, committed_term};
use crate::message::{MessageFault, StateOffer};
use holdfast_storage::disk::Disk;
use raft::eraftpb::{ConfState, Message, MessageType};
use raft::{Raft, RawNode, StateRole};
use std::collections::BTreeSet;

/// Terms and indexes stay below this, so that adding to them cannot overflow.
const NUMBER_MAX: u64 = 1 << 62;
/// How far ahead a term may be: more than a century of one election per second, so that no message
/// can exhaust the numbers.
const TERM_JUMP_MAX: u64 = 1 << 32;
/// Maximum members of a group: far more than a group has.
const MEMBERS_MAX: usize = 64;
/// Maximum bytes of a ReadIndex context; this program uses 32.
const READ_CONTEXT_BYTES_MAX: usize = 64;
/// The context of a vote request after a leadership transfer.
const TRANSFER_CONTEXT: &[u8] = b"CampaignTransfer";

/// The result of a validation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MessageVerdict {
    /// Raft may process the message.
    Valid,
    /// The sender is no longer the leader, or never was: the message is dropped.
    StaleLeader,
    /// The leader relies on more entries than this member has: it lost data. One leader's message
    /// is enough to stop this member, because a member that forgot what it acknowledged must not
    /// vote.
    LostData { known: u64 },
    /// The leader has another entry than the one committed here.
    ReplacesCommitted { index: u64 },
}

/// Checks a message that came from member `peer`: first the rules for all messages, then those for
/// its type.
#[expect(clippy::too_many_lines, reason = "one rule after the other")]
pub(crate) fn check<D: Disk>(
    node: &RawNode<LogStorage<D>>,
    peer: u64,
    message: &Message,
) -> Result<MessageVerdict, MessageFault> {
    let raft = &node.raft;
    if message.from != peer || message.to != raft.id || peer == raft.id || peer == 0 {
        return Err(MessageFault::Misdirected {
            from: message.from,
            to: message.to,
            peer,
        });
    }
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    if numbers.iter().any(|number| *number > NUMBER_MAX) {
        return Err(MessageFault::Invalid("a term or index is out of range"));
    }
    if message.term > raft.term.saturating_add(TERM_JUMP_MAX) {
        return Err(MessageFault::Invalid("its term is too far ahead"));
    }
    let kind = message.msg_type;
    let is_read = kind == MessageType::MsgReadIndex;
    if (message.term == 0) != is_read {
        return Err(MessageFault::Invalid(
            "term must be 0 in MsgReadIndex and above 0 in all other messages",
        ));
    }
    if message.log_term > message.term && !is_read {
        return Err(MessageFault::Invalid(
            "its log term is higher than its term",
        ));
    }
    let has_snapshot = message.get_snapshot().get_metadata().index != 0;
    if has_snapshot != (kind == MessageType::MsgSnapshot) {
        return Err(MessageFault::Invalid(
            "MsgSnapshot must have a snapshot, other messages must not",
        ));
    }
    check_context(message)?;
    let current = message.term >= raft.term;
    match kind {
        MessageType::MsgAppend => {
            check_leader(raft, message)?;
            check_entries(message)?;
            if let Some(index) = replaced_entry(raft, message).filter(|_| current) {
                return Ok(MessageVerdict::ReplacesCommitted { index });
            }
        }
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
            let [entry] = message.entries.as_ref() else {
                return Err(MessageFault::Invalid(
                    "a read index message must have exactly one context",
                ));
            };
            if entry.data.len() > READ_CONTEXT_BYTES_MAX || !entry.context.is_empty() {
                return Err(MessageFault::Invalid("its read index context is too long"));
            }
            if is_read && !entry.data.starts_with(&peer.to_le_bytes()) {
                return Err(MessageFault::Invalid(
                    "its read index context belongs to another member",
                ));
            }
            if !is_read && raft.leader_id != peer {
                return Ok(MessageVerdict::StaleLeader);
            }
        }
        _ if !message.entries.is_empty() => {
            return Err(MessageFault::Invalid(
                "a message of this type must not have entries",
            ));
        }
        MessageType::MsgTimeoutNow if message.term == raft.term && raft.leader_id != peer => {
            return Ok(MessageVerdict::StaleLeader);
        }
        MessageType::MsgHeartbeat => {
            check_leader(raft, message)?;
            let last = raft.raft_log.last_index();
            // A leader never sends a commit index beyond what this member has acknowledged.
            if current && message.commit > last {
                return Ok(MessageVerdict::LostData {
                    known: message.commit,
                });
            }
        }
        MessageType::MsgAppendResponse => {
            let last = raft.raft_log.last_index();
            if raft.state == StateRole::Leader
                && message.term == raft.term
                && (!message.reject && message.index > last)
            {
                return Err(MessageFault::Invalid(
                    "it acknowledges entries that the leader does not have",
                ));
            }
        }
        MessageType::MsgSnapshot => {
            check_leader(raft, message)?;
            let metadata = message.get_snapshot().get_metadata();
            if metadata.index > NUMBER_MAX || metadata.term == 0 || metadata.term > message.term {
                return Err(MessageFault::Invalid(
                    "invalid index or term of the snapshot",
                ));
            }
            check_conf_state(metadata.get_conf_state())?;
        }
        _ => {}
    }
    Ok(MessageVerdict::Valid)
}

pub(crate) fn check_offer<D: Disk>(
    raft: &Raft<LogStorage<D>>,
    offer: StateOffer,
) -> Result<(), MessageFault> {
    let position = offer.position;
    if position.index > NUMBER_MAX
        || !(1..=offer.sender_term).contains(&position.term)
        || offer.sender_term > raft.term.saturating_add(TERM_JUMP_MAX).min(NUMBER_MAX)
        || committed_term(raft, position.index).is_some_and(|term| term != position.term)
    {
        return Err(MessageFault::Invalid(
            "invalid index or term of the snapshot",
        ));
    }
    Ok(())
}

fn check_context(message: &Message) -> Result<(), MessageFault> {
    let fits = match message.msg_type {
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse => {
            message.context.len() <= READ_CONTEXT_BYTES_MAX
        }
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
            message.context.is_empty() || message.context == TRANSFER_CONTEXT
        }
        _ => message.context.is_empty(),
    };
    if fits {
        Ok(())
    } else {
        Err(MessageFault::Invalid(
            "invalid context for this type of message",
        ))
    }
}

/// Checks that a term has only one leader.
fn check_leader<D: Disk>(
    raft: &Raft<LogStorage<D>>,
    message: &Message,
) -> Result<(), MessageFault> {
    let another = raft.leader_id != 0 && raft.leader_id != message.from;
    if message.term == raft.term && (another || raft.state == StateRole::Leader) {
        return Err(MessageFault::Invalid("there are two leaders in one term"));
    }
    Ok(())
}

/// The first entry of the message, or the one before them, that differs from the one committed
/// here.
fn replaced_entry<D: Disk>(raft: &Raft<LogStorage<D>>, message: &Message) -> Option<u64> {
    let entries = message.entries.iter().map(|e| (e.index, e.term));
    [(message.index, message.log_term)]
        .into_iter()
        .chain(entries)
        .find(|(index, term)| committed_term(raft, *index).is_some_and(|known| known != *term))
        .map(|(index, _)| index)
}

/// Checks that the entries are consecutive.
fn check_entries(message: &Message) -> Result<(), MessageFault> {
    // Raft treats an index beyond its log as one of term 0.
    if (message.index == 0) != (message.log_term == 0) {
        return Err(MessageFault::Invalid(
            "previous log index and term must both be 0 or both be above 0",
        ));
    }
    let mut previous = message.log_term.max(1);
    for (expected, entry) in (message.index + 1..).zip(message.entries.iter()) {
        if entry.index != expected || entry.term < previous || entry.term > message.term {
            return Err(MessageFault::Invalid("its entries are out of order"));
        }
        previous = entry.term;
    }
    Ok(())
}

/// Checks a snapshot's members: sorted, distinct, with a voter, and without a joint configuration,
/// which this crate never uses.
pub(crate) fn check_conf_state(state: &ConfState) -> Result<(), MessageFault> {
    let plain = state.voters_outgoing.is_empty() && state.learners_next.is_empty();
    let all: Vec<u64> = state
        .voters
        .iter()
        .chain(state.learners.iter())
        .copied()
        .collect();
    let different: BTreeSet<u64> = all.iter().copied().collect();
    let in_order = state.voters.is_sorted() && state.learners.is_sorted();
    if !plain
        || !in_order
        || state.auto_leave
        || state.voters.is_empty()
        || all.len() > MEMBERS_MAX
        || different.len() != all.len()
        || different.contains(&0)
    {
        return Err(MessageFault::Invalid("invalid members of the snapshot"));
    }
    Ok(())
}
