//! Log compaction (a *cut*): decides how much of the log is kept for other members.
//!
//! After a checkpoint of the store, this member no longer needs the entries up to there. But a
//! lagging follower does, or it needs a snapshot. A follower that is receiving a snapshot needs all
//! entries after that snapshot, or it would need one snapshot after another. So the leader keeps
//! entries for both kinds, within a [`LogAllowance`]. It may also throttle clients for a bounded
//! time, so that a follower can catch up after its snapshot.
//!
//! The entries after a snapshot are limited by size, not by time. A member that is short of CPU can
//! take long for any step, and another snapshot would only add to its work.

use super::Core;
use crate::machine::StateMachine;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::keyring::KeyId;
use raft::StateRole;
use std::sync::atomic::Ordering;

/// After this many election timeouts without progress, a member that has installed its snapshot no
/// longer slows writers or delays the expiry of log keys.
const STALLED_ELECTION_TIMEOUTS: u64 = 10;

/// The budget, in election timeouts, for throttling writes while followers catch up after
/// snapshots. A follower that the quorum needs requires no throttling, because commits wait for it.
const THROTTLED_ELECTION_TIMEOUTS_MAX: u64 = 30;
/// The throttling budget is reset after this many election timeouts in which no follower was
/// catching up. It is not reset when a follower has caught up, because that follower can fall
/// behind again, or lie about its progress.
const THROTTLE_RESET_ELECTION_TIMEOUTS: u64 = 600;

/// Maximum entries kept for lagging members, however short the entries are: each takes 12 bytes of
/// memory.
const ENTRIES_MAX: u64 = 4 << 20;

/// How much of the log, in bytes on the disk, may be kept for members that are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogAllowance {
    /// For a member that was sent a snapshot: without the entries after it, the member would need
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
            let keep = log.cut_index_keeping(
                checkpointed,
                self.options.keep_entries,
                self.options.keep_bytes.min(allowance.recent),
            );
            index = index.min(keep);
        }
        self.request_cut(index);
    }

    /// For key rotation: cuts the entries that are encrypted with a key older than `kept`, up to
    /// `checkpointed`. Only a member that catches up after a snapshot delays the cut.
    pub fn expire_log_keys(&mut self, checkpointed: LogPosition, kept: KeyId) {
        let expired = self.node.store().log.last_index_before_key(kept);
        let applied = checkpointed.index.min(self.node.raft.raft_log.applied);
        let needed = self.needed_by_advancing().unwrap_or(u64::MAX);
        self.request_cut(expired.min(applied).min(needed));
    }

    /// The oldest key that an encrypted log still needs; `None` during a write.
    pub fn oldest_needed_log_key(&self) -> Option<KeyId> {
        self.node.store().log.oldest_needed_key()
    }

    fn request_cut(&mut self, index: u64) {
        // A prepared snapshot is sent with its member's next response, which may be late.
        let prepared = self.prepared.as_ref();
        let index = prepared.map_or(index, |prepared| prepared.index.min(index));
        if index > self.node.store().log.mark().index {
            self.writes.cut = self.writes.cut.max(Some(index));
        }
    }

    /// Updates [`Status::catch_up_log_bytes`](crate::Status::catch_up_log_bytes), once per tick.
    pub(super) fn track_catch_up(&mut self) {
        if self.node.raft.state != StateRole::Leader {
            self.transfers.clear();
        }
        self.update_transfers(u64::MAX);
        let needed = self.needed_by_advancing();
        let (transfers, timeout) = (&mut self.transfers, self.options.election_ticks as u64);
        // Count the ticks with throttled writes. Once their budget is used up, 0 bytes are
        // reported, which ends the throttling.
        if needed.is_some() {
            transfers.throttle_reset_at = self.now + THROTTLE_RESET_ELECTION_TIMEOUTS * timeout;
        } else if self.now >= transfers.throttle_reset_at {
            transfers.throttled_ticks = 0;
        }
        transfers.throttled_ticks += u64::from(self.status.condition().write_rate > 0);
        let has_budget = transfers.throttled_ticks < THROTTLED_ELECTION_TIMEOUTS_MAX * timeout;
        let bytes = needed
            .filter(|_| has_budget)
            .map_or(0, |index| self.node.store().log.disk_bytes_after(index));
        let status = &self.status;
        status.catch_up_log_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The index after which the members need the log that make progress with or after a snapshot.
    fn needed_by_advancing(&self) -> Option<u64> {
        let stalled_ticks = STALLED_ELECTION_TIMEOUTS * self.options.election_ticks as u64;
        let since = self.now.saturating_sub(stalled_ticks);
        self.transfers.min_advancing_index(since)
    }

    fn update_transfers(&mut self, target: u64) {
        let raft = &self.node.raft;
        let matched = |to| raft.prs().get(to).map(|progress| progress.matched);
        self.transfers.update_progress(self.now, target, matched);
    }

    /// The highest index up to which the log can be cut without removing entries that are kept for
    /// a lagging member.
    fn needed_by_others(&mut self, checkpointed: u64, allowance: LogAllowance) -> u64 {
        self.update_transfers(checkpointed);
        let raft = &self.node.raft;
        let log = &self.node.store().log;
        let min_index = log.last_index().saturating_sub(ENTRIES_MAX);
        let oldest_index_within = |bytes| log.cut_index_for_disk_bytes(bytes).max(min_index);
        // The expiry of a log key may have cut the entries of a stalled member.
        let after_snapshot = oldest_index_within(allowance.after_snapshot).max(log.mark().index);
        for member in self.transfers.abandon_before(after_snapshot) {
            tracing::warn!(
                member = format!("{member:x}"),
                limit_bytes = allowance.after_snapshot,
                "a member does not catch up after its snapshot: the log that it needs exceeds the limit; sending it another snapshot"
            );
        }
        let behind = oldest_index_within(allowance.behind);
        let matched = raft.prs().iter().map(|(_, progress)| progress.matched);
        // A member that needs entries from before the log's beginning needs a snapshot anyway.
        let matched = matched.filter(|matched| *matched >= log.mark().index.max(behind));
        let needed = matched.min().unwrap_or(u64::MAX);
        needed.min(self.transfers.min_needed_index())
    }
}
