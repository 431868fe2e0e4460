//! Decides how much of the log is kept for other members.

use super::Core;
use crate::machine::StateMachine;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::keyring::KeyId;
use raft::StateRole;
use std::sync::atomic::Ordering;

/// After this many election timeouts without progress, no log is kept any more for a member that
/// has installed its snapshot.
const SILENT_ELECTION_TIMEOUTS: u64 = 10;

/// Election timeouts for which writers may be slowed in total, for members that were sent snapshots.
/// A member that the quorum needs requires no rate limit: commits wait for it.
const SLOWED_ELECTION_TIMEOUTS_MAX: u64 = 30;
/// That time starts anew after this many election timeouts without such members. Catching up does
/// not renew it, because a member can fall behind again, or lie.
const RENEWAL_ELECTION_TIMEOUTS: u64 = 600;

/// Maximum entries kept for such members, however short these are: each takes 12 bytes of memory.
const ENTRIES_MAX: u64 = 4 << 20;

/// How much of the log, in bytes on the disk, may be kept for members that are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogAllowance {
    /// For a member that was sent a snapshot: without the entries behind it, the member would need
    /// the next snapshot.
    pub after_snapshot: u64,
    /// For any other member, which may be offline. More than the size of a snapshot is useless.
    pub behind: u64,
    /// For the last entries, which are kept even if no member is known to need them.
    pub recent: u64,
}

impl LogAllowance {
    /// Everything needed after a snapshot, and nothing else.
    pub const AFTER_SNAPSHOTS_ONLY: LogAllowance = LogAllowance {
        after_snapshot: u64::MAX,
        behind: 0,
        recent: u64::MAX,
    };
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Cuts the log up to `checkpointed`, which the store has, except for entries that other
    /// members may still need. These are the last ones, and on the leader also those that slow
    /// members do not have yet, as far as `allowance` permits. A member that needs more gets a
    /// snapshot. The cut is the next [write](Core::begin_write).
    pub fn cut_log(&mut self, checkpointed: LogPosition, allowance: LogAllowance) {
        let raft = &self.node.raft;
        // Raft may not count the last entries as applied yet, and will not while the log is full.
        // So the log is cut only as far as raft counts them.
        let checkpointed = checkpointed.index.min(raft.raft_log.applied);
        let mut index = checkpointed;
        if raft.state == StateRole::Leader {
            index = index.min(self.needed_by_others(checkpointed, allowance));
        }
        let log = &self.node.store().log;
        if self.members.len() > 1 {
            let keep = log.reach_back(
                checkpointed,
                self.options.keep_entries,
                self.options.keep_bytes.min(allowance.recent),
            );
            index = index.min(keep);
        }
        self.request_cut(index);
    }

    /// Cuts the entries of keys before `kept`, up to `checkpointed`. Only a member that catches up
    /// after a snapshot delays that.
    pub fn expire_log_keys(&mut self, checkpointed: LogPosition, kept: KeyId) {
        let expired = self.node.store().log.last_index_before_key(kept);
        let applied = checkpointed.index.min(self.node.raft.raft_log.applied);
        self.request_cut(expired.min(applied).min(self.transfers.least()));
    }

    /// The oldest key that an encrypted log still needs; `None` during a write.
    pub fn oldest_needed_log_key(&self) -> Option<KeyId> {
        self.node.store().log.oldest_needed_key()
    }

    fn request_cut(&mut self, index: u64) {
        if index > self.node.store().log.mark().index {
            self.writes.cut = self.writes.cut.max(Some(index));
        }
    }

    /// Updates [`Status::catch_up_log_bytes`](crate::Status::catch_up_log_bytes), once per tick.
    pub(super) fn track_catch_up(&mut self) {
        if self.node.raft.state != StateRole::Leader {
            self.transfers.clear();
        }
        self.follow_transfers(u64::MAX);
        let (transfers, timeout) = (&mut self.transfers, self.options.election_ticks as u64);
        if !transfers.is_empty() {
            transfers.renew_at = self.now + RENEWAL_ELECTION_TIMEOUTS * timeout;
        } else if self.now >= transfers.renew_at {
            transfers.slowed_ticks = 0;
        }
        transfers.slowed_ticks += u64::from(self.status.condition().write_rate > 0);
        let bytes = match transfers.slowed_ticks < SLOWED_ELECTION_TIMEOUTS_MAX * timeout {
            true => self.node.store().log.disk_bytes_behind(transfers.least()),
            false => 0,
        };
        let status = &self.status;
        status.catch_up_log_bytes.store(bytes, Ordering::Relaxed);
    }

    fn follow_transfers(&mut self, target: u64) {
        let raft = &self.node.raft;
        let silent = SILENT_ELECTION_TIMEOUTS * self.options.election_ticks as u64;
        let matched = |to| raft.prs().get(to).map(|progress| progress.matched);
        self.transfers.follow(self.now, silent, target, matched);
    }

    /// The index behind which the log is needed by members that lack entries up to `checkpointed`.
    fn needed_by_others(&mut self, checkpointed: u64, allowance: LogAllowance) -> u64 {
        self.follow_transfers(checkpointed);
        let raft = &self.node.raft;
        let log = &self.node.store().log;
        let fewest = log.last_index().saturating_sub(ENTRIES_MAX);
        let reach = |bytes| log.reach_back_on_disk(bytes).max(fewest);
        let after_snapshot = reach(allowance.after_snapshot);
        for member in self.transfers.give_up_before(after_snapshot) {
            tracing::warn!(
                member = format!("{member:x}"),
                limit_bytes = allowance.after_snapshot,
                "a member does not catch up after its snapshot: the log that it needs exceeds the limit; sending it another snapshot"
            );
        }
        let behind = reach(allowance.behind);
        let matched = raft.prs().iter().map(|(_, progress)| progress.matched);
        // A member that needs entries from before the log's beginning needs a snapshot anyway.
        let matched = matched.filter(|matched| *matched >= log.mark().index.max(behind));
        let needed = matched.min().unwrap_or(u64::MAX);
        needed.min(self.transfers.least())
    }
}
