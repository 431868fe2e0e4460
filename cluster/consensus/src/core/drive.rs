//! Does the work that raft requests: send, append, sync, apply.

use super::apply::is_plain;
use super::propose::to_conf_change;
use super::{Core, Io, Stalled, UnsyncedRound};
use crate::conf_state;
use crate::failure::{CoreError, Failure};
use crate::log_storage::{from_raft_entry, from_raft_state};
use crate::machine::{MemberChange, Members, Outgoing, StateMachine};
use crate::message::{self, PeerMessage};
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::{Entry, HardState, LogBatch, LogError};
use holdfast_storage::planted::{Defect, is_planted};
use raft::eraftpb::{Message, MessageType};
use raft::{SnapshotStatus, StateRole};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Maximum rounds of work in one call; raft requests far fewer.
const ROUNDS_MAX: usize = 10_000;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Does all the work that raft requests: send, append, one sync, apply.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn advance(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        if let Some(known) = self.lost_data {
            return Err(CoreError::LostData {
                known,
                last: self.node.raft.raft_log.last_index(),
            });
        }
        self.check_history()?;
        if self.status.disk_full() && !self.resume(io)? {
            // These were accepted at the moment when the disk filled up.
            self.fail_in_flight(Failure::DiskFull, io.done);
            return Ok(());
        }
        self.applying.begin_advance();
        self.apply_postponed(io)?;
        self.begin_work(io);
        let mut rounds = 0;
        while !self.status.disk_full()
            && self.node.has_ready()
            && rounds < ROUNDS_MAX
            && !self.applying.has_postponed_much()
        {
            rounds += 1;
            self.round(io)?;
            self.begin_work(io);
        }
        self.prepare_snapshot()?;
        self.flush(io);
        Ok(())
    }

    /// Starts what waits for a leader, or for an earlier round.
    pub(super) fn begin_work(&mut self, io: &mut Io<'_, M>) {
        let raft = &self.node.raft;
        let (term, leader) = (raft.term, raft.leader_id);
        if leader != 0 && raft.lead_transferee.is_none() && self.proposals.has_parked() {
            // Proposals that are refused meanwhile wait for the next call.
            let mut all = Vec::new();
            while let Some(parked) = self.proposals.unpark() {
                all.push(parked);
            }
            for parked in all {
                let (data, tickets) = self.waiters.keep::<M>(parked.data, parked.tickets, io.done);
                if !tickets.is_empty() {
                    self.send_or_park(data, tickets, io.done);
                }
            }
        }
        self.fill_windows();
        // A follower repeats the request if half an election timeout brought no answer.
        let deadline = self
            .now
            .saturating_sub((self.options.election_ticks as u64 / 2).max(1));
        // A leader that has committed nothing in its term does not answer, so it is not asked.
        let leader = if self.node.raft.commit_to_current_term() {
            leader
        } else {
            0
        };
        if let Some(context) = self.reads.begin(term, leader, self.now, deadline) {
            self.status.read_rounds.fetch_add(1, Ordering::Relaxed);
            self.node.read_index(context);
        }
    }

    pub(super) fn round(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let mut ready = self.node.ready();
        let hard_state = ready.hs().map(from_raft_state);
        // A leader sends entries before its own disk has them. Its copy counts only after the sync.
        let mut messages = ready.take_messages();
        if !self.is_new_term(hard_state) || is_planted(Defect::TermSentBeforeSync) {
            self.post(std::mem::take(&mut messages));
        }
        self.flush(io);
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx, state.index);
        }
        if ready.snapshot().get_metadata().index != 0 {
            self.install(ready.snapshot(), hard_state, io)?;
        }
        let mut committed = ready.take_committed_entries();
        if committed.iter().all(is_plain) {
            // Applied before the sync, so that clients get their answers sooner.
            self.apply(std::mem::take(&mut committed), io)?;
        }
        self.finish_round(
            UnsyncedRound {
                ready,
                messages,
                committed,
            },
            io,
        )
    }

    /// The part of a round that needs space on the log's disk. Without space it waits in `stalled`.
    fn finish_round(&mut self, round: UnsyncedRound, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let ready = &round.ready;
        let entries: Vec<Entry> = ready.entries().iter().map(from_raft_entry).collect();
        let hard_state = ready.hs().map(from_raft_state);
        if !self.persist(&entries, hard_state, ready.must_sync())? {
            self.stalled = Some(Stalled::Round(Box::new(round)));
            self.fail_in_flight(Failure::DiskFilled, io.done);
            return Ok(());
        }
        let UnsyncedRound {
            mut ready,
            mut messages,
            mut committed,
        } = round;
        messages.extend(ready.take_persisted_messages());
        self.post(messages);
        self.flush(io);
        let mut light = self.node.advance_append(ready);
        if let Some(commit) = light.commit_index() {
            self.status.committed.store(commit, Ordering::Relaxed);
        }
        let messages = light.take_messages();
        self.post(messages);
        self.flush(io);
        committed.extend(light.take_committed_entries());
        self.apply(committed, io)?;
        self.publish_applied(io)
    }

    /// Retries the work that found no space on the log's disk. Returns whether the member goes on.
    fn resume(&mut self, io: &mut Io<'_, M>) -> Result<bool, CoreError> {
        if self.now < self.resume_at {
            return Ok(false);
        }
        self.resume_at = self.now + self.options.heartbeat_ticks as u64;
        let Some(stalled) = self.stalled.take() else {
            return Ok(false);
        };
        self.status.disk_full.store(false, Ordering::Relaxed);
        match stalled {
            Stalled::Round(round) => self.finish_round(*round, io)?,
            Stalled::Members => {
                if self.settle_members()? {
                    self.end_round(io);
                } else {
                    self.stalled = Some(Stalled::Members);
                }
            }
        }
        if self.status.disk_full() {
            return Ok(false);
        }
        tracing::info!(
            "the raft log's disk has room again: this member accepts writes and votes again"
        );
        Ok(true)
    }

    /// Whether the log lacks this term or vote. Then no other member may learn of them before the
    /// sync: after a power failure, this member would use the same term again, for another vote or
    /// other entries. Raft ensures this for candidates, but the only voter becomes candidate and
    /// leader within one round.
    fn is_new_term(&self, hard_state: Option<HardState>) -> bool {
        let synced = self.node.store().log.hard_state();
        hard_state.is_some_and(|state| (state.term, state.vote) != (synced.term, synced.vote))
    }

    /// Puts raft's messages into the outbox.
    pub(super) fn post(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            if message.msg_type != MessageType::MsgSnapshot {
                let bytes = message::encode(&PeerMessage::Raft(message));
                self.outbox.push(Outgoing::Message { to, bytes });
                continue;
            }
            let metadata = message.get_snapshot().get_metadata();
            let position = LogPosition {
                index: metadata.index,
                term: metadata.term,
            };
            match self.prepared.take_if(|prepared| prepared.to == to) {
                Some(prepared) => {
                    self.node.store().wanted().offer = None;
                    self.transfers.begin(to, position.index, self.now);
                    self.outbox.push(Outgoing::Snapshot {
                        to,
                        position,
                        message: message::encode(&PeerMessage::Raft(message)),
                        view: prepared.view,
                    });
                }
                // The view is no longer available; raft asks again.
                None => self.node.report_snapshot(to, SnapshotStatus::Failure),
            }
        }
    }

    pub(super) fn flush(&mut self, io: &mut Io<'_, M>) {
        if !self.outbox.is_empty() {
            (io.send)(&mut self.outbox);
            self.outbox.clear();
        }
    }

    /// Appends and syncs. Returns `false` when the disk is full: the member then takes no part
    /// until there is space.
    pub(super) fn persist(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
        must_sync: bool,
    ) -> Result<bool, CoreError> {
        self.observer.writing(true);
        let persisted = self.append_and_sync(entries, hard_state, must_sync);
        self.observer.writing(false);
        persisted
    }

    fn append_and_sync(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
        must_sync: bool,
    ) -> Result<bool, CoreError> {
        let hard_state = hard_state.map(|state| HardState {
            term: state.term - u64::from(is_planted(Defect::TermNotKept)),
            vote: if is_planted(Defect::VoteNotKept) {
                0
            } else {
                state.vote
            },
            ..state
        });
        let log = &mut self.node.mut_store().log;
        let begun = Instant::now();
        let appended = log.append(LogBatch {
            entries,
            hard_state,
        });
        match appended {
            Ok(()) => self.told_full = false,
            Err(error @ LogError::NoSpace { .. }) => {
                if !std::mem::replace(&mut self.told_full, true) {
                    tracing::error!(%error, "the raft log's disk is full: this member accepts no writes until there is room");
                }
                self.status.disk_full.store(true, Ordering::Relaxed);
                if self.members.len() > 1 {
                    // This member takes no part any more, so the others elect another leader.
                    self.status.leads.store(false, Ordering::Release);
                    self.status.leader.store(0, Ordering::Release);
                    self.machine.follow();
                    // If it leads again in this term, lease times must restart.
                    self.led_term = 0;
                }
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        self.observer.written(begun.elapsed());
        self.observer
            .appended(entries.iter().map(|entry| entry.data.len()).sum());
        if must_sync && !is_planted(Defect::AckBeforeSync) {
            let begun = Instant::now();
            log.sync()?;
            self.observer.synced(begun.elapsed());
        }
        Ok(true)
    }

    /// Called after a membership change, when raft has finished the round. Returns `false` when the
    /// disk is full.
    pub(super) fn settle_members(&mut self) -> Result<bool, CoreError> {
        let raft = &mut self.node.raft;
        if self.status.removed() && raft.state == StateRole::Leader {
            // Raft has no progress of a leader that is not a member, and must not be asked for it.
            let term = raft.term;
            raft.become_follower(term, 0);
        }
        // That the change is committed must survive a power failure. With the old configuration,
        // this member might wait for the vote of a member that was removed since.
        let mut hard_state = from_raft_state(&raft.hard_state());
        // Raft may know of entries that reach the log only with its next round.
        let last = self.node.store().log.last_index();
        hard_state.commit = hard_state.commit.min(last);
        self.persist(&[], Some(hard_state), true)
    }

    /// Informs raft of a membership change that an entry made.
    pub(super) fn follow_members(&mut self) -> Result<(), String> {
        let after = self.machine.members();
        let changes = differences(&self.members, &after);
        match changes[..] {
            [] => return Ok(()),
            [MemberChange::Remove(_)] if is_planted(Defect::RemovedVotes) => {}
            [change] => {
                let state = self
                    .node
                    .apply_conf_change(&to_conf_change(change))
                    .map_err(|error| error.to_string())?;
                if conf_state::members(&state) != after {
                    return Err("raft's configuration differs from the stored members".into());
                }
            }
            _ => return Err("it changes more than one member".into()),
        }
        let me = self.options.member;
        if self.members.contains(me) && !after.contains(me) {
            self.status.removed.store(true, Ordering::Release);
        }
        self.node.mut_store().members = after.clone();
        self.members = after;
        Ok(())
    }
}

/// The changes that lead from one set of members to another.
pub(super) fn differences(before: &Members, after: &Members) -> Vec<MemberChange> {
    let voters = after
        .voters
        .iter()
        .filter(|id| !before.voters.contains(id))
        .map(|id| MemberChange::Voter(*id));
    let learners = after
        .learners
        .iter()
        .filter(|id| !before.learners.contains(id))
        .map(|id| MemberChange::Learner(*id));
    let removed = before
        .voters
        .iter()
        .chain(&before.learners)
        .filter(|id| !after.contains(**id))
        .map(|id| MemberChange::Remove(*id));
    voters.chain(learners).chain(removed).collect()
}
