//! Membership changes. The leader checks and proposes them; other members forward them.
//!
//! If the leader is lost during a change, the result is unknown. The member then checks with a
//! linearizable read whether the change was applied, and otherwise retries with the next leader.
//! This module also has the leadership transfers, because a leader steps down before it is removed.

use crate::Node;
use crate::raft::propose::{ProposeError, command_result};
use bytes::Bytes;
use holdfast_api::grpc::status;
use holdfast_auth::Caller;
use holdfast_consensus::{Failure, MemberChange};
use holdfast_peer::{CallError, ChangeMembers, MembershipChange};
use holdfast_replica::{ChangeValidator, member_change, to_raft_members};
use holdfast_state::{Command, Membership, Refusal};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tonic::Status;

/// Why a membership change failed or has an unknown result.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The change was not committed, or its result is unknown.
    #[error(transparent)]
    Propose(ProposeError),
    /// An error returned by the leader.
    #[error("{}", .0.message())]
    FromLeader(Status),
}

impl From<ProposeError> for ChangeError {
    fn from(error: ProposeError) -> ChangeError {
        ChangeError::Propose(error)
    }
}

impl From<Refusal> for ChangeError {
    fn from(refusal: Refusal) -> ChangeError {
        ChangeError::Propose(ProposeError::Refused(refusal))
    }
}

impl ChangeError {
    fn failure(&self) -> Option<Failure> {
        match self {
            ChangeError::Propose(ProposeError::Failure(failure)) => Some(*failure),
            ChangeError::Propose(_) => None,
            ChangeError::FromLeader(status) => status::failure_of(status),
        }
    }

    /// Whether nothing was proposed, because the member that was asked no longer leads or has
    /// stopped.
    fn is_not_leader(&self) -> bool {
        matches!(self.failure(), Some(Failure::NotLeader | Failure::NoLeader))
    }

    /// Whether the result is unknown: the leader changed or became unreachable after it may have
    /// proposed the change.
    fn may_be_applied(&self) -> bool {
        matches!(
            self.failure(),
            Some(Failure::LeaderChanged | Failure::ConnectionLost)
        )
    }
}

/// A membership change in the forms for a local proposal and for a request to the leader.
struct RequestedChange<'a> {
    command: &'a Command,
    /// The command, encoded with its caller.
    bytes: Bytes,
    change: MemberChange,
    wire: MembershipChange,
    member: u64,
}

/// Converts an error status of the leader to the form of a local error.
fn decode_leader_error(error: CallError) -> CallError {
    match error {
        CallError::Status(status) => CallError::Status(status::from_member(status)),
        error => error,
    }
}

