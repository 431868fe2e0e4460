//! Applies committed entries: immediately on the thread that drives the core, or on another thread
//! if that takes long.
//!
//! Raft must go on meanwhile, because a leader that sends no heartbeats is replaced. So if the next
//! entries cost more than [`APPLY_COST_MAX`], the driving thread takes the state machine out of the
//! core, together with these entries ([`Core::take_long_apply`]). It returns the state machine when
//! they are applied ([`Core::finish_long_apply`]). Entries committed in between stay in the log and
//! are read from there later, so they take no memory. Everything that needs the state machine
//! itself waits until it is back.

use super::{Core, Io, Stalled, fail};
use crate::failure::{CoreError, Failure};
use crate::machine::{APPLY_COST_MAX, Admission, Completed, Done, LONG_ENTRY_COST, StateMachine};
use crate::proposals::Origin;
use bytes::Bytes;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::planted::{Defect, is_planted};
use raft::eraftpb::{Entry as RaftEntry, EntryType};
use raft::{GetEntriesContext, Storage};
use std::sync::atomic::Ordering;

/// Maximum bytes of committed entries that are read from the log, or postponed, at once.
const READ_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes of committed entries that may wait to be applied. Above it, this member accepts no
/// more entries from others.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The progress of applying entries.
pub(super) struct Applying {
    /// The last entry that was applied.
    applied: u64,
    /// The last entry that raft handed over to be applied.
    committed: u64,
    /// Bytes of the entries between the two.
    waiting_bytes: usize,
    /// The cost that may still be spent on the driving thread in this call of [`Core::advance`].
    cost_left: u64,
    /// Bytes of entries that were postponed in this call.
    postponed_bytes: usize,
}

