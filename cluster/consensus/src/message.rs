//! The encoding of messages between members: `version u8 | kind u8 | body`, little endian.
//!
//! ```text
//! kind 1, raft:      type u8 | reject u8 | to u64 | from u64 | term u64 | log term u64 |
//!                    index u64 | commit u64 | commit term u64 | reject hint u64 |
//!                    context (u16 length) |
//!                    snapshot u8 [index u64, term u64, configuration (u32 length)] |
//!                    entries u32, each: kind u8 | term u64 | index u64 |
//!                                       context (u16 length) | data (u32 length)
//! kind 2, forward:   incarnation u64 | term u64 |
//!                    proposals u32, each: sequence u64 | data (u32 length)
//! kind 3, refused:   incarnation u64 | failure u8 | sequences u32, each u64
//! kind 4, ask for the committed entry: index u64 | term u64
//! kind 5, committed: index u64 | term u64
//! kind 6, condition: tenant bytes max u64 | write rate u64
//! kind 7, state request: index min u64 | applied u64
//! kind 8, state offer, only with a snapshot: index u64 | term u64 | sender's term u64
//! ```
//!
//! The parser of raft's own encoding is not made for untrusted bytes. This one checks every length
//! and count before it uses it. A decoded message may still be invalid: `validate` checks that.

use crate::conf_state;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};
use holdfast_storage::LogPosition;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};

const VERSION: u8 = 1;
const RAFT: u8 = 1;
const FORWARD: u8 = 2;
const REFUSED: u8 = 3;
const ASK_COMMITTED: u8 = 4;
const COMMITTED: u8 = 5;
const CONDITION: u8 = 6;
const STATE_REQUEST: u8 = 7;
const STATE_OFFER: u8 = 8;

/// Maximum entries, proposals or sequences in one message.
const ITEMS_MAX: usize = 1 << 16;
/// Maximum bytes of a context. This program writes 24, followed by a membership change's command.
const CONTEXT_BYTES_MAX: usize = u16::MAX as usize;

/// Why a message of another member is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageFault {
    /// The message is shorter than its fields.
    #[error("the message is cut off")]
    Truncated,
    /// The message is longer than its fields.
    #[error("the message has {0} bytes too many")]
    TrailingBytes(usize),
    /// A field has an unknown value.
    #[error("the message has an unknown {0}")]
    Unknown(&'static str),
    /// The sender or the receiver does not match the connection.
    #[error("the message is from member {from:x} to member {to:x}, on a connection from {peer:x}")]
    Misdirected {
        /// The sender according to the message.
        from: u64,
        /// The receiver according to the message.
        to: u64,
        /// The member at the other end of the connection.
        peer: u64,
    },
    /// No correct member sends such a message.
    #[error("the message is invalid: {0}")]
    Invalid(&'static str),
}

impl From<FormatError> for MessageFault {
    #[inline]
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Truncated => Self::Truncated,
            FormatError::Trailing => Self::Invalid("it has trailing bytes"),
            FormatError::Invalid(field) => Self::Unknown(field),
        }
    }
}

/// A proposal that is forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForwardedProposal {
    pub(crate) sequence: u64,
    pub(crate) data: Bytes,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PeerMessage {
    Raft(Message),
    Forward {
        incarnation: u64,
        term: u64,
        proposals: Vec<ForwardedProposal>,
    },
    Refused {
        incarnation: u64,
        overloaded: bool,
        sequences: Vec<u64>,
    },
    /// Asks for the term of the entry that is committed at this index, and reports the sender's.
    AskCommitted {
        index: u64,
        term: u64,
    },
    /// The response to `AskCommitted`.
    Committed {
        index: u64,
        term: u64,
    },
    Condition(Condition),
    StateRequest(StateRequest),
    StateOffer(StateOffer),
}

/// Asks any member for a snapshot of its applied state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateRequest {
    /// The snapshot must include this entry.
    pub(crate) index_min: u64,
    /// The sender's applied index; 0 without a state. Unfinished work must be of later entries.
    pub(crate) applied: u64,
}

/// Announces the snapshot that is sent for a [`StateRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateOffer {
    pub(crate) position: LogPosition,
    pub(crate) sender_term: u64,
}

