//! Applies committed entries on the thread that drives the core.
//!
//! The same thread sends heartbeats, and a leader that sends none is replaced. So one call of
//! [`Core::advance`] applies entries only up to a cost of [`APPLY_COST_MAX`], and only while the
//! state machine can take them. The remaining entries are *postponed*: they are dropped from
//! memory, and a later call reads them from the log again.

use super::{Core, Io, fail};
use crate::failure::{CoreError, Failure};
use crate::machine::{APPLY_COST_MAX, Admission, Done, StateMachine};
use crate::proposals::Origin;
use bytes::Bytes;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use raft::eraftpb::{Entry as RaftEntry, EntryType};
use raft::{GetEntriesContext, StateRole, Storage};
use std::sync::atomic::Ordering;

/// Maximum bytes of committed entries that are read from the log, or postponed, at once.
const READ_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes of committed entries that may wait to be applied. Above it, this member accepts no
/// more entries from others.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The progress of applying entries.
pub(super) struct ApplyProgress {
    /// The last entry that was applied.
    applied: u64,
    /// The last entry that raft handed over to be applied.
    committed: u64,
    /// Bytes of the postponed entries: those after `applied`, up to `committed`.
    waiting_bytes: usize,
    /// The cost that may still be spent on the driving thread in this call of [`Core::advance`].
    cost_left: u64,
    /// Bytes of entries that were postponed in this call.
    postponed_bytes: usize,
    /// The commands of the next entry, if the state machine could not take them.
    blocked_by: Option<Bytes>,
}

impl ApplyProgress {
    pub(super) fn new(applied: u64) -> ApplyProgress {
        ApplyProgress {
            applied,
            committed: applied,
            waiting_bytes: 0,
            cost_left: APPLY_COST_MAX,
            postponed_bytes: 0,
            blocked_by: None,
        }
    }

    pub(super) fn begin_advance(&mut self) {
        self.cost_left = APPLY_COST_MAX;
        self.postponed_bytes = 0;
    }

    /// The last entry that was applied.
    pub(super) fn applied(&self) -> u64 {
        self.applied
    }

    /// The last entry that raft handed over to be applied.
    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    /// Whether committed entries wait to be applied.
    pub(super) fn has_postponed(&self) -> bool {
        self.applied < self.committed
    }

    /// Whether the postponed entries exceed [`WAITING_BYTES_MAX`]. This member then accepts no more
    /// entries, and does not campaign.
    pub(super) fn is_far_behind(&self) -> bool {
        self.waiting_bytes > WAITING_BYTES_MAX
    }

    /// Whether so many entries were postponed in this call that ticks and messages should be
    /// handled first.
    pub(super) fn should_yield(&self) -> bool {
        self.postponed_bytes >= READ_BYTES_MAX
    }

    /// Resets the progress to that of an installed snapshot.
    pub(super) fn reset_to_snapshot(&mut self, index: u64) {
        *self = ApplyProgress {
            cost_left: self.cost_left,
            ..ApplyProgress::new(index)
        };
    }

    /// Skips the postponed entries up to `index`, which an installed state already contains. Later
    /// postponed entries no longer count in `waiting_bytes`.
    pub(super) fn skip_to(&mut self, index: u64) {
        self.mark_applied(index);
        (self.waiting_bytes, self.blocked_by) = (0, None);
    }

    fn postpone(&mut self, entry: &RaftEntry) {
        self.committed = entry.index;
        self.waiting_bytes += entry.data.len();
        self.postponed_bytes += entry.data.len();
    }

    fn mark_applied(&mut self, index: u64) {
        self.applied = index;
        self.committed = self.committed.max(index);
    }

    /// Records that a postponed entry was applied.
    fn mark_postponed_applied(&mut self, index: u64, bytes: usize) {
        self.mark_applied(index);
        self.waiting_bytes = if self.has_postponed() {
            self.waiting_bytes.saturating_sub(bytes)
        } else {
            0
        };
    }
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Whether a client of this member waits for the outcomes of an entry.
    fn is_awaited(&self, origin: Option<Origin>) -> bool {
        origin.is_some_and(|origin| self.proposals.is_awaited(origin, self.options.member))
    }

    /// Whether [`Core::advance`] would apply postponed entries.
    pub fn has_entries_to_apply(&self) -> bool {
        let ApplyProgress { blocked_by, .. } = &self.applying;
        self.applying.has_postponed()
            && !self.status.is_paused()
            && !self.status.is_state_lost()
            && self.writes.synced.commit >= self.writes.needed_commit
            && blocked_by
                .as_ref()
                .is_none_or(|data| self.machine.can_apply(data))
    }