impl Applying {
    pub(super) fn new(applied: u64) -> Applying {
        Applying {
            applied,
            committed: applied,
            waiting_bytes: 0,
            cost_left: APPLY_COST_MAX,
            postponed_bytes: 0,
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

    /// Whether committed entries wait to be applied.
    pub(super) fn is_late(&self) -> bool {
        self.applied < self.committed
    }

    /// Whether so much waits that this member accepts no more entries, and does not campaign.
    pub(super) fn is_far_behind(&self) -> bool {
        self.waiting_bytes > WAITING_BYTES_MAX
    }

    /// Whether so many entries were postponed in this call that ticks and messages should be
    /// handled first.
    pub(super) fn has_postponed_much(&self) -> bool {
        self.postponed_bytes >= READ_BYTES_MAX
    }

    /// Resets the progress to that of an installed snapshot.
    pub(super) fn installed(&mut self, index: u64) {
        *self = Applying {
            cost_left: self.cost_left,
            ..Applying::new(index)
        };
    }

    fn postpone(&mut self, entry: &RaftEntry) {
        self.committed = entry.index;
        self.waiting_bytes += entry.data.len();
        self.postponed_bytes += entry.data.len();
    }

    fn is_applied(&mut self, index: u64) {
        self.applied = index;
        self.committed = self.committed.max(index);
    }

    /// Records that a postponed entry was applied.
    fn is_caught_up_with(&mut self, index: u64, bytes: usize) {
        self.is_applied(index);
        self.waiting_bytes = if self.is_late() {
            self.waiting_bytes.saturating_sub(bytes)
        } else {
            0
        };
    }
}

/// An entry that was applied outside the core.
struct Applied<O> {
    position: LogPosition,
    bytes: usize,
    origin: Option<Origin>,
    outcomes: Vec<O>,
}

/// An entry that is to be applied outside the core.
struct UnappliedEntry {
    entry: RaftEntry,
    is_awaited: bool,
}

/// The state machine outside its core, with entries that take long to apply; see
/// [`Core::take_long_apply`].
pub struct LongApply<M: StateMachine> {
    machine: M,
    entries: Vec<UnappliedEntry>,
    applied: Vec<Applied<M::Outcome>>,
    fault: Option<CoreError>,
}

impl<M: StateMachine> LongApply<M> {
    /// Applies the entries. This takes long, and needs nothing of the core.
    pub fn run(&mut self) {
        for UnappliedEntry { entry, is_awaited } in std::mem::take(&mut self.entries) {
            let position = position(&entry);
            let bytes = entry.data.len();
            let mut outcomes = Vec::new();
            let applied = self
                .machine
                .apply_long(position, entry.data, is_awaited, &mut outcomes);
            if let Err(reason) = applied {
                self.fault = Some(CoreError::Apply {
                    index: position.index,
                    reason,
                });
                return;
            }
            self.applied.push(Applied {
                position,
                bytes,
                origin: Origin::decode(&entry.context).map(|(origin, _)| origin),
                outcomes,
            });
        }
    }
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Takes the state machine out, with the next entries to apply, if these take too long for the
    /// thread that drives the core. Must be called after each [`Core::advance`], because nothing
    /// else applies them. Everything but applying goes on meanwhile.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn take_long_apply(&mut self) -> Result<Option<LongApply<M>>, CoreError> {
        if self.machine.is_none() || !self.applying.is_late() || self.status.disk_full() {
            return Ok(None);
        }
        let mut entries = self.read_unapplied()?;
        // Entries that change the membership are applied in the core, which must inform raft.
        let plain = entries.iter().take_while(|entry| is_plain(entry)).count();
        entries.truncate(plain);
        if entries.is_empty() {
            return Ok(None);
        }
        if is_planted(Defect::LongApplyCountsAsDone)
            && let Some(last) = entries.last()
        {
            self.applying.applied = last.index;
        }
        let entries = entries
            .into_iter()
            .map(|entry| UnappliedEntry {
                is_awaited: self.is_awaited(Origin::decode(&entry.context).map(|found| found.0)),
                entry,
            })
            .collect();
        Ok(self.machine.take().map(|machine| LongApply {
            machine,
            entries,
            applied: Vec::new(),
            fault: None,
        }))
    }

    /// Whether a client of this member waits for the outcomes of an entry.
    fn is_awaited(&self, origin: Option<Origin>) -> bool {
        origin.is_some_and(|origin| self.proposals.is_awaited(origin, self.options.member))
    }

    /// Puts the state machine back and completes what was applied. [`Core::advance`] must be called
    /// afterwards.
    ///
    /// # Errors
    /// [`CoreError`] when an entry could not be applied: the process must stop.
    pub fn finish_long_apply(
        &mut self,
        work: LongApply<M>,
        done: &mut Completed<M>,
    ) -> Result<(), CoreError> {
        let mut machine = work.machine;
        if std::mem::take(&mut self.must_follow) {
            machine.follow();
        }
        self.machine = Some(machine);
        for applied in work.applied {
            let Applied {
                position,
                bytes,
                origin,
                outcomes,
            } = applied;
            fail(
                self.proposals.outlived(position.term),
                Failure::LeaderChanged,
                done,
            );
            self.outcomes = outcomes;
            self.complete(position, origin, done)?;
            self.applying.is_caught_up_with(position.index, bytes);
            self.status.applied.store(position.index, Ordering::Release);
        }
        work.fault.map_or(Ok(()), Err)
    }

    /// Whether the state machine is out; see [`Core::take_long_apply`].
    pub fn is_machine_out(&self) -> bool {
        self.machine.is_none()
    }

    /// Whether committed entries wait to be applied.
    pub fn is_applying_late(&self) -> bool {
        self.applying.is_late()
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
                self.applying.is_applied(index);
            } else {
                self.applying.postpone(&entry);
            }
        }
        Ok(())
    }

    /// Applies postponed entries, as far as that is quick.
    pub(super) fn apply_postponed(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        while self.machine.is_some() && self.applying.is_late() {
            let before = self.applying.applied;
            for entry in self.read_unapplied()? {
                if !self.may_apply(&entry) {
                    break;
                }
                let (index, bytes) = (entry.index, entry.data.len());
                self.apply_entry(entry, io)?;
                self.applying.is_caught_up_with(index, bytes);
            }
            if self.applying.applied == before {
                break;
            }
        }
        if self.applying.applied > self.node.raft.raft_log.applied {
            self.publish_applied(io)?;
        }
        Ok(())
    }

    /// Reports the applied index to raft, to readers and in the status.
    pub(super) fn publish_applied(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let applied = self.applying.applied;
        self.node.advance_apply_to(applied);
        if std::mem::take(&mut self.members_changed) && !self.settle_members()? {
            self.stalled = Some(Stalled::Members);
            self.fail_in_flight(Failure::DiskFilled, io.done);
            return Ok(());
        }
        self.end_round(io);
        Ok(())
    }

    pub(super) fn end_round(&mut self, io: &mut Io<'_, M>) {
        self.publish();
        let readable = self.reads.readable(self.applying.applied);
        io.done
            .extend(readable.into_iter().map(|t| (t, Ok(Done::Readable))));
    }

    /// Whether other members must send no more entries: this member has to store or apply the
    /// earlier ones first.
    pub(super) fn is_behind(&self) -> bool {
        self.applying.is_far_behind() || self.admission.is_behind()
    }

    /// This member is no longer the leader.
    pub(super) fn follow(&mut self) {
        match &mut self.machine {
            Some(machine) => machine.follow(),
            None => self.must_follow = true,
        }
    }

    /// The next entries to apply, among those that raft handed over.
    fn read_unapplied(&self) -> Result<Vec<RaftEntry>, CoreError> {
        let (from, to) = (self.applying.applied + 1, self.applying.committed + 1);
        let context = GetEntriesContext::empty(false);
        let most = READ_BYTES_MAX as u64;
        Ok(self.node.store().entries(from, to, most, context)?)
    }

    /// Whether an entry is the next one, and cheap enough to be applied here.
    fn may_apply(&mut self, entry: &RaftEntry) -> bool {
        let Some(machine) = &self.machine else {
            return false;
        };
        if entry.index != self.applying.applied + 1 {
            return false;
        }
        if !is_plain(entry) {
            return true;
        }
        let cost = machine.cost(&entry.data);
        let fits = cost < LONG_ENTRY_COST && cost <= self.applying.cost_left;
        self.applying.cost_left = self.applying.cost_left.saturating_sub(cost);
        fits
    }

    fn apply_entry(&mut self, entry: RaftEntry, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let position = position(&entry);
        let fault = |reason: String| CoreError::Apply {
            index: position.index,
            reason,
        };
        // Entries of earlier terms that did not arrive by now will never arrive.
        let outlived = self.proposals.outlived(position.term);
        fail(outlived, Failure::LeaderChanged, io.done);
        let origin = Origin::decode(&entry.context);
        let changes_members = !is_plain(&entry);
        let data: Bytes = match (changes_members, &origin) {
            (false, _) => entry.data,
            (true, Some((_, command))) => command.clone(),
            (true, None) => {
                return Err(fault("a membership change has no command".into()));
            }
        };
        let is_awaited = self.is_awaited(origin.as_ref().map(|(origin, _)| *origin));
        let Some(machine) = &mut self.machine else {
            return Err(fault("the state machine is applying other entries".into()));
        };
        machine
            .apply(position, data, is_awaited, &mut self.outcomes)
            .map_err(fault)?;
        if changes_members {
            self.follow_members().map_err(fault)?;
            self.members_changed = true;
        }
        self.complete(position, origin.map(|(origin, _)| origin), io.done)?;
        self.status.applied.store(position.index, Ordering::Release);
        Ok(())
    }
}

fn position(entry: &RaftEntry) -> LogPosition {
    LogPosition {
        index: entry.index,
        term: entry.term,
    }
}

/// Whether an entry does not change the membership.
pub(super) fn is_plain(entry: &RaftEntry) -> bool {
    entry.entry_type == EntryType::EntryNormal
}
