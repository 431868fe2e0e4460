//! Submitted commands, with a ticket for each.

/// Bytes of commands in one entry: many commands share raft's cost per entry.
pub const ENTRY_BYTES: usize = 256 << 10;
/// Maximum length of an entry of another member: a command of the longest request, with its caller.
pub const ENTRY_BYTES_MAX: usize = (256 << 20) + (512 << 10);

/// Identifies the client that waits for a command. The submitter keeps its waiting clients in the
/// slots of *mailboxes*; this crate only returns the ticket with the outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// Which mailbox.
    pub mailbox: u32,
    /// Which slot.
    pub slot: u32,
    /// The use count of the slot: an outcome for an earlier use is dropped.
    pub turn: u32,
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
}

/// Packs submissions into as few entries as [`ENTRY_BYTES`] allows.
pub(crate) fn pack(round: Vec<Submission>) -> Vec<Submission> {
    let mut entries: Vec<Submission> = Vec::new();
    for submission in round {
        match entries.last_mut() {
            Some(entry) if entry.data.len() + submission.data.len() <= ENTRY_BYTES => {
                entry.data.extend_from_slice(&submission.data);
                entry.tickets.extend_from_slice(&submission.tickets);
                entry.is_late |= submission.is_late;
            }
            _ => entries.push(submission),
        }
    }
    entries
}
