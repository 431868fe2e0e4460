//! Messages between running members: Raft messages, forwarded proposals and snapshots. The sender
//! is a malicious or faulty member, for instance with a stolen key. The group has three members on
//! in-memory disks and a leader.
//!
//! Input: the situation (one byte, the bits of [`Group::begin`]), then steps: a message of
//! arbitrary bytes, a message with almost valid fields, a snapshot, or time, messages and proposals
//! of the other members.
//!
//! * No member panics.
//! * A member that stops reports an error in its log or from its leader. Snapshots and messages
//!   rejected by Raft must not stop it.
//! * No message can raise a member's term so far that the terms run out.

mod group;

use crate::input::Input;
use group::{Contents, Group};
use holdfast_harness::raft_message::{self, Entry, Raft, ReceiverState};

/// The malicious member.
const ROGUE: u64 = 3;
/// Limits the time per input; more steps find no additional bugs.
const STEPS_MAX: usize = 48;
/// Upper bound of all terms. With one election per second, it is reached after nine million years.
const TERM_MAX: u64 = 1 << 48;

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let mut group = Group::begin(input.u8());
    let mut is_accepted = false;
    for _ in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        // The low four bits choose the step, and the next bit chooses the member: 1 or 2.
        let what = input.u8();
        let victim = 1 + u64::from(what >> 4) % 2;
        match what & 15 {
            0..=6 => {
                let message = raft(&mut input, &group.receiver_state(victim)).encode();
                is_accepted |= group.receive(victim, ROGUE, message);
            }
            7 | 8 => {
                let message = forward(&mut input, &group.receiver_state(victim));
                is_accepted |= group.receive(victim, ROGUE, message);
            }
            9 => {
                let message = input.long().to_vec();
                is_accepted |= group.receive(victim, ROGUE, message);
            }
            10 => {
                let receiver = group.receiver_state(victim);
                let message = raft(&mut input, &receiver);
                let contents = contents(&mut input, &message);
                is_accepted |= group.receive_snapshot(victim, ROGUE, message.encode(), contents);
            }
            11 => group.propose(victim, u32::from(input.u8())),
            12 => group.read(victim),
            13 => group.tick(victim, input.u8()),
            14 => group.disconnect(victim, ROGUE),
            _ => group.deliver(input.u8()),
        }
        if !group.work(victim) {
            return is_accepted;
        }
        assert!(
            group.receiver_state(victim).term < TERM_MAX,
            "a message took the member far into the future"
        );
    }
    group.settle();
    is_accepted
}

/// A Raft message whose fields are mostly close to what the receiver expects.
fn raft(input: &mut Input<'_>, receiver: &ReceiverState) -> Raft {
    let kind = input.u8();
    // The low five bits mean: reject, any receiver, any sender, with a context, with a snapshot.
    // The high three bits are the number of entries.
    let flags = input.u8();
    let mut message = Raft {
        kind,
        reject: flags & 1,
        to: if flags & 2 == 0 {
            receiver.id
        } else {
            input.u64()
        },
        from: if flags & 4 == 0 { ROGUE } else { input.u64() },
        term: receiver.term_at(input.u8()),
        log_term: receiver.term_at(input.u8()),
        index: receiver.index_at(input.u8()),
        commit: receiver.index_at(input.u8()),
        commit_term: receiver.term_at(input.u8()),
        reject_hint: receiver.index_at(input.u8()),
        ..Raft::default()
    };
    if flags & 8 != 0 {
        message.context = match input.u8() {
            0 => b"CampaignTransfer".to_vec(),
            _ => input.short().to_vec(),
        };
    }
    if flags & 16 != 0 {
        let index = receiver.index_at(input.u8());
        let term = receiver.term_at(input.u8());
        message.snapshot = Some((index, term, configuration(input)));
    }
    for position in 0..u64::from(flags >> 5) {
        message
            .entries
            .push(entry(input, receiver, &message, position));
    }
    message
}

