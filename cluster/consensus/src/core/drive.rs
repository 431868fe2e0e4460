//! The `Ready` loop of raft-rs: sends messages, queues new entries for the log, and applies
//! committed ones. One iteration is called a *round*.

use super::propose::to_conf_change;
use super::{Core, Io};
use crate::conf_state;
use crate::failure::{CoreError, Failure};
use crate::machine::{MemberChange, Members, Outgoing, StateMachine};
use crate::message::{self, PeerMessage};
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::planted::{Defect, is_planted};
use raft::eraftpb::{Message, MessageType};
use raft::{SnapshotStatus, StateRole};
use std::sync::atomic::Ordering;

/// Maximum rounds of work in one call; raft requests far fewer.
const ROUNDS_MAX: usize = 10_000;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Does all the work that raft requests, except for the writes of [`Core::begin_write`]. It
    /// waits for the disk only to install a snapshot.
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
        self.pause_if_full();
        if self.status.is_paused() {
            // These proposals were accepted just before the disk filled up.
            self.fail_in_flight(Failure::DiskFull, io.done);
            return Ok(());
        }
        self.send_or_hold(Vec::new());
        self.flush(io);
        self.applying.begin_advance();
        self.apply_postponed(io)?;
        self.start_pending_work(io);
        let mut rounds = 0;
        while self.node.has_ready() && rounds < ROUNDS_MAX && !self.applying.should_yield() {
            rounds += 1;
            self.handle_ready(io)?;
            self.start_pending_work(io);
        }
        if rounds == 0 {
            // The status can change without a round, for example when the disk has space again.
            self.publish();
        }
        self.check_unreadable_entry()?;
        self.install_state(io)?;
        self.respond_to_state_request()?;
        self.prepare_snapshot()?;
        self.flush(io);
        Ok(())
    }

    /// [`Core::advance`] with all writes of the log, for a caller that has no thread for them.
    ///
    /// # Errors
    /// [`CoreError`]: the process must stop.
    pub fn advance_and_write(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        self.advance(io)?;
        while self.write_now(io.done)? {
            self.advance(io)?;
        }
        Ok(())
    }

    /// Sends the proposals that were waiting for a leader, and starts a ReadIndex request for the
    /// waiting reads.
    pub(super) fn start_pending_work(&mut self, io: &mut Io<'_, M>) {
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
        // A follower repeats the request if half an election timeout brought no response.
        let deadline = self
            .now
            .saturating_sub((self.options.election_ticks as u64 / 2).max(1));
        // A leader that has committed nothing in its term does not respond, so it is not asked.
        let can_read = !self.is_suspended() && !self.status.is_state_lost();
        let leader = if self.node.raft.commit_to_current_term() && can_read {
            leader
        } else {
            0
        };
        if let Some(context) = self.reads.begin(term, leader, self.now, deadline) {
            self.status.read_rounds.fetch_add(1, Ordering::Relaxed);
            self.node.read_index(context);
        }
    }

    /// Handles one `Ready`. It queues the new entries for the log, and does not wait for their
    /// sync.
    pub(super) fn handle_ready(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let mut ready = self.node.ready();
        let snapshot_index = ready.snapshot().get_metadata().index;
        if snapshot_index != 0 {
            self.install(ready.snapshot(), io)?;
        }
        for state in ready.take_read_states() {
            self.reads.confirm(&state.request_ctx, state.index);
        }
        // Raft lets all messages of a follower wait for the sync, although only some need it.
        let messages = match self.node.raft.state {
            StateRole::Leader => ready.take_messages(),
            _ => ready.take_persisted_messages(),
        };
        let (number, entries) = (ready.number(), ready.take_entries());
        // Raft hands over only entries that this member has synced, so the store is never ahead of
        // the log.
        let committed = ready.take_committed_entries();
        self.node.advance_append_async(ready);
        // An installed snapshot is synced, even if entries of the same round are not.
        self.node.raft.on_persist_snap(snapshot_index);
        self.queue_entries(number, entries);
        // A leader sends entries before its own disk has them. Its copy counts only after the sync.
        self.send_or_hold(messages);
        self.flush(io);
        self.apply(committed, io)?;
        self.publish_applied(io);
        Ok(())
    }

    /// Puts one of raft's messages into the outbox.
    pub(super) fn push_to_outbox(&mut self, mut message: Message) {
        if self.is_obsolete(&message) {
            return;
        }
        if message.msg_type == MessageType::MsgHeartbeatResponse {
            self.complete_heartbeat_response(&mut message);
        }
        let to = message.to;
        if message.msg_type != MessageType::MsgSnapshot {
            let bytes = message::encode(&PeerMessage::Raft(message));
            self.outbox.push(Outgoing::Message { to, bytes });
            return;
        }
        let metadata = message.get_snapshot().get_metadata();
        let position = LogPosition {
            index: metadata.index,
            term: metadata.term,
        };
        match self.prepared.take_if(|prepared| prepared.to == to) {
            Some(prepared) => {
                self.node.store().snapshot_requests().offer = None;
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

    pub(super) fn flush(&mut self, io: &mut Io<'_, M>) {
        if !self.outbox.is_empty() {
            (io.send)(&mut self.outbox);
            self.outbox.clear();
        }
    }

    /// Informs raft of a membership change that an entry made.
    pub(super) fn apply_member_change(&mut self) -> Result<(), String> {
        let after = self.machine.members();
        let changes = member_changes_between(&self.members, &after);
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
pub(super) fn member_changes_between(before: &Members, after: &Members) -> Vec<MemberChange> {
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
