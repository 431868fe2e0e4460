//! Submitted commands, with a ticket for each.

/// Bytes of commands in one entry: many commands share raft's cost per entry.
pub const ENTRY_BYTES: usize = 256 << 10;
/// Maximum [`Submission::extra_bytes`] of an entry, unless a single command has more.
const ENTRY_EXTRA_BYTES: u64 = 8 << 20;
/// Maximum length of an entry of another member: a command of the longest request, with its caller.
pub const ENTRY_BYTES_MAX: usize = (256 << 20) + (512 << 10);

/// Identifies who waits for a command: a mailbox, a slot in it, and the use count of the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// Which mailbox.
    pub mailbox: u32,
    /// Which slot.
    pub slot: u32,
    /// The use count of the slot: an outcome for an earlier use is dropped.
    pub turn: u32,
}

impl Ticket {
    /// For a command whose outcome nobody needs. Such a command is never left out.
    pub const NOBODY: Ticket = Ticket {
        mailbox: u32::MAX,
        slot: u32::MAX,
        turn: 0,
    };
}

/// Commands to be appended to the log. They are never divided: all go into one entry, which each
/// member must be able to send and receive.
#[derive(Debug, Default)]
pub struct Submission {
    /// The encoded commands, concatenated.
    pub data: Vec<u8>,
    /// One ticket per command.
    pub tickets: Vec<Ticket>,
    /// The commands have waited for a while: those whose client no longer waits are left out.
    pub is_late: bool,
    /// Bytes that the commands write beyond their own length, for example because they copy values.
    pub extra_bytes: u64,
}

impl Submission {
    /// Whether commands of `length` bytes and `extra_bytes` may be part of the same entry.
    pub fn has_room(&self, length: usize, extra_bytes: u64) -> bool {
        self.data.len() + length <= ENTRY_BYTES
            && (extra_bytes == 0 || self.extra_bytes + extra_bytes <= ENTRY_EXTRA_BYTES)
    }
}

/// Packs submissions into as few entries as [`ENTRY_BYTES`] allows.
pub(crate) fn pack(round: Vec<Submission>) -> Vec<Submission> {
    let mut entries: Vec<Submission> = Vec::new();
    for submission in round {
        match entries.last_mut() {
            Some(entry) if entry.has_room(submission.data.len(), submission.extra_bytes) => {
                entry.data.extend_from_slice(&submission.data);
                entry.tickets.extend_from_slice(&submission.tickets);
                entry.is_late |= submission.is_late;
                entry.extra_bytes += submission.extra_bytes;
            }
            _ => entries.push(submission),
        }
    }
    entries
}
