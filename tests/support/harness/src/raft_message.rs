//! The wire format of peer messages, as in `cluster/consensus/src/message.rs`. It is implemented again
//! here, so that invalid messages can be encoded too.

/// The state of the receiver, to create messages with similar values.
pub struct ReceiverState {
    /// The member.
    pub id: u64,
    /// Its term.
    pub term: u64,
    /// Its commit index.
    pub committed: u64,
}

const EXTREME_VALUES: [u64; 12] = [
    0,
    1,
    2,
    1 << 20,
    1 << 32,
    (1 << 32) + 100,
    1 << 40,
    (1 << 62) - 1,
    1 << 62,
    (1 << 62) + 1,
    u64::MAX - 1,
    u64::MAX,
];

fn near(of: u64, byte: u8) -> u64 {
    match byte {
        0..200 => (of + u64::from(byte)).saturating_sub(100),
        _ => EXTREME_VALUES[usize::from(byte - 200) % EXTREME_VALUES.len()],
    }
}

impl ReceiverState {
    /// Maps a fuzzer's byte to a term: 100 is the receiver's term, 101 the next one, and so on.
    /// Bytes from 200 on select extreme values.
    pub fn term_at(&self, byte: u8) -> u64 {
        near(self.term, byte)
    }

    /// Like [`Self::term_at`], for an index relative to the receiver's commit index.
    pub fn index_at(&self, byte: u8) -> u64 {
        near(self.committed, byte)
    }
}

/// A message of raft.
#[derive(Default)]
pub struct Raft {
    /// The message's type: raft's number, modulo 13.
    pub kind: u8,
    /// Whether the sender rejects something. Valid are 0 and 1.
    pub reject: u8,
    /// The receiver.
    pub to: u64,
    /// The sender.
    pub from: u64,
    /// The sender's term.
    pub term: u64,
    /// The term of the entry at `index`.
    pub log_term: u64,
    /// The entry before `entries`, or the acknowledged one.
    pub index: u64,
    /// The commit index.
    pub commit: u64,
    /// The term of the entry at `commit`.
    pub commit_term: u64,
    /// Where the sender suggests to continue.
    pub reject_hint: u64,
    /// The token of a ReadIndex request.
    pub context: Vec<u8>,
    /// Index, term, configuration.
    pub snapshot: Option<(u64, u64, Vec<u8>)>,
    /// The entries.
    pub entries: Vec<Entry>,
}

/// An entry of the log.
pub struct Entry {
    /// An entry, or a change of members.
    pub kind: u8,
    /// The term of its leader.
    pub term: u64,
    /// Its position.
    pub index: u64,
    /// Its proposer: see [`origin`].
    pub context: Vec<u8>,
    /// The command.
    pub data: Vec<u8>,
}

/// Appends bytes with a 32-bit length.
fn long(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend(bytes);
}

/// Appends bytes with a 16-bit length.
fn short(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend((bytes.len() as u16).to_le_bytes());
    out.extend(bytes);
}

fn numbers(numbers: &[u64], out: &mut Vec<u8>) {
    out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

impl Raft {
    /// Encodes the message as members do.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![1, 1, self.kind % 13, self.reject];
        numbers(
            &[
                self.to,
                self.from,
                self.term,
                self.log_term,
                self.index,
                self.commit,
                self.commit_term,
                self.reject_hint,
            ],
            &mut out,
        );
        short(&self.context, &mut out);
        match &self.snapshot {
            None => out.push(0),
            Some((index, term, configuration)) => {
                out.push(1);
                numbers(&[*index, *term], &mut out);
                long(configuration, &mut out);
            }
        }
        out.extend((self.entries.len() as u32).to_le_bytes());
        for entry in &self.entries {
            out.push(entry.kind);
            numbers(&[entry.term, entry.index], &mut out);
            short(&entry.context, &mut out);
            long(&entry.data, &mut out);
        }
        out
    }
}

/// The proposer of an entry, as encoded in its context.
pub fn origin(member: u64, incarnation: u64, sequence: u64) -> Vec<u8> {
    let mut out = Vec::new();
    numbers(&[member, incarnation, sequence], &mut out);
    out
}

/// Voters, learners, outgoing voters, next learners.
pub fn configuration(lists: &[&[u64]; 4]) -> Vec<u8> {
    let mut out = vec![1, 0];
    for list in lists {
        out.extend((list.len() as u16).to_le_bytes());
        numbers(list, &mut out);
    }
    out
}

/// Proposals that a follower forwards to the leader: number and command.
pub fn forward(incarnation: u64, term: u64, proposals: &[(u64, Vec<u8>)]) -> Vec<u8> {
    let mut out = vec![1, 2];
    numbers(&[incarnation, term], &mut out);
    out.extend((proposals.len() as u32).to_le_bytes());
    for (sequence, data) in proposals {
        numbers(&[*sequence], &mut out);
        long(data, &mut out);
    }
    out
}

/// The leader's refusal of forwarded proposals.
pub fn refused(incarnation: u64, why: u8, sequences: &[u64]) -> Vec<u8> {
    let mut out = vec![1, 3];
    numbers(&[incarnation], &mut out);
    out.push(why);
    out.extend((sequences.len() as u32).to_le_bytes());
    numbers(sequences, &mut out);
    out
}