/// The raft messages that members exchange. A type's position in this list is its number on the
/// wire.
const TYPES: [MessageType; 12] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

pub(crate) fn encode(message: &PeerMessage) -> Bytes {
    let mut out = BytesMut::new();
    match message {
        PeerMessage::Raft(message) => encode_raft(message, &mut out),
        PeerMessage::Forward {
            incarnation,
            term,
            proposals,
        } => {
            let bytes: usize = proposals.iter().map(|p| 12 + p.data.len()).sum();
            out.reserve(22 + bytes);
            out.put_slice(&[VERSION, FORWARD]);
            out.put_u64_le(*incarnation);
            out.put_u64_le(*term);
            out.put_u32_le(proposals.len() as u32);
            for proposal in proposals {
                out.put_u64_le(proposal.sequence);
                out.put_blob_u32(&proposal.data);
            }
        }
        PeerMessage::Refused {
            incarnation,
            overloaded,
            sequences,
        } => {
            out.put_slice(&[VERSION, REFUSED]);
            out.put_u64_le(*incarnation);
            out.put_u8(u8::from(*overloaded));
            out.put_u32_le(sequences.len() as u32);
            for sequence in sequences {
                out.put_u64_le(*sequence);
            }
        }
        PeerMessage::AskCommitted { index, term } => {
            out.put_slice(&[VERSION, ASK_COMMITTED]);
            out.put_u64_le(*index);
            out.put_u64_le(*term);
        }
        PeerMessage::Committed { index, term } => {
            out.put_slice(&[VERSION, COMMITTED]);
            out.put_u64_le(*index);
            out.put_u64_le(*term);
        }
        PeerMessage::Condition(condition) => {
            out.put_slice(&[VERSION, CONDITION]);
            out.put_u64_le(condition.tenant_bytes_max);
            out.put_u64_le(condition.write_rate);
        }
        PeerMessage::StateRequest(request) => {
            out.put_slice(&[VERSION, STATE_REQUEST]);
            out.put_u64_le(request.index_min);
            out.put_u64_le(request.applied);
        }
        PeerMessage::StateOffer(offer) => {
            out.put_slice(&[VERSION, STATE_OFFER]);
            out.put_u64_le(offer.position.index);
            out.put_u64_le(offer.position.term);
            out.put_u64_le(offer.sender_term);
        }
    }
    out.freeze()
}

fn encode_raft(message: &Message, out: &mut BytesMut) {
    let entries: usize = message
        .entries
        .iter()
        .map(|entry| 23 + entry.context.len() + entry.data.len())
        .sum();
    out.reserve(128 + message.context.len() + entries);
    let kind = TYPES.iter().position(|kind| *kind == message.msg_type);
    out.put_slice(&[VERSION, RAFT]);
    // Types that are not in the list are never sent to other members. The number after the list
    // makes the receiver refuse the message.
    out.put_u8(kind.unwrap_or(TYPES.len()) as u8);
    out.put_u8(u8::from(message.reject));
    for number in [
        message.to,
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ] {
        out.put_u64_le(number);
    }
    out.put_blob_u16(&message.context);
    let snapshot = message.get_snapshot().get_metadata();
    if snapshot.index == 0 {
        out.put_u8(0);
    } else {
        out.put_u8(1);
        out.put_u64_le(snapshot.index);
        out.put_u64_le(snapshot.term);
        let conf_state = conf_state::encode(snapshot.get_conf_state());
        out.put_blob_u32(&conf_state);
    }
    out.put_u32_le(message.entries.len() as u32);
    for entry in message.entries.iter() {
        out.put_u8(entry_kind(entry.entry_type));
        out.put_u64_le(entry.term);
        out.put_u64_le(entry.index);
        out.put_blob_u16(&entry.context);
        out.put_blob_u32(&entry.data);
    }
}

/// The number of an entry's kind in log and messages.
pub(crate) fn entry_kind(kind: EntryType) -> u8 {
    match kind {
        EntryType::EntryNormal => 0,
        EntryType::EntryConfChange => 1,
        EntryType::EntryConfChangeV2 => 2,
    }
}

