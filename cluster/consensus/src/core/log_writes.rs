//! Asynchronous writes of the log (`docs/internals/request-paths.md`).
//!
//! Raft keeps running while the disk works. New entries wait in memory, and one [`LogJob`] at a
//! time writes all of them: group commit without a timer.
//!
//! A message is *held* until the sync if it promises something that a power failure could undo: an
//! acknowledgement of entries, or any message of a term or vote that is not synced yet. All other
//! messages are sent at once, so a slow disk delays neither heartbeats nor reads.
//!
//! While its disk is full, or has hung for very long, a member is *suspended*: it takes no part in
//! raft until a write succeeds. A leader with a full disk first waits until another member can take
//! over (`succession.rs`).

use super::log_job::{Append, LogJob};
use super::{Core, encoded};
use crate::failure::{CoreError, Failure};
use crate::log_storage::{from_raft_entry, from_raft_state};
use crate::machine::{Completed, StateMachine};
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::{HardState, LogError};
use holdfast_storage::planted::{Defect, is_planted};
use raft::StateRole;
use raft::eraftpb::{Entry as RaftEntry, Message, MessageType};
use std::sync::atomic::Ordering;

/// Bytes of unsynced entries above which this member accepts no more.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;
/// Raft keeps 56 bytes for each `Ready` until the sync. After this many, the member is suspended
/// until the sync has ended.
const UNSYNCED_ROUNDS_MAX: u64 = 200_000;
/// Messages that wait for a sync. Beyond it the oldest are dropped, as on a network.
const HELD_MESSAGES_MAX: usize = 1_024;
/// A leader's disk counts as hung if its sync takes this many times longer than a quorum of
/// followers needed for the same entry, and at least an election timeout. For example, if the
/// followers needed 0.5 s, the limit is 2 s. Equal disks differ by up to a factor of two, because
/// an entry may wait for the previous sync.
const HUNG_RATIO: u64 = 4;
/// For this many election timeouts, a new leader tolerates [`HUNG_RATIO`] times longer hangs.
/// Otherwise short hangs of all disks in turn would make the leadership circle.
const NEW_LEADER_TIMEOUTS: u64 = 60;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Whether [`Core::begin_write`] has work.
    pub fn has_write(&self) -> bool {
        // On a full disk, the write is only retried periodically. Otherwise entries, terms and
        // votes are written at once, and a new commit index alone periodically.
        let (log, writes) = (&self.node.store().log, &self.writes);
        let is_due = self.now >= writes.idle_write_at;
        let appends = match self.status.disk_full() {
            true => is_due,
            false => {
                self.must_sync() || (is_due && self.stored_state().commit > log.hard_state().commit)
            }
        };
        // The installation of a snapshot needs the writer.
        (appends || writes.cut.is_some()) && !log.is_busy() && self.node.snap().is_none()
    }

    /// The next write, if there is one and none is running. It does not use the disk.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn begin_write(&mut self) -> Result<Option<LogJob<D>>, CoreError> {
        if !self.has_write() {
            return Ok(None);
        }
        if let Some(index) = self.writes.cut.take() {
            return self.begin_cut(index);
        }
        let (hard_state, must_sync) = (self.stored_state(), self.must_sync());
        let written_state = HardState {
            term: hard_state.term - u64::from(is_planted(Defect::TermNotKept)),
            vote: hard_state.vote * u64::from(!is_planted(Defect::VoteNotKept)),
            ..hard_state
        };
        self.writes.is_superseded = false;
        self.writes.idle_write_at = self.now + self.options.heartbeat_ticks as u64;
        let store = self.node.mut_store();
        let entries = Vec::from_iter(store.unsynced().iter().map(from_raft_entry));
        let append = Append {
            round: self.writes.round,
            last_index: store.end_index(),
            hard_state,
            bytes: entries.iter().map(|entry| entry.data.len()).sum(),
            tick: self.now,
        };
        Ok(Some(LogJob {
            write: store.log.begin_append(entries, Some(written_state))?,
            append: Some(append),
            must_sync,
            observer: self.observer.clone(),
        }))
    }

    fn begin_cut(&mut self, index: u64) -> Result<Option<LogJob<D>>, CoreError> {
        let log = &mut self.node.mut_store().log;
        if index <= log.mark().index {
            // A later cut or a snapshot came first.
            return self.begin_write();
        }
        let term = log.term(index)?.unwrap_or_default();
        // The configuration in the mark is read only if there is no state that names the members,
        // so it need not be the one at the mark.
        let write = log.begin_compaction(LogPosition { index, term }, encoded(&self.members))?;
        Ok(write.map(|write| LogJob {
            write,
            append: None,
            must_sync: true,
            observer: self.observer.clone(),
        }))
    }

    /// Records the result of a job that has run. The next [`Core::advance`] sends the held
    /// messages, and applies the entries that waited for the sync.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn finish_write(
        &mut self,
        job: LogJob<D>,
        done: &mut Completed<M>,
    ) -> Result<(), CoreError> {
        let log = &mut self.node.mut_store().log;
        let result = log.finish(job.write);
        self.status
            .log_bytes
            .store(log.disk_bytes(), Ordering::Relaxed);
        match (result, job.append) {
            (Ok(()), Some(append)) => self.finish_append(&append, job.must_sync),
            (Ok(()), None) => {}
            (Err(error @ LogError::NoSpace { .. }), Some(_)) => self.wait_for_space(&error, done),
            (Err(error @ LogError::NoSpace { .. }), None) => {
                tracing::warn!(%error, "cannot compact the raft log")
            }
            (Err(error), _) => return Err(error.into()),
        }
        Ok(())
    }

    /// Runs the next write on the calling thread. Returns whether there was one.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn write_now(&mut self, done: &mut Completed<M>) -> Result<bool, CoreError> {
        let Some(mut job) = self.begin_write()? else {
            return Ok(false);
        };
        job.run();
        self.finish_write(job, done).map(|()| true)
    }

    fn finish_append(&mut self, append: &Append, is_synced: bool) {
        self.observer.appended(append.bytes);
        self.status.is_paused.store(false, Ordering::Relaxed);
        if self.status.disk_full.swap(false, Ordering::Relaxed) {
            tracing::info!(
                "the raft log's disk has room again: this member accepts writes and votes again"
            );
        }
        if is_synced {
            self.writes.synced = append.hard_state;
        }
        (self.writes.unsynced_since, self.writes.overtaken_at) = (append.tick, None);
        if !self.writes.is_superseded {
            self.node.mut_store().mark_synced(append.last_index);
            // A suspended member has no further round that would confirm the empty ones.
            let is_complete = self.node.store().unsynced().is_empty();
            self.confirm_round(if is_complete {
                self.writes.round
            } else {
                append.round
            });
        }
    }

    fn confirm_round(&mut self, round: u64) {
        self.writes.synced_round = self.writes.synced_round.max(round);
        self.node.on_persist_ready(round);
    }

    /// Refuses writes after the disk has filled up, until a retry of the write succeeds.
    fn wait_for_space(&mut self, error: &LogError, done: &mut Completed<M>) {
        if self.status.disk_full.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::error!(%error, "the raft log's disk is full: this member accepts no writes until there is room");
        self.pause_if_full();
        self.fail_in_flight(Failure::DiskFilled, done);
    }

    /// Suspends a member whose disk is full. A leader goes on while no other voter can take over,
    /// because it still confirms reads.
    pub(super) fn pause_if_full(&mut self) {
        if !self.status.disk_full() || self.status.is_paused() {
            return;
        }
        let leads_others = self.node.raft.state == StateRole::Leader && !self.is_sole_voter();
        if leads_others && self.successors().is_empty() {
            return self.warn_of_missing_successor();
        }
        self.status.is_paused.store(true, Ordering::Relaxed);
        if self.members.len() > 1 {
            // The others elect another leader.
            self.status.leads.store(false, Ordering::Release);
            self.status.leader.store(0, Ordering::Release);
            self.machine.follow();
            // If it leads again in this term, lease times must restart.
            self.led_term = 0;
        }
    }

    /// Keeps the entries of one of raft's rounds until the next job.
    pub(super) fn queue_entries(&mut self, round: u64, entries: Vec<RaftEntry>) {
        let store = self.node.mut_store();
        if store.unsynced().is_empty() {
            self.writes.unsynced_since = self.now;
        }
        self.writes.round = round;
        self.writes.is_superseded |= entries
            .first()
            .is_some_and(|first| first.index <= store.end_index());
        entries.into_iter().for_each(|entry| store.push(entry));
        if store.unsynced().is_empty() {
            self.confirm_round(round);
        }
        self.count_unsynced_if_planted();
    }

    /// A planted defect that the simulator must detect: treats unsynced entries as synced.
    fn count_unsynced_if_planted(&mut self) {
        let (raft, me) = (&mut self.node.raft, self.options.member);
        if is_planted(Defect::CheckpointAheadOfLog) && raft.state == StateRole::Follower {
            raft.raft_log.persisted = raft.raft_log.persisted.max(raft.raft_log.committed);
        }
        if is_planted(Defect::LeaderCountsUnsynced) && raft.prs().iter().len() > 2 {
            let last = raft.raft_log.last_index();
            raft.mut_prs().get_mut(me).map(|own| own.maybe_update(last));
        }
    }

    /// Raft's hard state, with a commit index among the entries that it has handed over.
    pub(super) fn stored_state(&self) -> HardState {
        let raft = &self.node.raft;
        let state = from_raft_state(&raft.hard_state());
        HardState {
            commit: state.commit.min(raft.raft_log.unstable.offset - 1),
            ..state
        }
    }

    /// Whether entries, a term, a vote or a needed commit index wait for a sync.
    pub(crate) fn must_sync(&self) -> bool {
        !self.node.store().unsynced().is_empty()
            || !self.is_term_synced()
            || self.writes.synced.commit < self.writes.needed_commit
    }

    fn is_term_synced(&self) -> bool {
        let (raft, synced) = (&self.node.raft, &self.writes.synced);
        (raft.term, raft.vote) == (synced.term, synced.vote)
    }

    /// Raft requires that a new leader has synced all its entries.
    pub(super) fn may_campaign(&self) -> bool {
        let log = &self.node.raft.raft_log;
        log.persisted == log.last_index() && self.node.store().unsynced().is_empty()
    }

    /// Whether this member takes no part, because its disk is full or has hung for very long.
    pub(super) fn is_suspended(&self) -> bool {
        self.status.is_paused()
            || self.writes.round - self.writes.synced_round > UNSYNCED_ROUNDS_MAX
    }

    /// Whether this member must accept no more entries until a sync has ended.
    pub(super) fn is_log_behind(&self) -> bool {
        self.node.store().unsynced_bytes() > UNSYNCED_BYTES_MAX
            || self.status.disk_full()
            || self.is_suspended()
    }

    /// Sends the new and held messages that depend on nothing unsynced, and holds the rest.
    pub(super) fn send_or_hold(&mut self, new: Vec<Message>) {
        // Held messages become ready in their order.
        while self
            .writes
            .held
            .front()
            .is_some_and(|first| !self.must_wait(first))
        {
            let first = self.writes.held.pop_front();
            first
                .into_iter()
                .for_each(|first| self.push_to_outbox(first));
        }
        for message in new {
            if !self.must_wait(&message) {
                self.push_to_outbox(message);
                continue;
            }
            if self.writes.held.len() == HELD_MESSAGES_MAX {
                self.writes.held.pop_front();
            }
            self.writes.held.push_back(message);
        }
    }

    /// Whether a message is of an earlier term. Its entries may be replaced, so it is dropped.
    pub(super) fn is_obsolete(&self, message: &Message) -> bool {
        (1..self.node.raft.term).contains(&message.term)
    }

    /// Whether a message must be held until the next sync.
    fn must_wait(&self, message: &Message) -> bool {
        match message.msg_type {
            _ if self.is_obsolete(message) => false,
            MessageType::MsgRequestVoteResponse if is_planted(Defect::VoteSentBeforeSync) => false,
            MessageType::MsgAppend if is_planted(Defect::TermSentBeforeSync) => false,
            // After a power failure, this member could use the term for another vote or leadership.
            _ if !self.is_term_synced() => true,
            MessageType::MsgAppendResponse
                if !message.reject && !is_planted(Defect::AckSentBeforeSync) =>
            {
                message.index > self.node.store().synced_index()
            }
            _ => false,
        }
    }

    /// A leader with a hung disk applies nothing and renews no lease, but still sends heartbeats.
    /// So it transfers the leadership after an election timeout, and steps down after another. It
    /// does so only if the others commit without it, because otherwise none of them could do
    /// better, and only while they can still take over.
    pub(super) fn leave_leadership_if_hung(&mut self) {
        let (raft, writes) = (&self.node.raft, &mut self.writes);
        if raft.state != StateRole::Leader {
            writes.followed_at = self.now;
        }
        // The disk can count as hung only while followers have committed entries that it has not
        // synced.
        if raft.state != StateRole::Leader || raft.raft_log.committed <= raft.raft_log.persisted {
            writes.overtaken_at = None;
            return;
        }
        let quorum_sync_ticks =
            *writes.overtaken_at.get_or_insert(self.now) - writes.unsynced_since;
        let timeout = self.options.election_ticks as u64;
        let is_new = writes.unsynced_since < writes.followed_at + NEW_LEADER_TIMEOUTS * timeout;
        let min_hang_ticks = if is_new {
            HUNG_RATIO * timeout
        } else {
            timeout
        };
        let hung_at = writes.unsynced_since + min_hang_ticks.max(HUNG_RATIO * quorum_sync_ticks);
        if self.now < hung_at {
            writes.handed_over_at = None;
            return;
        }
        let successors = self.progress().into_iter().filter(|it| it.can_take_over);
        let Some(next) = successors.max_by_key(|it| (!it.is_disk_low, it.matched)) else {
            self.writes.handed_over_at = None;
            return self.warn_of_missing_successor();
        };
        match self.writes.handed_over_at {
            None => {
                tracing::warn!(
                    "a sync of the raft log hangs, and the other members are ahead: transferring the leadership"
                );
                self.writes.handed_over_at = Some(self.now);
                self.node.transfer_leader(next.id);
            }
            Some(at) if self.now >= at + timeout => {
                let term = self.node.raft.term;
                self.node.raft.become_follower(term, 0);
            }
            Some(_) => {}
        }
    }
}
