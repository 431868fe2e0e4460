//! Detects members that were removed while this member was offline.
//!
//! The local membership still contains them until this member has a leader and its log. An attacker
//! with the key of such a member could connect first, and make this member discard committed
//! entries. So until this member has applied everything that the leader committed, it asks the
//! others before it accepts a member's messages.

use crate::Node;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_auth::Caller;
use holdfast_certs::MemberPublicKey;
use holdfast_peer::Description;
use holdfast_state::{Command, Membership};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Timeout for the responses. Members that are offline delay the acceptance of a peer by this time.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The term in which a cluster is created. No member can be removed before the first election.
const FOUNDING_TERM: u64 = 1;

impl Node {
    /// Whether another member reports that `member` was removed.
    pub(super) async fn was_removed_meanwhile(&self, member: u64) -> bool {
        // After a forced removal, this member rejects all peers: see `record_force_removal`.
        if self.cluster.force_removed_by.get().is_some() {
            return true;
        }
        let (leader, term) = (self.raft.status.leader(), self.raft.status.term());
        if leader == member || term <= FOUNDING_TERM {
            return false;
        }
        // A member that has applied the leader's committed entries knows all removals.
        let caught_up_term = &self.cluster.caught_up_term;
        if leader != 0 && caught_up_term.load(Ordering::Relaxed) == term {
            return false;
        }
        if leader != 0 {
            let readable = tokio::time::timeout(DESCRIBE_TIMEOUT, self.raft.linearizable()).await;
            if matches!(readable, Ok(Ok(()))) && self.raft.status.term() == term {
                caught_up_term.store(term, Ordering::Relaxed);
                return self.state.tenants.members().is_removed(member);
            }
        }
        // This member cannot catch up, so ask all others. One proven report is enough.
        let (me, members) = (self.identity.member, self.peer_members());
        let others = members
            .iter()
            .filter(|other| other.id != me && other.id != member);
        let mut responses: FuturesUnordered<_> = others
            .flat_map(|other| &other.peer_urls)
            .map(|url| self.cluster.net.describe_at(url.clone(), member))
            .collect();
        let is_reported_removed = async {
            while let Some(response) = responses.next().await {
                let Ok((response, key)) = response else {
                    continue;
                };
                match evaluate_report(&members, me, &response, key) {
                    RemovalReport::NotRemoved => {}
                    RemovalReport::Removed => return true,
                    RemovalReport::ForcedNewCluster => {
                        self.record_force_removal(&response.name);
                        return true;
                    }
                }
            }
            false
        };
        let is_reported_removed = tokio::time::timeout(DESCRIBE_TIMEOUT, is_reported_removed).await;
        is_reported_removed.unwrap_or(false)
    }

    /// Whether `member` reports, and proves with its key, that it has removed all others.
    async fn has_forced_new_cluster(&self, member: u64) -> bool {
        let (me, members) = (self.identity.member, self.state.tenants.members());
        for url in members
            .get(member)
            .iter()
            .flat_map(|known| &known.peer_urls)
        {
            let request = self.cluster.net.describe_at(url.clone(), me);
            let response = tokio::time::timeout(DESCRIBE_TIMEOUT, request).await;
            if let Ok(Ok((response, key))) = response {
                return response.member == member
                    && evaluate_report(&members, me, &response, key)
                        == RemovalReport::ForcedNewCluster;
            }
        }
        false
    }

    /// Records that a member was started with `--force-new-cluster` and has removed this one. The
    /// remaining members might have a quorum and serve clients beside it. So this member rejects
    /// all others until it is restarted, even while that member is offline.
    fn record_force_removal(&self, remover: &str) {
        if self
            .cluster
            .force_removed_by
            .set(remover.to_owned())
            .is_ok()
        {
            tracing::error!(
                member = remover,
                "another member was started with --force-new-cluster, which removed this member: delete this member's data directory and add it there as a \
                 new member; or, if that was a mistake, stop the other member and restart all remaining ones"
            );
        }
    }
}

/// How often members that reject this one are asked for the reason.
const REJECTION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Removes a member that was started with `--force-new-cluster` while the others still have a
/// quorum. Otherwise, after a restart without a leader, members would believe it and could not tell
/// which side is the mistake. Runs until the node is dropped.
pub async fn remove_forced_members(node: &Node) {
    loop {
        tokio::time::sleep(REJECTION_POLL_INTERVAL).await;
        let refusing: Vec<u64> = node.cluster.rejected_by.lock().iter().copied().collect();
        for id in refusing {
            // Only a leader can know that it has a quorum.
            if !node.raft.status.leads() || !node.has_forced_new_cluster(id).await {
                continue;
            }
            let member = format!("{id:x}");
            let command = Command::MemberRemove { id };
            match node.change_members(&Caller::Server, &command).await {
                Ok(_) => tracing::warn!(
                    member,
                    "removed a member that was started with --force-new-cluster while the other members still had a quorum: delete its data directory and \
                     add it again as a new member"
                ),
                Err(error) => {
                    tracing::warn!(member, %error, "cannot remove a member that was started with --force-new-cluster")
                }
            }
        }
    }
}

/// What another member reports about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalReport {
    NotRemoved,
    Removed,
    /// Removed together with this member: the reporting member was started with
    /// `--force-new-cluster`.
    ForcedNewCluster,
}

/// Interprets a member's response. A report of a removal counts only if the member has proven its
/// key.
fn evaluate_report(
    members: &Membership,
    me: u64,
    response: &Description,
    proven_key: MemberPublicKey,
) -> RemovalReport {
    let known = members.get(response.member);
    let is_proven = known.is_some_and(|known| known.key.is_none_or(|key| key == proven_key));
    let lists_this_member = response.members.iter().any(|member| member.id == me);
    match (response.was_removed && is_proven, lists_this_member) {
        (false, _) => RemovalReport::NotRemoved,
        (true, true) => RemovalReport::Removed,
        (true, false) => RemovalReport::ForcedNewCluster,
    }
}