/// The reverse of [`entry_kind`].
pub(crate) fn entry_type(kind: u8) -> Option<EntryType> {
    match kind {
        0 => Some(EntryType::EntryNormal),
        1 => Some(EntryType::EntryConfChange),
        2 => Some(EntryType::EntryConfChangeV2),
        _ => None,
    }
}

/// Decodes what [`encode`] writes. Data and contexts share the memory of `bytes`.
pub(crate) fn decode(bytes: Bytes) -> Result<PeerMessage, MessageFault> {
    let mut reader = bytes;
    if reader.take_u8()? != VERSION {
        return Err(MessageFault::Unknown("version"));
    }
    let message = match reader.take_u8()? {
        RAFT => PeerMessage::Raft(decode_raft(&mut reader)?),
        FORWARD => {
            let incarnation = reader.take_u64_le()?;
            let term = reader.take_u64_le()?;
            // A proposal has at least its sequence number and the length of its data: 12 bytes.
            let count = take_item_count(&mut reader, 12)?;
            let mut proposals = Vec::with_capacity(count);
            for _ in 0..count {
                let sequence = reader.take_u64_le()?;
                let data = reader.take_blob_u32()?;
                proposals.push(ForwardedProposal { sequence, data });
            }
            PeerMessage::Forward {
                incarnation,
                term,
                proposals,
            }
        }
        REFUSED => {
            let incarnation = reader.take_u64_le()?;
            let overloaded = reader.take_bool("reason of a refusal")?;
            let count = take_item_count(&mut reader, 8)?;
            let sequences = (0..count)
                .map(|_| reader.take_u64_le())
                .collect::<Result<_, _>>()?;
            PeerMessage::Refused {
                incarnation,
                overloaded,
                sequences,
            }
        }
        ASK_COMMITTED => PeerMessage::AskCommitted {
            index: reader.take_u64_le()?,
            term: reader.take_u64_le()?,
        },
        COMMITTED => PeerMessage::Committed {
            index: reader.take_u64_le()?,
            term: reader.take_u64_le()?,
        },
        CONDITION => PeerMessage::Condition(Condition {
            tenant_bytes_max: reader.take_u64_le()?,
            write_rate: reader.take_u64_le()?,
        }),
        STATE_REQUEST => PeerMessage::StateRequest(StateRequest {
            index_min: reader.take_u64_le()?,
            applied: reader.take_u64_le()?,
        }),
        STATE_OFFER => PeerMessage::StateOffer(StateOffer {
            position: LogPosition {
                index: reader.take_u64_le()?,
                term: reader.take_u64_le()?,
            },
            sender_term: reader.take_u64_le()?,
        }),
        _ => return Err(MessageFault::Unknown("kind")),
    };
    match reader.len() {
        0 => Ok(message),
        surplus => Err(MessageFault::TrailingBytes(surplus)),
    }
}

fn decode_raft(reader: &mut Bytes) -> Result<Message, MessageFault> {
    let mut message = Message::default();
    let kind = usize::from(reader.take_u8()?);
    message.msg_type = *TYPES
        .get(kind)
        .ok_or(MessageFault::Unknown("type of message"))?;
    message.reject = reader.take_bool("reject")?;
    message.to = reader.take_u64_le()?;
    message.from = reader.take_u64_le()?;
    message.term = reader.take_u64_le()?;
    message.log_term = reader.take_u64_le()?;
    message.index = reader.take_u64_le()?;
    message.commit = reader.take_u64_le()?;
    message.commit_term = reader.take_u64_le()?;
    message.reject_hint = reader.take_u64_le()?;
    message.context = reader.take_blob_u16()?;
    if reader.take_bool("snapshot")? {
        let index = reader.take_u64_le()?;
        let term = reader.take_u64_le()?;
        let conf_state = conf_state::decode(&reader.take_blob_u32()?)
            .ok_or(MessageFault::Unknown("configuration"))?;
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = index;
        metadata.term = term;
        metadata.set_conf_state(conf_state);
        message.set_snapshot(snapshot);
    }
    // An entry has at least its kind, term, index and two lengths: 23 bytes.
    let count = take_item_count(reader, 23)?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        let kind = reader.take_u8()?;
        entries.push(Entry {
            entry_type: entry_type(kind).ok_or(MessageFault::Unknown("kind of entry"))?,
            term: reader.take_u64_le()?,
            index: reader.take_u64_le()?,
            context: reader.take_blob_u16()?,
            data: reader.take_blob_u32()?,
            ..Entry::default()
        });
    }
    message.entries = entries.into();
    Ok(message)
}

