//! Membership changes.

use super::{Bootstrap, Cluster, State};
use crate::{PATIENCE, Raw, free_port, raw::unary, soon};
use holdfast_proto::etcdserverpb as pb;
use std::{
    fs,
    time::{Duration, Instant},
};
use tonic::Status;

impl Raw {
    unary!(
        /// Cluster.MemberAdd.
        member_add_call,
        cluster.member_add,
        pb::MemberAddRequest,
        pb::MemberAddResponse
    );
    unary!(
        /// Cluster.MemberRemove.
        member_remove_call,
        cluster.member_remove,
        pb::MemberRemoveRequest,
        pb::MemberRemoveResponse
    );
    unary!(
        /// Cluster.MemberUpdate.
        member_update_call,
        cluster.member_update,
        pb::MemberUpdateRequest,
        pb::MemberUpdateResponse
    );
    unary!(
        /// Cluster.MemberPromote.
        member_promote_call,
        cluster.member_promote,
        pb::MemberPromoteRequest,
        pb::MemberPromoteResponse
    );
    unary!(
        /// Cluster.MemberList.
        member_list_call,
        cluster.member_list,
        pb::MemberListRequest,
        pb::MemberListResponse
    );
    unary!(
        /// Maintenance.MoveLeader.
        move_leader_call,
        maintenance.move_leader,
        pb::MoveLeaderRequest,
        pb::MoveLeaderResponse
    );

    /// Adds a member at these URLs.
    pub async fn member_add(
        &self,
        urls: &[&str],
        is_learner: bool,
    ) -> Result<pb::MemberAddResponse, Status> {
        self.member_add_call(pb::MemberAddRequest {
            peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
            is_learner,
        })
        .await
    }

    /// Removes a member.
    pub async fn member_remove(&self, id: u64) -> Result<pb::MemberRemoveResponse, Status> {
        self.member_remove_call(pb::MemberRemoveRequest { id })
            .await
    }

    /// Changes the peer URLs of a member.
    pub async fn member_update(
        &self,
        id: u64,
        urls: &[&str],
    ) -> Result<pb::MemberUpdateResponse, Status> {
        self.member_update_call(pb::MemberUpdateRequest {
            id,
            peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
        })
        .await
    }

    /// Promotes a learner to a voter.
    pub async fn member_promote(&self, id: u64) -> Result<pb::MemberPromoteResponse, Status> {
        self.member_promote_call(pb::MemberPromoteRequest { id })
            .await
    }

    /// All members, as a linearizable read.
    pub async fn member_list(&self) -> Result<Vec<pb::Member>, Status> {
        let request = pb::MemberListRequest { linearizable: true };
        Ok(self.member_list_call(request).await?.members)
    }

    /// Transfers leadership to another member.
    pub async fn move_leader(&self, target_id: u64) -> Result<pb::MoveLeaderResponse, Status> {
        self.move_leader_call(pb::MoveLeaderRequest { target_id })
            .await
    }
}

/// Whether a membership change failed with a temporary error, as happens for some seconds after
/// members were started or lost. Such changes are retried.
fn is_transient(status: &Status) -> bool {
    let texts = [
        "unhealthy cluster",
        "not enough started members",
        "request timed out",
        "no leader",
        "leader changed",
    ];
    texts.iter().any(|text| status.message().contains(text))
}

/// Retries a membership change until the cluster accepts it.
pub(super) async fn retry_until_accepted<T>(
    what: &str,
    change: impl AsyncFn() -> Result<T, Status>,
) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match change().await {
            Ok(response) => return response,
            Err(status) if is_transient(&status) && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(status) => panic!("{what}: {status}"),
        }
    }
}

impl Cluster {
    /// Adds a member to the cluster without starting it. Returns its index and id.
    pub async fn add_unstarted(&mut self, is_learner: bool) -> (usize, u64) {
        let by = self.admin(self.leader().await);
        let index = self.add_member_slot();
        let url = self.members[index].peer_url();
        let added = retry_until_accepted("a member is added", async || {
            by.member_add(&[&url], is_learner).await
        });
        let id = added.await.member.expect("a member").id;
        self.bootstraps.push(self.join_settings());
        (index, id)
    }

    /// Adds a member and starts it. Returns its index and id.
    pub async fn add(&mut self, is_learner: bool) -> (usize, u64) {
        let (index, id) = self.add_unstarted(is_learner).await;
        // Learners also log that they are ready.
        self.restart(index);
        (index, id)
    }

    /// The cluster settings for a new member: all current members.
    fn join_settings(&self) -> Bootstrap {
        Bootstrap {
            cluster: self.urls(&self.all()),
            state: "existing",
        }
    }

    /// Promotes a learner once it has caught up.
    pub async fn promote(&self, id: u64) {
        let by = self.admin(self.leader().await);
        let deadline = Instant::now() + PATIENCE;
        while let Err(status) = by.member_promote(id).await {
            let waits = status.message().contains("in sync with leader") || is_transient(&status);
            assert!(waits && Instant::now() < deadline, "promotion: {status}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Removes a member and stops its process.
    pub async fn remove(&mut self, index: usize, id: u64) {
        let others: Vec<_> = self
            .running()
            .into_iter()
            .filter(|other| *other != index)
            .collect();
        let by = self.admin(others[0]);
        retry_until_accepted("a member is removed", async || by.member_remove(id).await).await;
        if self.members[index].process.is_started() {
            self.kill(index);
        }
        self.members[index].state = State::Removed;
    }

    /// Removes a member, deletes its data and adds it again with a new id. This is the documented
    /// procedure after the loss of a disk.
    pub async fn replace(&mut self, index: usize) -> u64 {
        let id = self.id(index).await;
        self.kill(index);
        let by = self.admin(self.leader().await);
        retry_until_accepted("a member is removed", async || by.member_remove(id).await).await;
        self.wipe(index);
        let url = self.members[index].peer_url();
        let added = retry_until_accepted("a member is added", async || {
            by.member_add(&[&url], false).await
        });
        let id = added.await.member.expect("a member").id;
        self.bootstraps[index] = self.join_settings();
        self.restart(index);
        id
    }

    /// Changes the peer port of a member from its next start on. The caller must update the peer
    /// URL in the cluster.
    pub fn move_peer(&mut self, index: usize) {
        let port = free_port();
        self.members[index].peer_port = port;
        self.members[index].advertised_port = port;
    }

    /// Passes the current members to this member at its next start, instead of the initial ones.
    pub fn use_current_members(&mut self, index: usize) {
        self.bootstraps[index] = self.join_settings();
    }

    /// Deletes the data of a stopped member.
    pub fn wipe(&self, index: usize) {
        fs::remove_dir_all(&self.members[index].data).expect("the data can be removed");
    }

    /// Transfers leadership to a member and waits until all members know it.
    pub async fn lead(&self, index: usize) {
        let id = self.id(index).await;
        soon("the leader moves", async {
            while self.leader().await != index {
                let leader = self.admin(self.leader().await);
                // The leader may have changed in the meantime; the loop then retries.
                let _ = leader.move_leader(id).await;
            }
        })
        .await;
    }
}
