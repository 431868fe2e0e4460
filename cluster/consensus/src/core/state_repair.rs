//! Replaces a lost or stalled state by another member's, and keeps the log.
//!
//! Raft sends a snapshot only to a member that lacks entries, and that snapshot replaces the log.
//! Here the log is sound, and has entries that this member has acknowledged. So the member goes on
//! appending and voting, and asks the others in turn for their applied state. Any member can
//! respond, because applied entries are committed. That matters if this member has the longest log:
//! then there may be no leader until it is repaired.

use super::drive::member_changes_between;
use super::propose::to_conf_change;
use super::{Core, Io, fail, snapshot_fault};
use crate::conf_state;
use crate::failure::{CoreError, Failure};
use crate::log_storage::committed_term;
use crate::machine::{Outgoing, StateMachine};
use crate::message::{self, MessageFault, PeerMessage, StateOffer, StateRequest};
use crate::snapshots::StateRepair;
use crate::validate;
use holdfast_storage::LogPosition;
use holdfast_storage::disk::Disk;
use raft::eraftpb::Snapshot;
use raft::{ProgressState, StateRole};
use std::sync::atomic::Ordering;

/// A member serves one state request per election timeout, or per this many heartbeats if that is
/// less.
const OFFER_INTERVAL_HEARTBEATS_MAX: usize = 10;
/// If no transfer begins within this many offer intervals, the next member is asked.
const RETRY_OFFER_INTERVALS: u64 = 2;
/// Entry 1 only stands for the first configuration, so no state has its position.
const FIRST_STATE_INDEX: u64 = 2;

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Asks the other members for a newer state, because this one cannot apply its next entry. A
    /// leader transfers the leadership. The request ends with a snapshot or an applied entry.
    pub fn request_snapshot(&mut self) {
        if self.applying.has_postponed() && !self.is_sole_voter() {
            self.repair.get_or_insert_with(StateRepair::new);
        }
    }

    fn state_request(&self) -> StateRequest {
        let applied = self.status.applied();
        let index_min = self.applying.applied().max(applied + 1);
        StateRequest {
            index_min: index_min.max(FIRST_STATE_INDEX),
            applied,
        }
    }

    fn offer_interval_ticks(&self) -> u64 {
        let ticks_max = OFFER_INTERVAL_HEARTBEATS_MAX * self.options.heartbeat_ticks;
        self.options.election_ticks.min(ticks_max) as u64
    }

    fn next_request_at(&self) -> u64 {
        self.now + RETRY_OFFER_INTERVALS * self.offer_interval_ticks()
    }

    /// Sends the next request, if it is due. Called once per tick.
    pub(super) fn send_state_request(&mut self) {
        let (request, ask_at) = (self.state_request(), self.next_request_at());
        let Some(repair) = self.repair.as_mut() else {
            return;
        };
        // Ask the reachable members round-robin, in the order of their ids.
        let mut later = repair
            .reachable
            .iter()
            .filter(|id| **id > repair.last_asked);
        let next = later.next().or(repair.reachable.first()).copied();
        let Some(to) = next.filter(|_| self.now >= repair.ask_at.get()) else {
            return;
        };
        repair.reachable.remove(&to);
        repair.last_asked = to;
        repair.ask_at.set(ask_at);
        if repair.received.is_none() {
            let bytes = message::encode(&PeerMessage::StateRequest(request));
            self.outbox.push(Outgoing::Message { to, bytes });
        }
        // This is no `hand_over`: a stalled leader renews no lease, and must step down anyway to
        // install the state. It still votes for its successor.
        if self.node.raft.state == StateRole::Leader {
            self.node.transfer_leader(to);
        }
    }

    /// Replaces raft's tick on a member that must not campaign before its repair. Returns false on
    /// any other member. The member must still forget a silent leader, or it would refuse to vote.
    pub(super) fn tick_without_campaign(&mut self) -> bool {
        let raft = &mut self.node.raft;
        let is_stalled = self.repair.is_some() && self.applying.is_far_behind();
        if raft.state == StateRole::Leader || !(is_stalled || self.status.is_state_lost()) {
            return false;
        }
        raft.election_elapsed += 1;
        if raft.election_elapsed >= self.options.election_ticks {
            let term = raft.term;
            raft.become_follower(term, 0);
        }
        true
    }

    /// Sends this member's state to the member that has asked, if that member can use it.
    pub(super) fn respond_to_state_request(&mut self) -> Result<(), CoreError> {
        let Some((to, request)) = self.state_requested.take() else {
            return Ok(());
        };
        let (raft, index) = (&self.node.raft, self.status.applied());
        let progress = raft.prs().get(to);
        let unfinished = self.machine.unfinished_index();
        // Send nothing to a non-member, during another snapshot, or within the rate limit. Neither
        // send a state that is too old, or whose queued commands the requester may have applied.
        if progress.is_none_or(|progress| progress.state == ProgressState::Snapshot)
            || self.now < self.next_state_offer_at
            || index < request.index_min.max(FIRST_STATE_INDEX)
            || unfinished.is_some_and(|unfinished| unfinished <= request.applied)
        {
            return Ok(());
        }
        let Some(term) = committed_term(raft, index) else {
            return Ok(());
        };
        // Rate-limit the offers, because each takes memory and a snapshot transfer.
        self.next_state_offer_at = self.now + self.offer_interval_ticks();
        let position = LogPosition { index, term };
        let offer = StateOffer {
            position,
            sender_term: raft.term,
        };
        let view = self.machine.view();
        self.outbox.push(Outgoing::Snapshot {
            to,
            position,
            message: message::encode(&PeerMessage::StateOffer(offer)),
            view: view.map_err(|reason| snapshot_fault(position, reason))?,
        });
        Ok(())
    }

    /// Whether this member needs the offered state. Its transfer delays the next request.
    pub(super) fn wants_state(&self, offer: StateOffer) -> Result<bool, MessageFault> {
        validate::check_offer(&self.node.raft, offer)?;
        let is_new = offer.position.index >= self.state_request().index_min;
        let repair = self.repair.as_ref();
        let Some(repair) = repair.filter(|repair| is_new && repair.received.is_none()) else {
            return Ok(false);
        };
        repair.ask_at.set(self.next_request_at());
        Ok(true)
    }

    /// Returns whether a received state will be installed.
    pub(super) fn accept_state(
        &mut self,
        offer: StateOffer,
        incoming: M::Incoming,
    ) -> Result<bool, MessageFault> {
        if !self.wants_state(offer)? {
            return Ok(false);
        }
        let (position, members) = M::describe(&incoming);
        let conf_state = conf_state::of(&members);
        validate::check_conf_state(&conf_state)?;
        if position != offer.position || !members.contains(self.options.member) {
            return Err(MessageFault::Invalid(
                "the snapshot differs from its message, or lacks this member",
            ));
        }
        let log = &self.node.raft.raft_log;
        let is_in_log = log.match_term(position.index, position.term);
        if !self.machine.can_install(&incoming)
            || self.is_suspended()
            || self.status.disk_full()
            || self.node.snap().is_some()
            || (!is_in_log && self.node.store().log.is_busy())
        {
            return Ok(false);
        }
        let raft = &mut self.node.raft;
        // A leader of an earlier term than the sender's may lack the committed entries.
        if raft.term < offer.sender_term || raft.state != StateRole::Follower {
            let term = raft.term.max(offer.sender_term);
            raft.become_follower(term, 0);
        }
        // The log has the state's last entry, so the log is kept. `install_state` does the rest.
        if is_in_log && let Some(repair) = &mut self.repair {
            raft.raft_log.commit_to(position.index);
            repair.received = Some((position, incoming));
            return Ok(true);
        }
        // The log has no entry that could be committed after this state, so raft may replace it.
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (position.index, position.term);
        metadata.set_conf_state(conf_state);
        let is_taken = raft.restore(snapshot);
        if is_taken {
            self.incoming = Some((position, incoming));
            self.applying.reset_to_snapshot(self.applying.applied());
        }
        Ok(is_taken)
    }

    /// Installs a received state once raft has handed over its last entry, which is then synced. So
    /// the store is never ahead of the log.
    pub(super) fn install_state(&mut self, io: &mut Io<'_, M>) -> Result<(), CoreError> {
        let (applying, role) = (&self.applying, self.node.raft.state);
        let Some((position, incoming)) = self.repair.as_mut().and_then(|repair| {
            let received = &mut repair.received;
            received.take_if(|(at, _)| at.index <= applying.committed())
        }) else {
            return Ok(());
        };
        if role != StateRole::Follower || !self.machine.can_install(&incoming) {
            return Ok(());
        }
        let fault = |reason| snapshot_fault(position, reason);
        self.machine.install(position, incoming).map_err(fault)?;
        self.machine.mark_snapshot_recorded().map_err(fault)?;
        let members = self.machine.members();
        for change in member_changes_between(&self.members, &members) {
            self.node.apply_conf_change(&to_conf_change(change))?;
        }
        self.members = members;
        self.applying.skip_to(position.index);
        self.finish_install(position, io);
        self.publish_applied(io);
        self.apply_postponed(io)
    }

    /// The last steps of each installation of a snapshot, requested or not.
    pub(super) fn finish_install(&mut self, position: LogPosition, io: &mut Io<'_, M>) {
        self.node.mut_store().members = self.members.clone();
        self.repair = None;
        self.status.installed.fetch_add(1, Ordering::Relaxed);
        self.status.applied.store(position.index, Ordering::Release);
        self.status.is_state_lost.store(false, Ordering::Release);
        // It is unknown whether the snapshot includes the proposals in flight.
        let waiting = self.proposals.take_in_flight();
        fail(waiting, Failure::LeaderChanged, io.done);
    }
}
