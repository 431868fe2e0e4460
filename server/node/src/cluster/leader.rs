//! Tracks how long the cluster has had no leader.

use crate::Node;
use std::time::{Duration, Instant};

/// How often the leader is checked.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of election timeouts without a leader after which streams that require one are cancelled,
/// as in etcd.
const PATIENCE: u32 = 3;

/// Records when the cluster has no leader. Never returns.
pub async fn watch_leader(node: &Node) {
    let mut interval = tokio::time::interval(LEADER_POLL_INTERVAL);
    let mut since: Option<Instant> = None;
    loop {
        interval.tick().await;
        if node.raft.status.leader() != 0 {
            since = None;
            node.cluster
                .without_leader
                .send_if_modified(|without| std::mem::replace(without, false));
            continue;
        }
        let now = Instant::now();
        *node.cluster.leaderless.lock() = Some(now);
        let begun = *since.get_or_insert(now);
        let deadline = begun + node.config.election_timeout * PATIENCE;
        if now > deadline {
            node.cluster
                .without_leader
                .send_if_modified(|without| !std::mem::replace(without, true));
        }
    }
}
