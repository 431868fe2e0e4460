//! Clears the alarm NOSPACE of tenants that have space again.

use holdfast_node::Node;
use holdfast_state::{AlarmKind, Command, Tenant};
use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the tenants are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// `quota / FREE_QUOTA_DIVISOR` must be free, so that the next puts do not raise the alarm again.
const FREE_QUOTA_DIVISOR: u64 = 10;
/// How long that space must be free. One large request can raise the alarm although there is space,
/// and other members may remove compacted rows later than the leader.
const FREE_DURATION: Duration = Duration::from_secs(4);

/// Clears alarms while this member is the leader. Runs as one task and never returns.
pub(crate) async fn clear_when_free(node: Arc<Node>) {
    let mut interval = tokio::time::interval(CHECK_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut free_since: HashMap<TenantId, Instant> = HashMap::new();
    loop {
        interval.tick().await;
        let before = std::mem::take(&mut free_since);
        let term = node.raft.status.term();
        if !node.raft.status.leads() {
            continue;
        }
        for tenant in node.state.tenants.all() {
            if !tenant.alarms.has(AlarmKind::NoSpace)
                || tenant.lag.has_backlog()
                || tenant.quarantine.is_active()
                || !tenant.has_space(tenant.quota_bytes().unwrap_or(0) / FREE_QUOTA_DIVISOR)
            {
                continue;
            }
            let since = before.get(&tenant.id).copied().unwrap_or_else(Instant::now);
            if since.elapsed() < FREE_DURATION {
                free_since.insert(tenant.id, since);
            } else if let Err(error) = clear(&node, term, &tenant).await {
                tracing::warn!(tenant = &*tenant.name(), %error, "cannot clear the NOSPACE alarm");
            }
        }
    }
}

async fn clear(
    node: &Node,
    term: u64,
    tenant: &Tenant,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    for alarm in node.state.tenants.quota_alarms(tenant)? {
        node.raft
            .propose_in_term(term, tenant.id, &Command::ClearAlarm(alarm))
            .await?;
        tracing::info!(
            tenant = &*tenant.name(),
            size = tenant.size_bytes(),
            quota = tenant.quota_bytes(),
            "there is space again, cleared the NOSPACE alarm"
        );
    }
    Ok(())
}