/// Whether a context of this length fits.
pub(crate) fn context_fits(bytes: usize) -> bool {
    bytes <= CONTEXT_BYTES_MAX
}

/// Takes the number of items that follow, each of which has at least `min_item_bytes`.
fn take_item_count(reader: &mut Bytes, min_item_bytes: usize) -> Result<usize, FormatError> {
    let count = reader.take_u32_le()? as usize;
    if count > ITEMS_MAX || count * min_item_bytes > reader.len() {
        return Err(FormatError::Truncated);
    }
    Ok(count)
}

/// The state of a member's resources, which it broadcasts for cluster-wide backpressure
/// (`core/conditions.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    /// Its disks have room only for tenants below this size. 0 if they are nearly full, and
    /// `u64::MAX` unless space is short.
    pub tenant_bytes_max: u64,
    /// From the leader: bytes per second that each member may accept from its clients, so that a
    /// member that is catching up can follow. 0 for no limit.
    pub write_rate: u64,
}

impl Default for Condition {
    fn default() -> Condition {
        Condition {
            tenant_bytes_max: u64::MAX,
            write_rate: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<PeerMessage> {
        let mut message = Message {
            msg_type: MessageType::MsgAppend,
            reject: true,
            to: 2,
            from: u64::MAX,
            term: 3,
            log_term: 2,
            index: 9,
            commit: 8,
            commit_term: 3,
            reject_hint: 7,
            context: Bytes::from_static(b"context"),
            ..Message::default()
        };
        message.entries = vec![
            Entry {
                entry_type: EntryType::EntryConfChange,
                term: 3,
                index: 10,
                data: Bytes::from_static(b"data"),
                context: Bytes::from_static(b"whose"),
                ..Entry::default()
            },
            Entry {
                term: 3,
                index: 11,
                ..Entry::default()
            },
        ]
        .into();
        let mut snapshot = Message {
            msg_type: MessageType::MsgSnapshot,
            to: 2,
            from: 1,
            ..Message::default()
        };
        let metadata = snapshot.mut_snapshot().mut_metadata();
        metadata.index = 5;
        metadata.term = 4;
        metadata.mut_conf_state().voters = vec![1, 2];
        metadata.mut_conf_state().learners = vec![3];
        vec![
            PeerMessage::Raft(message),
            PeerMessage::Raft(snapshot),
            PeerMessage::Forward {
                incarnation: 7,
                term: 2,
                proposals: vec![ForwardedProposal {
                    sequence: 1,
                    data: Bytes::from_static(b"put"),
                }],
            },
            PeerMessage::Refused {
                incarnation: 7,
                overloaded: true,
                sequences: vec![1, 2],
            },
            PeerMessage::AskCommitted { index: 8, term: 2 },
            PeerMessage::Committed { index: 8, term: 3 },
        ]
    }

    #[test]
    fn messages_round_trip_and_truncated_ones_are_rejected() {
        for message in samples() {
            let bytes = encode(&message);
            assert_eq!(decode(bytes.clone()).as_ref(), Ok(&message));
            for end in 0..bytes.len() {
                assert!(decode(bytes.slice(..end)).is_err(), "cut at {end}");
            }
            let longer = [&bytes[..], &[0]].concat();
            assert_eq!(decode(longer.into()), Err(MessageFault::TrailingBytes(1)));
        }
    }

    #[test]
    fn counts_and_lengths_are_checked_before_they_are_used() {
        for message in samples() {
            let bytes = encode(&message);
            for at in 0..bytes.len() {
                let mut changed = bytes.to_vec();
                changed[at] = 0xff;
                // Whatever the result: no panic, and no memory for data that is not there.
                let _ = decode(changed.into());
            }
        }
    }
}
