//! Promotes learners that were added to a single-member cluster, once they have caught up.
//!
//! A voter that has not started yet counts towards the quorum. Added to a single member, it would
//! block all writes, and forever if its URL is wrong.

use super::ChangeError;
use crate::Node;
use crate::raft::propose::ProposeError;
use holdfast_auth::Caller;
use holdfast_state::{Command, Refusal};
use std::time::Duration;

/// How often learners are checked for having caught up.
const LEARNER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until the node is dropped.
pub async fn promote_ready_learners(node: &Node) {
    let mut changes = node.cluster.member_changes.clone();
    loop {
        let members = changes.borrow_and_update().clone();
        let waiting = || members.iter().filter(|member| member.wants_vote);
        if waiting().next().is_none() {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        }
        // Skip learners that never started, for example because of a wrong URL, to promote the
        // others.
        for next in waiting().filter(|member| member.has_published()) {
            if !node.raft.status.leads() {
                break;
            }
            let command = Command::MemberPromote { id: next.id };
            let member = format!("{:x}", next.id);
            match node.change_members(&Caller::Server, &command).await {
                Ok(_) => tracing::info!(
                    member,
                    "promoted a new member, which has caught up, to a voter"
                ),
                Err(ChangeError::Propose(ProposeError::Refused(Refusal::LearnerNotReady))) => {}
                Err(error) => {
                    tracing::warn!(member, %error, "cannot promote a new member to a voter")
                }
            }
        }
        tokio::time::sleep(LEARNER_POLL_INTERVAL).await;
    }
}
