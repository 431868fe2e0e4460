//! Snapshots: made for members that need compacted entries, and installed on this member.

use super::{Core, Io, encoded, snapshot_fault};
use crate::conf_state;
use crate::failure::CoreError;
use crate::machine::StateMachine;
use crate::message::{self, MessageFault, PeerMessage};
use crate::snapshots::PreparedSnapshot;
use crate::validate;
use bytes::Bytes;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use holdfast_storage::log::HardState;
use holdfast_storage::planted::{Defect, is_planted};
use raft::eraftpb::{Message, MessageType, Snapshot};
use raft::{SnapshotStatus, StateRole};
use std::sync::atomic::Ordering;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Whether this member needs the snapshot that a message announces. Called before the
    /// content is received.
    ///
    /// # Errors
    /// [`MessageFault`]: what is wrong with the message.
    pub fn needs_snapshot(&mut self, from: u64, message: Bytes) -> Result<bool, MessageFault> {
        let is_wanted = match message::decode(message.clone()) {
            Ok(PeerMessage::StateOffer(offer)) => self.wants_state(offer),
            _ => self.snapshot_message(from, message).map(|(message, at)| {
                let raft = &self.node.raft;
                let (is_current, is_newer) = (
                    message.term >= raft.term,
                    at.index > raft.raft_log.committed,
                );
                if !is_newer && message.term == raft.term && from == raft.leader_id {
                    self.acknowledge_committed(from, at);
                }
                is_current && is_newer
            }),
        };
        if is_wanted.is_err() {
            self.status.refused_messages.fetch_add(1, Ordering::Relaxed);
        }
        is_wanted
    }

    /// Tells the leader that this member has a snapshot's entries, by responding to an empty append
    /// after them. Otherwise the leader would offer the snapshot until it has a newer one, and it
    /// gets none if its quorum needs this member.
    fn acknowledge_committed(&mut self, leader: u64, position: LogPosition) {
        let append = Message {
            msg_type: MessageType::MsgAppend,
            from: leader,
            to: self.node.raft.id,
            term: self.node.raft.term,
            index: position.index,
            log_term: position.term,
            ..Message::default()
        };
        // If the position is invalid, the snapshot is refused all the same.
        let _ = self.step(leader, append);
    }

    /// Decodes and validates a `MsgSnapshot`. Also returns the snapshot's position.
    pub(super) fn snapshot_message(
        &self,
        from: u64,
        bytes: Bytes,
    ) -> Result<(Message, LogPosition), MessageFault> {
        let PeerMessage::Raft(message) = message::decode(bytes)? else {
            return Err(MessageFault::Invalid(
                "expected a message of type MsgSnapshot",
            ));
        };
        if message.msg_type != MessageType::MsgSnapshot {
            return Err(MessageFault::Invalid(
                "expected a message of type MsgSnapshot",
            ));
        }
        validate::check(&self.node, from, &message)?;
        let metadata = message.get_snapshot().get_metadata();
        let position = LogPosition {
            index: metadata.index,
            term: metadata.term,
        };
        Ok((message, position))
    }

    /// Accepts a completely received snapshot with its message, and returns whether it will be
    /// installed. Otherwise it is dropped, as it is during a write of the log.
    ///
    /// # Errors
    /// [`MessageFault`]: the message is invalid, or the snapshot does not match it.
    pub fn receive_snapshot(
        &mut self,
        from: u64,
        message: Bytes,
        incoming: M::Incoming,
    ) -> Result<bool, MessageFault> {
        let taken = self.accept_snapshot(from, message, incoming);
        if taken.is_err() {
            self.status.refused_messages.fetch_add(1, Ordering::Relaxed);
        }
        taken
    }

    fn accept_snapshot(
        &mut self,
        from: u64,
        message: Bytes,
        incoming: M::Incoming,
    ) -> Result<bool, MessageFault> {
        if let PeerMessage::StateOffer(offer) = message::decode(message.clone())? {
            return self.accept_state(offer, incoming);
        }
        let (message, position) = self.snapshot_message(from, message)?;
        let state = message.get_snapshot().get_metadata().get_conf_state();
        // Checked before anything is replaced.
        if M::describe(&incoming) != (position, conf_state::members(state)) {
            return Err(MessageFault::Invalid(
                "the snapshot's index, term or members differ from the message",
            ));
        }
        let raft = &self.node.raft;
        if message.term < raft.term || position.index <= raft.raft_log.committed {
            // The snapshot is old, or this member has those entries by now.
            return Ok(false);
        }
        if !self.machine.can_install(&incoming) || self.node.store().log.is_busy() {
            return Ok(false);
        }
        let before = self.incoming.replace((position, incoming));
        self.step(from, message)?;
        let pending = self.node.snap().map(|snapshot| {
            let metadata = snapshot.get_metadata();
            (metadata.index, metadata.term)
        });
        if pending == Some((position.index, position.term)) {
            // Raft's members are already those of the snapshot: no earlier membership change may be
            // applied any more.
            self.applying.reset_to_snapshot(self.applying.applied());
            return Ok(true);
        }
        // Raft did not accept the snapshot.
        self.incoming = before;
        Ok(false)
    }

    /// Reports the result of sending a snapshot.
    pub fn snapshot_sent(&mut self, to: u64, installed: bool) {
        let status = if installed {
            self.transfers.mark_installed(to, self.now);
            SnapshotStatus::Finish
        } else {
            self.transfers.end(to);
            SnapshotStatus::Failure
        };
        self.node.report_snapshot(to, status);
    }

    /// Takes a view for the next member that needs compacted entries.
    pub(super) fn prepare_snapshot(&mut self) -> Result<(), CoreError> {
        let raft = &self.node.raft;
        let mut wanted = self.node.store().snapshot_requests();
        let by = std::mem::take(&mut wanted.by);
        if self.prepared.is_some() || raft.state != StateRole::Leader {
            return Ok(());
        }
        let machine = &mut self.machine;
        // A snapshot may carry commands that are still queued here. It suits only a member that has
        // not received the first of those entries, which it could have applied already. Raft asks
        // again for the other members.
        let can_use = |to: u64| {
            let next = raft.prs().get(to).map(|progress| progress.next_idx);
            machine
                .unfinished_index()
                .is_none_or(|index| next <= Some(index))
        };
        let Some(to) = by
            .into_iter()
            .find(|to| self.members.contains(*to) && can_use(*to))
        else {
            return Ok(());
        };
        let index = self.applying.applied();
        let Ok(term) = raft.raft_log.term(index) else {
            return Ok(());
        };
        let position = LogPosition { index, term };
        let mut members = self.members.clone();
        if is_planted(Defect::SnapshotWithOldMembers)
            && let Some(state) = conf_state::decode(self.node.store().log.conf_state())
        {
            members = conf_state::members(&state);
        }
        wanted.offer = Some((to, position, members));
        drop(wanted);
        let view = machine
            .view()
            .map_err(|reason| snapshot_fault(position, reason))?;
        self.prepared = Some(PreparedSnapshot {
            to,
            view,
            index,
            since: self.now,
        });
        Ok(())
    }

    /// Replaces state and log by a received snapshot.
    pub(super) fn install(
        &mut self,
        snapshot: &Snapshot,
        io: &mut Io<'_, M>,
    ) -> Result<(), CoreError> {
        let metadata = snapshot.get_metadata();
        let position = LogPosition {
            index: metadata.index,
            term: metadata.term,
        };
        let Some((_, incoming)) = self.incoming.take_if(|(at, _)| *at == position) else {
            return Err(snapshot_fault(position, "its content is missing".into()));
        };
        // Entries after the snapshot may be committed already; they reach the log with the next
        // batch.
        let hard_state = HardState {
            commit: position.index,
            ..self.stored_state()
        };
        let machine = &mut self.machine;
        machine
            .install(position, incoming)
            .map_err(|reason| snapshot_fault(position, reason))?;
        self.members = machine.members();
        if conf_state::of(&self.members) != *metadata.get_conf_state() {
            return Err(snapshot_fault(
                position,
                "its members differ from those in its message".into(),
            ));
        }
        if is_planted(Defect::InstallNoteForgotten) {
            machine
                .mark_snapshot_recorded()
                .map_err(|reason| snapshot_fault(position, reason))?;
        }
        let store = self.node.mut_store();
        store
            .log
            .install_snapshot(position, encoded(&self.members), hard_state)?;
        store.mark_synced(u64::MAX);
        self.writes.synced = hard_state;
        machine
            .mark_snapshot_recorded()
            .map_err(|reason| snapshot_fault(position, reason))?;
        self.applying.reset_to_snapshot(position.index);
        self.finish_install(position, io);
        Ok(())
    }
}
