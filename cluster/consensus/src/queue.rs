//! The commands, reads and peer messages that wait for the core of a [`Group`](crate::Group).

use crate::machine::{MemberChange, Members};
use crate::submission::{Submission, Ticket};
use bytes::Bytes;
use std::time::{Duration, Instant};

/// Bytes of commands taken from the queue at once. Limits the time between two checks of ticks and
/// queue.
const ROUND_BYTES: usize = 4 << 20;

/// Commands that waited this long in the queue are checked again: their clients may have given up.
const RECHECK_WAITERS_AFTER: Duration = Duration::from_millis(100);

/// Work for the core other than commands.
pub(crate) enum Task {
    /// The sender, the message, and whether it is late.
    Message(u64, Bytes, bool),
    /// The receiver of a snapshot, and whether it has installed the snapshot.
    SnapshotSent(u64, bool),
    /// The connection to this member was lost.
    Unreachable(u64),
    /// The process of this member has ended.
    Gone(u64),
    /// Postponed entries may be ready to be applied.
    Apply,
    /// A membership change, the members for which it was validated, its command, and its ticket.
    Change(MemberChange, Members, Vec<u8>, Ticket),
    /// Commands that may be proposed only by the leader of this term.
    InTerm(u64, Vec<u8>, Vec<Ticket>),
}

#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) waiting: Vec<Submission>,
    /// When the oldest submission in `waiting` arrived.
    pub(crate) since: Option<Instant>,
    /// The bytes of the submissions in `waiting`.
    pub(crate) bytes: usize,
    pub(crate) commands: usize,
    pub(crate) reads: Vec<Ticket>,
    pub(crate) tasks: Vec<Task>,
    /// The bytes of the messages in `tasks`.
    pub(crate) task_bytes: usize,
    pub(crate) stopped: bool,
    /// Whether the log's thread has work.
    pub(crate) has_write: bool,
}

impl Queue {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.reads.is_empty() && self.tasks.is_empty()
    }

    /// Takes what is processed next, up to [`ROUND_BYTES`] of commands.
    pub(crate) fn take_round(&mut self) -> Round {
        self.task_bytes = 0;
        let reads = std::mem::take(&mut self.reads);
        let tasks = std::mem::take(&mut self.tasks);
        let are_late = self
            .since
            .is_some_and(|since| since.elapsed() > RECHECK_WAITERS_AFTER);
        let mut submissions = if self.bytes <= ROUND_BYTES {
            self.bytes = 0;
            self.commands = 0;
            std::mem::take(&mut self.waiting)
        } else {
            let mut bytes = 0;
            let count = self
                .waiting
                .iter()
                .take_while(|submission| {
                    let fits = bytes == 0 || bytes + submission.data.len() <= ROUND_BYTES;
                    bytes += submission.data.len();
                    fits
                })
                .count();
            let round: Vec<Submission> = self.waiting.drain(..count).collect();
            self.bytes -= round.iter().map(|s| s.data.len()).sum::<usize>();
            self.commands -= round.iter().map(|s| s.tickets.len()).sum::<usize>();
            round
        };
        if self.waiting.is_empty() {
            self.since = None;
        }
        for submission in submissions.iter_mut().filter(|_| are_late) {
            submission.is_late = true;
        }
        Round {
            submissions,
            reads,
            tasks,
        }
    }
}

/// The part of the queue that is processed at once.
pub(crate) struct Round {
    pub(crate) submissions: Vec<Submission>,
    pub(crate) reads: Vec<Ticket>,
    pub(crate) tasks: Vec<Task>,
}