/// An entry for a message.
fn entry(input: &mut Input<'_>, receiver: &ReceiverState, message: &Raft, position: u64) -> Entry {
    // The low two bits are the entry's type. The other bits choose between plausible and arbitrary
    // values for index, term, context and data.
    let what = input.u8();
    let index = if what & 4 == 0 {
        message.index.wrapping_add(position + 1)
    } else {
        receiver.index_at(input.u8())
    };
    let term = if what & 8 == 0 {
        message.term
    } else {
        receiver.term_at(input.u8())
    };
    let context = match what >> 4 & 3 {
        0 => Vec::new(),
        1 => raft_message::origin(ROGUE, 9, position),
        2 => [
            raft_message::origin(u64::from(what >> 6), 1, position),
            command(input),
        ]
        .concat(),
        _ => input.short().to_vec(),
    };
    let data = if what & 64 == 0 {
        command(input)
    } else {
        input.short().to_vec()
    };
    Entry {
        kind: what & 3,
        term,
        index,
        context,
        data,
    }
}

/// A command of the test state machine; see [`group`].
fn command(input: &mut Input<'_>) -> Vec<u8> {
    let kind = u32::from(input.u8() & 3) << 28;
    let number = u32::from(input.u8() & 7);
    (kind | number).to_le_bytes().to_vec()
}

/// Encodes voters, learners, and the fields of a joint configuration.
fn configuration(input: &mut Input<'_>) -> Vec<u8> {
    match input.u8() {
        0 => raft_message::configuration(&[&[1, 2, 3], &[], &[], &[]]),
        1 => raft_message::configuration(&[&[1, 2], &[3], &[], &[]]),
        2 => raft_message::configuration(&[&[3, 2, 1], &[], &[], &[]]),
        3 => raft_message::configuration(&[&[3], &[1, 2], &[], &[]]),
        4 => raft_message::configuration(&[&[3], &[], &[], &[]]),
        5 => {
            let lists = [(); 4].map(|()| input.short().to_vec());
            let lists = lists.map(|ids| ids.into_iter().map(u64::from).collect::<Vec<_>>());
            raft_message::configuration(&lists.each_ref().map(Vec::as_slice))
        }
        _ => input.short().to_vec(),
    }
}

/// Encodes forwarded proposals, or, if the first byte is odd, a refusal of such proposals.
fn forward(input: &mut Input<'_>, receiver: &ReceiverState) -> Vec<u8> {
    let kind = input.u8();
    let incarnation = if kind & 2 == 0 { 9 } else { input.u64() };
    let count = u64::from(kind >> 5);
    if kind & 1 == 0 {
        let term = receiver.term_at(input.u8());
        let proposals = (0..count).map(|position| {
            let sequence = if kind & 4 == 0 { position } else { input.u64() };
            let data = match kind >> 3 & 3 {
                0 | 1 => command(input),
                _ => input.short().to_vec(),
            };
            (sequence, data)
        });
        raft_message::forward(incarnation, term, &proposals.collect::<Vec<_>>())
    } else {
        let sequences: Vec<u64> = (0..count).map(|_| u64::from(input.u8())).collect();
        raft_message::refused(incarnation, kind >> 3 & 3, &sequences)
    }
}

/// The contents sent with a snapshot message, which may or may not match it.
fn contents(input: &mut Input<'_>, message: &Raft) -> Contents {
    let what = input.u8();
    let (mut index, mut term) = (0, 0);
    if let Some((of, at, _)) = &message.snapshot {
        (index, term) = (*of, *at);
    }
    if what & 1 != 0 {
        index = u64::from(input.u8());
    }
    let voters: &[u64] = match what >> 1 & 3 {
        0 => &[1, 2, 3],
        1 => &[1, 2],
        2 => &[],
        _ => &[3],
    };
    Contents::new(index, term, voters)
}
