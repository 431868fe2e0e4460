//! One asynchronous write of the raft log ([`LogJob`]), and the core's record of what is not synced
//! yet ([`LogWrites`]). `log_writes.rs` explains the mechanism.

use crate::machine::Observer;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::{HardState, LogWrite};
use holdfast_storage::planted::{Defect, is_planted};
use raft::eraftpb::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

/// A write of the log. Any thread may [run](LogJob::run) it, while others drive the core.
#[must_use]
pub struct LogJob<D: Disk> {
    pub(super) write: LogWrite<D>,
    /// `None` for a log cut.
    pub(super) append: Option<Append>,
    pub(super) must_sync: bool,
    pub(super) observer: Arc<dyn Observer>,
}

/// Raft's state when a job began.
pub(super) struct Append {
    pub(super) round: u64,
    pub(super) last_index: u64,
    pub(super) hard_state: HardState,
    pub(super) bytes: usize,
    pub(super) tick: u64,
}

impl<D: Disk> LogJob<D> {
    /// Does only the first half of [`LogJob::run`], so that a simulation can crash before the sync.
    pub fn write(&mut self) {
        self.write.write();
    }

    /// Writes and syncs. `Core::finish_write` returns the errors.
    pub fn run(&mut self) {
        self.observer.writing(true);
        let started_at = Instant::now();
        if self.write.write() {
            let written_at = Instant::now();
            self.observer.written(written_at - started_at);
            if self.must_sync && !is_planted(Defect::SyncSkipped) {
                self.write.sync();
                self.observer.synced(written_at.elapsed());
            }
        }
        self.observer.writing(false);
    }
}

/// The state that waits for a sync of the log. The unsynced entries themselves are in `LogStorage`.
#[derive(Default)]
pub(super) struct LogWrites {
    /// The term, vote and commit index that the disk has synced.
    pub(super) synced: HardState,
    /// The commit index that must be synced.
    pub(super) needed_commit: u64,
    /// The index up to which the log is to be cut.
    pub(super) cut: Option<u64>,
    /// The number of raft's last `Ready`, and of the last one whose entries are synced.
    pub(super) round: u64,
    pub(super) synced_round: u64,
    /// Whether raft has replaced entries since the running job began. The next job then writes the
    /// unsynced entries again.
    pub(super) is_superseded: bool,
    /// Messages that must not be sent before a sync has ended.
    pub(super) held: VecDeque<Message>,
    /// The tick from which a write is retried on a full disk, or only records the commit index.
    pub(super) idle_write_at: u64,
    /// No unsynced entry is older than this tick.
    pub(super) unsynced_since: u64,
    /// On a leader: the tick at which a quorum of followers committed an entry that this member has
    /// not synced yet.
    pub(super) overtaken_at: Option<u64>,
    /// On a leader whose sync hangs: the tick at which it began to transfer the leadership.
    pub(super) handed_over_at: Option<u64>,
    /// The last tick at which this member did not lead.
    pub(super) followed_at: u64,
}

impl LogWrites {
    pub(super) fn new(synced: HardState) -> LogWrites {
        LogWrites {
            synced,
            ..LogWrites::default()
        }
    }
}