    /// Applies the entries that raft hands over, or postpones them.
    pub(super) fn apply(
        &mut self,
        entries: Vec<RaftEntry>,
        io: &mut Io<'_, M>,
    ) -> Result<(), CoreError> {
        for entry in entries {
            if self.may_apply(&entry) {
                let index = entry.index;
                self.apply_entry(entry, io)?;
                self.applying.mark_applied(index);
            } else {
                self.applying.postpone(&entry);
            }
        }
        Ok(())
    }

    /// Applies postponed entries, until the cost budget of this call is used up.
    pub(super) fn apply_postponed(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        while self.applying.cost_left > 0 && self.has_entries_to_apply() {
            let before = self.applying.applied;
            for entry in self.read_unapplied()? {
                if !self.may_apply(&entry) {
                    break;
                }
                let (index, bytes) = (entry.index, entry.data.len());
                self.apply_entry(entry, io)?;
                self.applying.mark_postponed_applied(index, bytes);
            }
            if self.applying.applied == before {
                break;
            }
        }
        if self.applying.applied > self.node.raft.raft_log.applied {
            self.publish_applied(io);
        }
        Ok(())
    }

    /// Reports the applied index to raft, to readers and in the status.
    pub(super) fn publish_applied(&mut self, io: &mut Io<'_, M>) {
        self.node.advance_apply_to(self.applying.applied);
        let raft = &mut self.node.raft;
        if self.status.removed() && raft.state == StateRole::Leader {
            // Raft has no progress of a leader that is not a member, and must not be asked for it.
            let term = raft.term;
            raft.become_follower(term, 0);
        }
        self.publish();
        let readable = self.reads.take_readable(self.applying.applied);
        io.done
            .extend(readable.into_iter().map(|t| (t, Ok(Done::Readable))));
    }

    /// Whether other members must send no more entries: this member has to store or apply the
    /// earlier ones first.
    pub(super) fn is_behind(&self) -> bool {
        self.applying.is_far_behind() || self.admission.is_behind() || self.is_log_behind()
    }

    /// The next entries to apply, among those that raft handed over.
    fn read_unapplied(&self) -> Result<Vec<RaftEntry>, CoreError> {
        let (from, to) = (self.applying.applied + 1, self.applying.committed + 1);
        let context = GetEntriesContext::empty(false);
        let max_bytes = READ_BYTES_MAX as u64;
        Ok(self.node.store().entries(from, to, max_bytes, context)?)
    }

    /// Whether an entry is the next one, and can be applied now.
    fn may_apply(&mut self, entry: &RaftEntry) -> bool {
        if entry.index != self.applying.applied + 1
            || self.applying.cost_left == 0
            || self.status.is_state_lost()
        {
            return false;
        }
        if !is_normal_entry(entry) && self.writes.synced.commit < entry.index {
            // Sync the commit index before a membership change is applied. Otherwise a power
            // failure could bring back the old configuration, and this member might wait for the
            // vote of a removed member.
            self.writes.needed_commit = entry.index;
            return false;
        }
        self.applying.blocked_by = commands(entry).filter(|data| !self.machine.can_apply(data));
        self.applying.blocked_by.is_none()
    }

    fn apply_entry(&mut self, entry: RaftEntry, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let position = position(&entry);
        let fault = |reason: String| CoreError::Apply {
            index: position.index,
            reason,
        };
        // Entries of earlier terms that did not arrive by now will never arrive.
        let outlived = self.proposals.take_before_term(position.term);
        fail(outlived, Failure::LeaderChanged, io.done);
        let origin = Origin::decode(&entry.context).map(|(origin, _)| origin);
        let data =
            commands(&entry).ok_or_else(|| fault("a membership change has no command".into()))?;
        let is_awaited = self.is_awaited(origin);
        let cost = self
            .machine
            .apply(position, data, is_awaited, &mut self.outcomes);
        self.applying.cost_left = self.applying.cost_left.saturating_sub(cost.map_err(fault)?);
        if !is_normal_entry(&entry) {
            self.apply_member_change().map_err(fault)?;
        }
        // An entry was applied, so this member no longer needs to ask for another member's state.
        self.repair = None;
        self.complete(position, origin, io.done)?;
        self.status.applied.store(position.index, Ordering::Release);
        Ok(())
    }
}

/// The encoded commands of an entry. A membership change has its command in the entry's context,
/// because its data is raft's `ConfChange`.
fn commands(entry: &RaftEntry) -> Option<Bytes> {
    match is_normal_entry(entry) {
        true => Some(entry.data.clone()),
        false => Origin::decode(&entry.context).map(|(_, command)| command),
    }
}

fn position(entry: &RaftEntry) -> LogPosition {
    LogPosition {
        index: entry.index,
        term: entry.term,
    }
}

/// Whether an entry does not change the membership.
pub(super) fn is_normal_entry(entry: &RaftEntry) -> bool {
    entry.entry_type == EntryType::EntryNormal
}