/// How often a blocked change is retried, and the result of a leadership transfer checked.
const CHANGE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often to check whether this member has applied a change.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum wait until this member has applied a change made by the leader.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time to find out whether a change was applied, after its leader was lost.
const APPLIED_CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How long a leader that is being removed waits for its successor.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// Changes the membership, through the leader, and returns the new membership.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn change_members(
        &self,
        caller: &Caller,
        command: &Command,
    ) -> Result<Arc<Membership>, ChangeError> {
        self.state.tenants.check_readable(command)?;
        let mut bytes = Vec::new();
        command.encode(self.state.default_tenant.id, caller, &mut bytes);
        let Some(change) = member_change(command) else {
            return Err(Refusal::Malformed("not a membership change").into());
        };
        let (wire, member) = match change {
            MemberChange::Voter(id) => (MembershipChange::Voter, id),
            MemberChange::Learner(id) => (MembershipChange::Learner, id),
            MemberChange::Remove(id) => (MembershipChange::Remove, id),
        };
        if member == 0 {
            // No member has ID 0, and a request to the leader cannot contain it.
            return Err(Refusal::MemberNotFound.into());
        }
        let change = RequestedChange {
            command,
            bytes: Bytes::from(bytes),
            change,
            wire,
            member,
        };
        let started_at = Instant::now();
        let mut may_be_applied = false;
        loop {
            let error = match self.try_change(&change).await {
                Ok(members) => return Ok(members),
                Err(error) => error,
            };
            may_be_applied |= error.may_be_applied();
            let remaining = self.request_timeout().saturating_sub(started_at.elapsed());
            // If the change was applied, a retry fails, for example because the member exists. So
            // check for that even after the request timeout.
            let remaining = remaining.max(APPLIED_CHECK_TIMEOUT_MIN);
            let is_applied =
                async { may_be_applied && self.is_change_applied(change.change).await };
            if tokio::time::timeout(remaining, is_applied).await == Ok(true) {
                return Ok(self.state.tenants.members());
            }
            let is_temporary = error.may_be_applied() || error.is_not_leader();
            if !is_temporary || started_at.elapsed() >= self.request_timeout() {
                return Err(error);
            }
            tokio::time::sleep(CHANGE_POLL_INTERVAL).await;
        }
    }

    /// Whether a change has been applied, after a linearizable read.
    async fn is_change_applied(&self, change: MemberChange) -> bool {
        if self.raft.linearizable().await.is_err() {
            return false;
        }
        let members = self.state.tenants.members();
        match change {
            MemberChange::Voter(id) => members.voters().contains(&id),
            MemberChange::Learner(id) => members.get(id).is_some(),
            MemberChange::Remove(id) => members.is_removed(id),
        }
    }

    /// Requests a change from the current leader, without retries.
    async fn try_change(
        &self,
        requested: &RequestedChange<'_>,
    ) -> Result<Arc<Membership>, ChangeError> {
        let RequestedChange {
            command, change, ..
        } = *requested;
        let leader = self.leader().await?;
        if leader == self.identity.member {
            let bytes = requested.bytes.to_vec();
            self.change_members_as_leader(command, change, bytes)
                .await?;
            return Ok(self.state.tenants.members());
        }
        let request = ChangeMembers {
            change: requested.wire,
            member: requested.member,
            command: requested.bytes.clone(),
        };
        let timeout = self.request_timeout();
        // Stop waiting when another member becomes leader, since this one may never respond.
        let leader_changed = self.wait_for_other_leader(leader);
        let net = &self.cluster.net;
        let response = net
            .change_members(leader, request, timeout, leader_changed)
            .await;
        match response.map_err(decode_leader_error) {
            Ok(index) => Ok(self.members_after(command, index).await),
            // This member was removed, so the leader has closed the connection.
            Err(CallError::Refused(_) | CallError::Unreachable(_))
                if change == MemberChange::Remove(self.identity.member)
                    && self.confirm_own_removal().await =>
            {
                Ok(self.members_after(command, 0).await)
            }
            // The leader's process has just ended. The other members will elect a new leader.
            Err(CallError::ConnectionRefused(_)) => {
                Err(ProposeError::Failure(Failure::NoLeader).into())
            }
            Err(CallError::Status(status)) => Err(ChangeError::FromLeader(status)),
            Err(CallError::Deadline) => Err(ProposeError::TimedOut.into()),
            Err(error) => {
                tracing::warn!(%error, "cannot forward a membership change to the leader");
                Err(ProposeError::Failure(Failure::ConnectionLost).into())
            }
        }
    }

    /// The membership after a change that another member made, once this member has applied it.
    /// This does not wait for a linearizable read: the change may leave the cluster without a
    /// quorum until the new member has started.
    async fn members_after(&self, command: &Command, index: u64) -> Arc<Membership> {
        let started_at = Instant::now();
        while self.raft.status.applied() < index && started_at.elapsed() < LOCAL_APPLY_TIMEOUT {
            tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
        }
        let members = self.state.tenants.members();
        // A removed member may never receive the entry that removes it.
        match members.after(command) {
            Ok(after) => Arc::new(after),
            Err(_) => members,
        }
    }

    /// Waits for confirmation that this member was removed.
    async fn confirm_own_removal(&self) -> bool {
        let started_at = Instant::now();
        let me = self.identity.member;
        while started_at.elapsed() < LOCAL_APPLY_TIMEOUT {
            let is_reported = self.cluster.is_removal_reported.load(Ordering::Relaxed);
            if is_reported
                || self.raft.status.removed()
                || self.state.tenants.members().is_removed(me)
            {
                return true;
            }
            tokio::time::sleep(CHANGE_POLL_INTERVAL).await;
        }
        false
    }

    /// Makes a change as the leader.
    ///
    /// # Errors
    /// [`ChangeError`]; `NotLeader` if nothing was proposed because this member is not the leader.
    pub(super) async fn change_members_as_leader(
        &self,
        command: &Command,
        change: MemberChange,
        bytes: Vec<u8>,
    ) -> Result<(), ChangeError> {
        let started_at = Instant::now();
        loop {
            // Check again after each concurrent change: two changes that are safe alone can lose
            // the quorum together.
            self.raft.linearizable().await?;
            // Check again on the leader: the member that forwarded the change may have known fewer
            // members.
            self.state.tenants.check_readable(command)?;
            let members = self.state.tenants.members();
            self.validator(&members).check(command)?;
            if change == MemberChange::Remove(self.identity.member) {
                self.step_down().await?;
                // The next leader proposes the change.
                return Err(ProposeError::Failure(Failure::NotLeader).into());
            }
            let (ticket, pending_result) = self.raft.mailbox.register(Instant::now());
            self.raft
                .group
                .propose_change(change, to_raft_members(&members), bytes.clone(), ticket)
                .map_err(ProposeError::Failure)?;
            match command_result(pending_result.await) {
                Err(ProposeError::Failure(Failure::ChangePending))
                    if started_at.elapsed() < self.request_timeout() =>
                {
                    tokio::time::sleep(CHANGE_POLL_INTERVAL).await;
                }
                other => return Ok(other.map(drop)?),
            }
        }
    }

    fn validator<'a>(&self, members: &'a Membership) -> ChangeValidator<'a> {
        let me = self.identity.member;
        // Raft detects a failed member only after an election timeout; a closed stream shows it at
        // once.
        let connected = self.cluster.net.connected();
        let mut active = self.raft.group.progress();
        active.retain(|peer| peer.active && (peer.id == me || connected.contains(&peer.id)));
        active.retain(|peer| !self.is_unavailable(peer.id));
        ChangeValidator {
            me,
            members,
            active,
            is_strict: self.config.strict_reconfig_check,
        }
    }

    /// The voter that should lead after this member. Prefers one that has a majority without this
    /// member, then a healthy one with disk space, and then the one with the fewest tenants in
    /// quarantine.
    pub(super) fn successor(&self) -> Option<holdfast_consensus::Progress> {
        let (members, net) = (self.state.tenants.members(), &self.cluster.net);
        self.validator(&members).successor(|it| {
            let report = net.health_of(it.id);
            let is_fit = report.is_none_or(|it| !it.is_sick) && !it.is_disk_low;
            (
                it.can_take_over,
                is_fit,
                std::cmp::Reverse(self.quarantine_count(it.id)),
                holdfast_peer::health::rank(report, it.is_disk_low),
            )
        })
    }

    /// Transfers leadership to the successor.
    ///
    /// # Errors
    /// No member took over in time.
    async fn step_down(&self) -> Result<(), ChangeError> {
        let Some(successor) = self.successor() else {
            return Err(Refusal::NotEnoughStarted.into());
        };
        self.raft
            .group
            .transfer_leader(successor.id)
            .map_err(ProposeError::Failure)?;
        let started_at = Instant::now();
        while self.raft.status.leader() == self.identity.member || self.raft.status.leader() == 0 {
            if started_at.elapsed() > STEP_DOWN_TIMEOUT {
                return Err(ProposeError::TimedOut.into());
            }
            tokio::time::sleep(CHANGE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Starts a leadership transfer to a member with free disk space, without waiting for the
    /// result. Returns `false` if this member is not the leader or no such member can take over.
    pub fn offer_leadership(&self) -> bool {
        if self.raft.status.leads()
            && let Some(successor) = self.successor()
            && !successor.is_disk_low
            && self
                .cluster
                .net
                .health_of(successor.id)
                .is_none_or(|it| !it.is_sick)
            && self.raft.group.hand_over(successor.id).is_ok()
        {
            tracing::info!(
                to = format!("{:x}", successor.id),
                "transferring leadership because this member's disk is nearly full"
            );
            return true;
        }
        false
    }

    /// Transfers leadership before shutdown, so that the other members need not wait for an
    /// election timeout.
    pub async fn transfer_before_shutdown(&self, timeout: Duration) {
        if !self.raft.status.leads() {
            return;
        }
        let Some(successor) = self.successor() else {
            return;
        };
        let successor = successor.id;
        if self.raft.group.transfer_leader(successor).is_err() {
            return;
        }
        let started_at = Instant::now();
        while self.raft.status.leads() && started_at.elapsed() < timeout {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        tracing::info!(
            to = format!("{successor:x}"),
            done = !self.raft.status.leads(),
            took_ms = started_at.elapsed().as_millis() as u64,
            "transferred leadership before shutdown"
        );
    }

    /// Transfers leadership to a voter and waits for the result.
    ///
    /// # Errors
    /// A status with the error text of etcd.
    pub async fn move_leader(&self, target: u64) -> Result<(), Status> {
        if self.raft.status.leader() != self.identity.member {
            return Err(Status::failed_precondition("etcdserver: not leader"));
        }
        let members = self.state.tenants.members();
        if !members.voters().contains(&target) {
            return Err(Status::failed_precondition(
                "etcdserver: bad leader transferee",
            ));
        }
        if target == self.identity.member {
            return Ok(());
        }
        self.raft
            .group
            .transfer_leader(target)
            .map_err(|_| Status::failed_precondition("etcdserver: not leader"))?;
        let started_at = Instant::now();
        while self.raft.status.leader() != target {
            if started_at.elapsed() > self.config.election_timeout {
                return Err(Status::unknown(
                    "etcdserver: request timed out, leader transfer took too long",
                ));
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }
}
