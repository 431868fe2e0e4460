//! Blocks of lines between the writers and the sinks, and the callbacks of requests that wait for
//! them.

use parking_lot::Mutex;
use std::{
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
};

use crate::shares::{Account, ProtectedClass};

/// Called once with the result of a strict record: on an audit thread, or immediately if the record
/// is refused. It must be quick and must not block.
pub type OnRecorded = Box<dyn FnOnce(Result<(), NotRecorded>) + Send>;

/// Why no sink wrote a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotRecorded {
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

/// A change of access waits for its record this many times `--audit-deadline`, because the record
/// must be synced. With the default, that is 3 × 2 s: about as long as a request waits for the raft
/// log, which may be on the same disk.
pub(crate) const SYNC_DEADLINE_FACTOR: u32 = 3;

/// How far a record must get before its request may proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Any sink has written the record.
    Write,
    /// A file sink has synced the record. A write to standard output or syslog counts only after
    /// all file sinks have failed or timed out: it would always finish first, but searches read
    /// only files.
    Sync,
}

/// The callback of a request that waits for its record to be written. It is called exactly once.
pub(crate) struct RecordWaiter {
    pub(crate) durability: Durability,
    is_written: AtomicBool,
    on_recorded: Mutex<Option<OnRecorded>>,
}

impl RecordWaiter {
    pub(crate) fn new(durability: Durability, on_recorded: OnRecorded) -> Self {
        Self {
            durability,
            is_written: AtomicBool::new(false),
            on_recorded: Mutex::new(Some(on_recorded)),
        }
    }

    /// Notes that a sink wrote the record, and completes the wait if that is durable enough.
    pub(crate) fn mark_written(&self, is_in_file: bool) {
        self.is_written.store(true, Ordering::Release);
        if is_in_file || self.durability == Durability::Write {
            self.complete(Ok(()));
        }
    }

    /// Runs the callback, unless it has run already. If any sink wrote the record, the callback
    /// gets success instead of `result`.
    pub(crate) fn complete(&self, result: Result<(), NotRecorded>) {
        let callback = self.on_recorded.lock().take();
        if let Some(on_recorded) = callback {
            let is_written = self.is_written.load(Ordering::Acquire);
            on_recorded(if is_written { Ok(()) } else { result });
        }
    }
}

impl Drop for RecordWaiter {
    /// Every sink has released the block, so a record that is still unwritten has failed.
    fn drop(&mut self) {
        self.complete(Err(NotRecorded::Failed));
    }
}

impl fmt::Debug for RecordWaiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket")
    }
}

/// A record that a flood of other records must not displace (see the module `shares`).
#[derive(Clone, Debug)]
pub(crate) struct ProtectedRecord {
    /// The record's bytes in [`Block::lines`].
    pub(crate) line: Range<usize>,
    pub(crate) class: ProtectedClass,
    pub(crate) account: Account,
    /// The request that waits for the record, if there is one.
    pub(crate) waiter: Option<Arc<RecordWaiter>>,
}

/// All lines collected from the writers in one round.
#[derive(Clone, Debug, Default)]
pub(crate) struct Block {
    /// Complete lines.
    pub(crate) lines: Vec<u8>,
    /// How many of the lines are records.
    pub(crate) records: u64,
    /// Records that were dropped because a writer's buffer was full.
    pub(crate) lost: u64,
    /// The protected records among the lines, in the same order.
    pub(crate) protected: Vec<ProtectedRecord>,
    /// One sender for each call of `Auditor::flush` that waits for this block. Nothing is sent: the
    /// channel closes when the last sink drops the block.
    pub(crate) flushed: Vec<mpsc::Sender<()>>,
}

impl Block {
    /// Counts the last line, which begins at `start`, as a record.
    pub(crate) fn count_record(
        &mut self,
        start: usize,
        protection: Option<(ProtectedClass, Account)>,
        waiter: Option<Arc<RecordWaiter>>,
    ) {
        self.records += 1;
        if let Some((class, account)) = protection {
            let line = start..self.lines.len();
            self.protected.push(ProtectedRecord {
                line,
                class,
                account,
                waiter,
            });
        }
    }

    /// Adds a record of another block.
    pub(crate) fn copy_record(&mut self, from: &Block, record: &ProtectedRecord) {
        let start = self.lines.len();
        self.lines
            .extend_from_slice(&from.lines[record.line.clone()]);
        self.count_record(
            start,
            Some((record.class, record.account)),
            record.waiter.clone(),
        );
    }

    /// Adds all lines of another block. Returns its emptied buffer.
    pub(crate) fn append(&mut self, mut other: Block) -> Vec<u8> {
        let offset = self.lines.len();
        for mut record in other.protected {
            record.line = record.line.start + offset..record.line.end + offset;
            self.protected.push(record);
        }
        self.records += other.records;
        self.lost += other.lost;
        self.flushed.append(&mut other.flushed);
        self.lines.append(&mut other.lines);
        other.lines
    }

    pub(crate) fn waiters(&self) -> impl Iterator<Item = &Arc<RecordWaiter>> {
        self.protected
            .iter()
            .filter_map(|record| record.waiter.as_ref())
    }

    /// Whether a request waits for one of the records.
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters().next().is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.lost == 0 && self.flushed.is_empty()
    }

    pub(crate) fn needs_sync(&self) -> bool {
        self.waiters()
            .any(|waiter| waiter.durability == Durability::Sync)
    }
}
