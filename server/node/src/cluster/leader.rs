//! Tracks how long the cluster has had no leader.

use crate::Node;
use std::time::{Duration, Instant};

/// How often the leader is checked.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of election timeouts without a leader after which streams that require one are cancelled,
/// as in etcd.
const LEADERLESS_ELECTION_TIMEOUTS: u32 = 3;

/// Records when the cluster has no leader. Never returns.
pub async fn watch_leader(node: &Node) {
    let mut interval = tokio::time::interval(LEADER_POLL_INTERVAL);
    let mut leaderless_since: Option<Instant> = None;
    loop {
        interval.tick().await;
        if node.raft.status.leader() != 0 {
            leaderless_since = None;
            // Both updates of `is_leader_lost` wake its subscribers only if the value changes.
            node.cluster
                .is_leader_lost
                .send_if_modified(|is_lost| std::mem::replace(is_lost, false));
            continue;
        }
        let now = Instant::now();
        *node.cluster.last_leaderless_at.lock() = Some(now);
        let lost_at = *leaderless_since.get_or_insert(now);
        let deadline = lost_at + node.config.election_timeout * LEADERLESS_ELECTION_TIMEOUTS;
        if now > deadline {
            node.cluster
                .is_leader_lost
                .send_if_modified(|is_lost| !std::mem::replace(is_lost, true));
        }
    }
}
