//! Cluster membership and communication with the other members.

mod audit_changes;
mod audit_search;
mod auto_promote;
mod changes;
mod contacts;
mod corruption;
pub mod discovered_peers;
mod extended_tokens;
pub mod fleet_client;
mod good_copies;
mod handler;
mod health;
mod leader;
mod links;
mod publish;
mod quarantines;
mod readiness;
mod refusals;
mod removals;
mod repair;
mod revocations;
mod shared_settings;
pub mod state;
mod upgrade;
pub mod usage;
mod verification;
mod verification_schedule;

pub use audit_search::AuditSearch;
pub use auto_promote::promote_ready_learners;
pub use changes::ChangeError;
pub use contacts::discover_peers;
pub use corruption::CorruptionError;
pub use extended_tokens::follow_extended_tokens;
pub use handler::PeerRequestHandler;
pub use health::watch_health;
pub use leader::watch_leader;
pub use links::RaftTransport;
pub use publish::{PublishError, publish};
pub use readiness::{awaits_promotion, not_ready_reason};
pub use removals::remove_forced_members;
pub use repair::repair_tenants;
pub use state::ExpiryWarning;
pub use upgrade::FinalizeError;
pub use verification::watch_for_corruption;

use crate::Node;
use crate::lifecycle::FatalError;
use crate::raft::propose::ProposeError;
use holdfast_consensus::Failure;
use holdfast_peer::{PeerAddress, PeerVersion};
use holdfast_proto::ServerExit;
use holdfast_state::Membership;
use holdfast_storage::level::{LevelError, newest_level};
use state::TimeoutCause;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

impl Node {
    /// Whether this member is a learner, or does not know yet that it is a voter.
    pub fn is_learner(&self) -> bool {
        self.cluster.is_learner.load(Ordering::Relaxed)
    }

    /// Whether the cluster has profile `strict`. This member may need a restart to use it.
    fn is_cluster_strict(&self) -> bool {
        self.identity.profile == holdfast_config::Profile::Strict
            || self.state.default_tenant.leases.are_owned()
    }

    /// Timeout of a request.
    pub fn request_timeout(&self) -> Duration {
        crate::request_timeout(&self.config)
    }

    /// The likely cause of request timeouts at present.
    pub fn timeout_cause(&self) -> TimeoutCause {
        let leader = self.raft.status.leader();
        let recent_period = self.request_timeout() + self.config.election_timeout;
        let was_lost = (*self.cluster.last_leaderless_at.lock())
            .is_some_and(|at| at.elapsed() < recent_period);
        if leader == 0 || was_lost {
            TimeoutCause::LeaderLost
        } else if leader != self.identity.member && !self.cluster.net.connected().contains(&leader)
        {
            TimeoutCause::ConnectionLost
        } else {
            TimeoutCause::None
        }
    }

    /// Returns the leader's ID, and waits for an election if there is none.
    ///
    /// # Errors
    /// There is no leader within the request timeout.
    pub async fn leader(&self) -> Result<u64, ProposeError> {
        let found = self.leader_within(self.request_timeout()).await;
        found.ok_or(ProposeError::Failure(Failure::NoLeader))
    }

    /// Whether there is a leader for a client that requires one. Clients end their watch if there
    /// is none. This server detects the loss of a leader sooner than etcd. So it first waits for a
    /// new leader, as long as etcd takes to detect the loss.
    pub async fn has_leader_soon(&self) -> bool {
        let timeout = match *self.cluster.is_leader_lost.borrow() {
            true => Duration::ZERO,
            false => self.config.election_timeout,
        };
        self.leader_within(timeout).await.is_some()
    }

    /// Waits until a member other than `leader` leads. Callers stop waiting for a response of
    /// `leader` then, since it may hang.
    pub async fn wait_for_other_leader(&self, leader: u64) {
        while matches!(self.raft.status.leader(), now if now == 0 || now == leader) {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    async fn leader_within(&self, timeout: Duration) -> Option<u64> {
        let started_at = Instant::now();
        loop {
            match self.raft.status.leader() {
                0 if started_at.elapsed() >= timeout => return None,
                0 => tokio::time::sleep(LEADER_POLL_INTERVAL).await,
                leader => return Some(leader),
            }
        }
    }

    /// Connects to new members and disconnects removed ones. Runs until the node is dropped.
    pub async fn follow_members(&self) {
        let mut changes = self.cluster.member_changes.clone();
        loop {
            let members = changes.borrow_and_update().clone();
            self.update_peers(&members);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// The members that this one connects to and accepts. While a lost store awaits its snapshot,
    /// these are the members from before the loss.
    fn peer_members(&self) -> Arc<Membership> {
        let (members, before_loss) = (
            self.state.tenants.members(),
            self.cluster.members_before_loss.get(),
        );
        before_loss
            .filter(|_| members.is_empty())
            .cloned()
            .unwrap_or(members)
    }

    /// Applies a membership to the peer connections at once.
    pub fn update_peers(&self, members: &Membership) {
        let before_loss = self.cluster.members_before_loss.get();
        let members = before_loss
            .filter(|_| members.is_empty())
            .map_or(members, Arc::as_ref);
        let me = self.identity.member;
        let learner = members.get(me).is_none_or(|member| member.is_learner);
        self.cluster.is_learner.store(learner, Ordering::Relaxed);
        let mut others: Vec<PeerAddress> = members
            .iter()
            .filter(|member| member.id != me)
            .map(|member| PeerAddress {
                id: member.id,
                urls: member.peer_urls.clone(),
            })
            .collect();
        if members.is_empty() {
            others.clone_from(&self.cluster.contacts);
        }
        self.cluster.discovered_peers.add_to(&mut others);
        self.cluster.net.set_members(&others);
        // The cluster's format level can rise while this member is being downgraded to a release
        // that cannot read it.
        if let Err(error) = LevelError::check_cluster(members.level()) {
            let error = FatalError::new(ServerExit::Settings, error.to_string());
            let _ = self.cluster.rejection_tx.send(error);
        }
        if members.is_removed(me) {
            let _ = self.cluster.rejection_tx.send(FatalError::new(
                ServerExit::Settings,
                "this member was removed from the cluster",
            ));
        }
    }
}

/// How often a request checks for a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The version that this member reports to its peers. Unlike the version that it publishes in the
/// log, this never raises the cluster's format level.
pub fn peer_version() -> PeerVersion {
    PeerVersion {
        level: newest_level(),
        text: crate::version::COMPATIBLE.to_owned(),
    }
}
