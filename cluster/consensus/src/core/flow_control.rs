//! Flow control from the leader to each follower: a sliding window of unacknowledged bytes.
//!
//! Raft's own window counts messages, and each heartbeat response opens it again. A follower that
//! is far behind would make the leader read and queue its log without limit. So raft sends only new
//! entries by itself. Entries that must be read from the log are sent by this module, while the
//! follower has at most [`WINDOW_BYTES`] unacknowledged.

use super::{Core, IN_FLIGHT_MESSAGES_MAX};
use crate::failure::CoreError;
use crate::log_storage::AppendReads;
use crate::machine::StateMachine;
use holdfast_storage::disk::Disk;
use raft::{Progress, ProgressState, StateRole};

/// Unacknowledged bytes at which a follower gets no more entries. The send queue must hold them,
/// and writes wait while the leader reads them.
const WINDOW_BYTES: u64 = 8 << 20;
/// Unacknowledged entries at which a follower gets no more. Bounds the time for adding up their
/// sizes.
const WINDOW_ENTRIES: u64 = 4_096;

/// What was last read from the log for a follower.
#[derive(Default)]
pub(super) struct LastAppend {
    first_index: u64,
    /// The tick from which entries may be sent a second time.
    resend_at: u64,
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Sends each follower the entries that it lacks, as far as its window permits.
    pub(super) fn fill_windows(&mut self) {
        if self.node.raft.state != StateRole::Leader {
            return self.last_appends.clear();
        }
        let members = &self.members;
        let all = members.voters.iter().chain(&members.learners).copied();
        let followers: Vec<u64> = all.filter(|id| *id != self.options.member).collect();
        self.node.mut_store().append_reads = AppendReads::Allowed;
        for to in followers {
            while self.admit_append(to) {
                self.node.raft.send_append(to);
            }
        }
        self.node.mut_store().append_reads = AppendReads::Deferred;
    }

    /// Handles a failed read of the log for a follower. If the entry is applied, the follower can
    /// get a snapshot instead. Otherwise this member needs the entry itself, and must stop.
    pub(super) fn check_unreadable_entry(&mut self) -> Result<(), CoreError> {
        let store = self.node.store();
        let (Some(error), index) = (store.read_error.take(), store.unreadable_index.get()) else {
            return Ok(());
        };
        if index > self.applying.applied() {
            return Err(error.into());
        }
        tracing::error!(
            index,
            "an applied entry of the raft log is unreadable: members that need it get a snapshot. Check the disk"
        );
        Ok(())
    }

    /// Whether to send a follower one more message from the log.
    fn admit_append(&mut self, to: u64) -> bool {
        let raft = &mut self.node.raft;
        let Some(progress) = raft.prs().get(to) else {
            return false;
        };
        let (store, next) = (raft.store(), progress.next_idx);
        let sent = store.end_index().min(next.saturating_sub(1));
        let is_full = progress.state == ProgressState::Replicate
            && (sent > progress.matched + WINDOW_ENTRIES
                || store.exceeds_bytes(progress.matched, sent, WINDOW_BYTES));
        let is_in_log = (store.log.first_index()..=store.end_index()).contains(&next)
            && next > store.unreadable_index.get();
        // A full window also stops the new entries, which raft sends by itself.
        let messages = match is_full {
            true => progress.ins.count().max(1),
            false => IN_FLIGHT_MESSAGES_MAX,
        };
        raft.adjust_max_inflight_msgs(to, messages);
        if is_full || !is_in_log || raft.prs().get(to).is_none_or(Progress::is_paused) {
            return false;
        }
        let last = self.last_appends.entry(to).or_default();
        // These entries were sent before.
        if next <= last.first_index {
            // A follower that drops or rejects entries must not keep the leader reading.
            if self.now < last.resend_at {
                return false;
            }
            last.resend_at = self.now + self.options.heartbeat_ticks as u64;
        }
        last.first_index = next;
        true
    }
}
