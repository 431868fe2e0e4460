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
use holdfast_tests::raft_message::{self, Entry, Near, Raft};

/// The malicious member.
const ROGUE: u64 = 3;
/// Limits the time per input; more steps find no additional bugs.
const STEPS_MAX: usize = 48;
/// Upper bound of all terms. With one election per second, it is reached after nine million years.
const TERM_MAX: u64 = 1 << 48;

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let mut group = Group::begin(input.u8());
    let mut taken = false;
    for _ in 0..STEPS_MAX {
        if input.is_empty() {
            break;
        }
        let what = input.u8();
        let victim = 1 + u64::from(what >> 4) % 2;
        match what & 15 {
            0..=6 => {
                let message = raft(&mut input, &group.near(victim)).encode();
                taken |= group.receive(victim, ROGUE, message);
            }
            7 | 8 => {
                let message = forward(&mut input, &group.near(victim));
                taken |= group.receive(victim, ROGUE, message);
            }
            9 => {
                let message = input.long().to_vec();
                taken |= group.receive(victim, ROGUE, message);
            }
            10 => {
                let near = group.near(victim);
                let message = raft(&mut input, &near);
                let contents = contents(&mut input, &message);
                taken |= group.receive_snapshot(victim, ROGUE, message.encode(), contents);
            }
            11 => group.propose(victim, u32::from(input.u8())),
            12 => group.read(victim),
            13 => group.tick(victim, input.u8()),
            14 => group.lose(victim, ROGUE),
            _ => group.carry(input.u8()),
        }
        if !group.work(victim) {
            return taken;
        }
        assert!(
            group.near(victim).term < TERM_MAX,
            "a message took the member far into the future"
        );
    }
    group.settle();
    taken
}

/// A Raft message whose fields are mostly close to what the receiver expects.
fn raft(input: &mut Input<'_>, near: &Near) -> Raft {
    let kind = input.u8();
    let flags = input.u8();
    let mut message = Raft {
        kind,
        reject: flags & 1,
        to: if flags & 2 == 0 { near.id } else { input.u64() },
        from: if flags & 4 == 0 { ROGUE } else { input.u64() },
        term: near.term_at(input.u8()),
        log_term: near.term_at(input.u8()),
        index: near.index_at(input.u8()),
        commit: near.index_at(input.u8()),
        commit_term: near.term_at(input.u8()),
        reject_hint: near.index_at(input.u8()),
        ..Raft::default()
    };
    if flags & 8 != 0 {
        message.context = match input.u8() {
            0 => b"CampaignTransfer".to_vec(),
            _ => input.short().to_vec(),
        };
    }
    if flags & 16 != 0 {
        let index = near.index_at(input.u8());
        let term = near.term_at(input.u8());
        message.snapshot = Some((index, term, configuration(input)));
    }
    for place in 0..u64::from(flags >> 5) {
        message.entries.push(entry(input, near, &message, place));
    }
    message
}

/// An entry for a message.
fn entry(input: &mut Input<'_>, near: &Near, message: &Raft, place: u64) -> Entry {
    let what = input.u8();
    let index = if what & 4 == 0 {
        message.index.wrapping_add(place + 1)
    } else {
        near.index_at(input.u8())
    };
    let term = if what & 8 == 0 {
        message.term
    } else {
        near.term_at(input.u8())
    };
    let context = match what >> 4 & 3 {
        0 => Vec::new(),
        1 => raft_message::origin(ROGUE, 9, place),
        2 => [
            raft_message::origin(u64::from(what >> 6), 1, place),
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

fn forward(input: &mut Input<'_>, near: &Near) -> Vec<u8> {
    let kind = input.u8();
    let incarnation = if kind & 2 == 0 { 9 } else { input.u64() };
    let count = u64::from(kind >> 5);
    if kind & 1 == 0 {
        let term = near.term_at(input.u8());
        let proposals = (0..count).map(|place| {
            let sequence = if kind & 4 == 0 { place } else { input.u64() };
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
