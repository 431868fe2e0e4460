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
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The term in which a cluster is created. No member can be removed before the first election.
const FOUNDING_TERM: u64 = 1;

impl Node {
    /// Whether another member reports that `member` was removed.
    pub(super) async fn was_removed_meanwhile(&self, member: u64) -> bool {
        if self.cluster.given_up_by.get().is_some() {
            return true;
        }
        let (leader, term) = (self.raft.status.leader(), self.raft.status.term());
        if leader == member || term <= FOUNDING_TERM {
            return false;
        }
        // A member that has applied the leader's committed entries knows all removals.
        let in_step = &self.cluster.in_step;
        if leader != 0 && in_step.load(Ordering::Relaxed) == term {
            return false;
        }
        if leader != 0 {
            let readable = tokio::time::timeout(ANSWER_MAX, self.raft.linearizable()).await;
            if matches!(readable, Ok(Ok(()))) && self.raft.status.term() == term {
                in_step.store(term, Ordering::Relaxed);
                return self.state.tenants.members().is_removed(member);
            }
        }
        let (me, members) = (self.identity.member, self.peer_members());
        let others = members
            .iter()
            .filter(|other| other.id != me && other.id != member);
        let mut answers: FuturesUnordered<_> = others
            .flat_map(|other| &other.peer_urls)
            .map(|url| self.cluster.net.describe_at(url.clone(), member))
            .collect();
        let says_so = async {
            while let Some(answer) = answers.next().await {
                let Ok((answer, key)) = answer else { continue };
                match judge(&members, me, &answer, key) {
                    Verdict::Stays => {}
                    Verdict::Removed => return true,
                    Verdict::AllGivenUp => {
                        self.give_up(&answer.name);
                        return true;
                    }
                }
            }
            false
        };
        let says_so = tokio::time::timeout(ANSWER_MAX, says_so).await;
        says_so.unwrap_or(false)
    }

    /// Whether `member` reports, and proves with its key, that it has removed all others.
    async fn went_on_alone(&self, member: u64) -> bool {
        let (me, members) = (self.identity.member, self.state.tenants.members());
        for url in members
            .get(member)
            .iter()
            .flat_map(|known| &known.peer_urls)
        {
            let asked = self.cluster.net.describe_at(url.clone(), me);
            let answer = tokio::time::timeout(ANSWER_MAX, asked).await;
            if let Ok(Ok((answer, key))) = answer {
                return answer.member == member
                    && judge(&members, me, &answer, key) == Verdict::AllGivenUp;
            }
        }
        false
    }

    /// Records that a member was started with `--force-new-cluster` and has removed this one. The
    /// remaining members might have a quorum and serve clients beside it. So this member rejects
    /// all others until it is restarted, even while that member is offline.
    fn give_up(&self, by: &str) {
        if self.cluster.given_up_by.set(by.to_owned()).is_ok() {
            tracing::error!(
                member = by,
                "another member was started with --force-new-cluster, which removed this member: delete this member's data directory and add it there as a \
                 new member; or, if that was a mistake, stop the other member and restart all remaining ones"
            );
        }
    }
}

/// How often members that reject this one are asked for the reason.
const ASK_WHY: Duration = Duration::from_secs(1);

/// Removes a member that was started with `--force-new-cluster` while the others still have a
/// quorum. Otherwise, after a restart without a leader, members would believe it and could not tell
/// which side is the mistake. Runs until the node is dropped.
pub async fn remove_forced_members(node: &Node) {
    loop {
        tokio::time::sleep(ASK_WHY).await;
        let refusing: Vec<u64> = node.cluster.refusals.lock().iter().copied().collect();
        for id in refusing {
            // Only a leader can know that it has a quorum.
            if !node.raft.status.leads() || !node.went_on_alone(id).await {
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
enum Verdict {
    Stays,
    Removed,
    /// Removed together with this member: the reporting member was started with
    /// `--force-new-cluster`.
    AllGivenUp,
}

/// Only members that prove their key are believed.
fn judge(members: &Membership, me: u64, answer: &Description, proven: MemberPublicKey) -> Verdict {
    let known = members.get(answer.member);
    let is_proven = known.is_some_and(|known| known.key.is_none_or(|key| key == proven));
    let has_me = answer.members.iter().any(|member| member.id == me);
    match (answer.was_removed && is_proven, has_me) {
        (false, _) => Verdict::Stays,
        (true, true) => Verdict::Removed,
        (true, false) => Verdict::AllGivenUp,
    }
}
