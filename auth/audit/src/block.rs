//! Blocks of lines between the writers and the sinks, and the callbacks of requests that wait for
//! them.

use holdfast_shares::Flow;
use parking_lot::Mutex;
use std::{
    fmt,
    ops::Range,
    sync::{Arc, mpsc},
};

use crate::shares::Class;

/// Called once with the result of a strict record: on an audit thread, or immediately if the record
/// is refused. It must be quick and must not block.
pub type OnTaken = Box<dyn FnOnce(Result<(), NotTaken>) + Send>;

/// Why no sink wrote a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    /// Too many bytes are queued.
    #[error("the audit log cannot keep up")]
    Full,
    /// Every sink failed.
    #[error("the audit log cannot be written")]
    Failed,
    /// No sink finished within the deadline.
    #[error("the audit log was not written in time")]
    Deadline,
    /// Auditing has stopped.
    #[error("the audit log is closed")]
    Stopped,
}

/// The callback of a request that waits for its record to be written. It is called exactly once.
pub(crate) struct Ticket(Mutex<Option<OnTaken>>);

impl Ticket {
    pub(crate) fn new(on_taken: OnTaken) -> Self {
        Self(Mutex::new(Some(on_taken)))
    }

    pub(crate) fn settle(&self, result: Result<(), NotTaken>) {
        let waiting = self.0.lock().take();
        if let Some(on_taken) = waiting {
            on_taken(result);
        }
    }
}

impl Drop for Ticket {
    /// The last sink dropped the block without writing it.
    fn drop(&mut self) {
        self.settle(Err(NotTaken::Failed));
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket")
    }
}

/// A record that floods must not displace.
#[derive(Debug)]
pub(crate) struct Protected {
    /// Its place in [`Block::lines`].
    pub(crate) line: Range<usize>,
    pub(crate) class: Class,
    pub(crate) account: Flow,
    /// The request that waits for it.
    pub(crate) ticket: Option<Arc<Ticket>>,
}

/// All lines collected from the writers in one round.
#[derive(Debug, Default)]
pub(crate) struct Block {
    /// Complete lines.
    pub(crate) lines: Vec<u8>,
    /// How many of the lines are records.
    pub(crate) records: u64,
    /// Records that were dropped because a writer's buffer was full.
    pub(crate) lost: u64,
    /// In the order of their lines.
    pub(crate) protected: Vec<Protected>,
    /// Dropped, which closes the channels, when all sinks have released the block.
    pub(crate) flushed: Vec<mpsc::Sender<()>>,
}

impl Block {
    /// Counts the last line, which begins at `start`, as a record.
    pub(crate) fn count_record(
        &mut self,
        start: usize,
        protection: Option<(Class, Flow)>,
        ticket: Option<Arc<Ticket>>,
    ) {
        self.records += 1;
        if let Some((class, account)) = protection {
            let line = start..self.lines.len();
            self.protected.push(Protected {
                line,
                class,
                account,
                ticket,
            });
        }
    }

    /// Adds a record of another block.
    pub(crate) fn copy_record(&mut self, from: &Block, record: &Protected) {
        let start = self.lines.len();
        self.lines
            .extend_from_slice(&from.lines[record.line.clone()]);
        self.count_record(
            start,
            Some((record.class, record.account)),
            record.ticket.clone(),
        );
    }

    /// Adds all lines of a writer. Returns its emptied buffer.
    pub(crate) fn append(&mut self, mut other: Block) -> Vec<u8> {
        let offset = self.lines.len();
        for mut record in other.protected {
            record.line = record.line.start + offset..record.line.end + offset;
            self.protected.push(record);
        }
        self.records += other.records;
        self.lost += other.lost;
        self.lines.append(&mut other.lines);
        other.lines
    }

    pub(crate) fn tickets(&self) -> impl Iterator<Item = &Arc<Ticket>> {
        self.protected
            .iter()
            .filter_map(|record| record.ticket.as_ref())
    }

    /// Whether a request waits for one of the records.
    pub(crate) fn is_awaited(&self) -> bool {
        self.tickets().next().is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.lost == 0 && self.flushed.is_empty()
    }

    pub(crate) fn settle(&self, result: Result<(), NotTaken>) {
        for ticket in self.tickets() {
            ticket.settle(result);
        }
    }
}
