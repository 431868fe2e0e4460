//! Background tasks of the node: lease expiry, lease checkpoints, auto-compaction and the removal of
//! deleted tenants.

use crate::auto_compaction::AutoCompaction;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_authn::unix_now;
use holdfast_consensus::Failure;
use holdfast_node::Node;
use holdfast_node::propose::ProposeError;
use holdfast_node::worker::Worker;
use holdfast_replica::{Expiry, lease_checkpoint};
use holdfast_storage::TenantId;
use holdfast_tenant::{Command, Refusal, Tenant, TenantChange};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to collect expired leases into a batch when a request waits for their expiry.
const GATHER: Duration = Duration::from_millis(10);

/// Revokes expired leases and checkpoints remaining TTLs. Runs as one task and never returns.
pub(crate) async fn leases(worker: Arc<Worker>) {
    let mut interval = tokio::time::interval(holdfast_node::lease_expiry::LEASE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let node = &worker.node;
        tokio::select! {
            _ = interval.tick() => {}
            () = node.lease_expiry.wanted.notified() => tokio::time::sleep(GATHER).await,
        }
        for tenant in node.tenants.all() {
            let Some(expired) = Expiry::look(&node.status, &tenant, node.clock.now()) else {
                break;
            };
            let term = expired.term();
            revoke(node, &tenant, expired).await;
            node.lease_expiry.made.notify_waiters();
            if let Some(command) = lease_checkpoint(&tenant, node.clock.now())
                && let Err(error) = node.propose_in_term(term, tenant.id, &command).await
            {
                tracing::warn!(%error, "cannot checkpoint the remaining time of leases");
            }
        }
    }
}

async fn revoke(node: &Node, tenant: &Tenant, mut expired: Expiry) {
    let term = expired.term();
    let mut failed: Option<(i64, ProposeError)> = None;
    let mut failures = 0u32;
    while let Some(together) = expired.next_together(tenant, node.clock.now()) {
        let mut revocations: FuturesUnordered<_> = together
            .into_iter()
            .map(|id| async move {
                let command = Command::LeaseRevoke { id };
                (id, node.propose_in_term(term, tenant.id, &command).await)
            })
            .collect();
        while let Some((id, result)) = revocations.next().await {
            match result {
                Ok(_) => node.metrics.lease_expired(),
                // Revoked by a client in the meantime.
                Err(ProposeError::Refused(Refusal::LeaseNotFound)) => {}
                // The next leader revokes it.
                Err(ProposeError::Failure(Failure::NotLeader | Failure::LeaderChanged)) => {}
                Err(error) => {
                    failures += 1;
                    failed = Some((id, error));
                }
            }
        }
    }
    // Log one line for all failures, which probably share a cause.
    if let Some((id, error)) = failed {
        tracing::warn!(lease = id, failures, %error, "cannot revoke expired leases");
    }
}

/// Compacts by age or number of revisions. Runs as one task; returns only if auto-compaction is
/// off.
pub(crate) async fn auto_compaction(worker: Arc<Worker>) {
    let node = worker.node.clone();
    let new = || AutoCompaction::new(node.config.auto_compaction);
    let Some(every) = new().interval() else {
        return;
    };
    let mut interval = tokio::time::interval(every);
    let mut by_tenant: HashMap<TenantId, AutoCompaction> = HashMap::new();
    loop {
        interval.tick().await;
        let tenants = node.tenants.all();
        by_tenant.retain(|id, _| node.tenants.get(*id).is_some());
        for tenant in tenants {
            let auto = by_tenant.entry(tenant.id).or_insert_with(new);
            // Followers record revisions, too, so that a new leader knows their age.
            let Some(revision) = auto.due(Instant::now(), tenant.revision()) else {
                continue;
            };
            if node.status.leads() {
                compact(&worker, &tenant, revision).await;
            }
        }
    }
}

async fn compact(worker: &Worker, tenant: &Tenant, revision: i64) {
    let name = tenant.name();
    let command = Command::Compact { revision };
    match worker.propose_internal(tenant, &command).await {
        Ok(_) => {
            tracing::info!(tenant = %name, revision, "compacted automatically");
            worker.node.compaction.requested();
        }
        Err(ProposeError::Refused(Refusal::Compacted)) => {}
        Err(error) => {
            tracing::warn!(tenant = %name, revision, %error, "cannot compact automatically");
        }
    }
}

/// How often deleted tenants are checked for the end of their grace period.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Removes deleted tenants after their grace period. Runs as one task and never returns.
pub(crate) async fn purge_tenants(worker: Arc<Worker>) {
    let node = &worker.node;
    let mut interval = tokio::time::interval(PURGE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        if !node.status.leads() {
            continue;
        }
        let now = unix_now();
        let over = node.tenants.registry().purged_by(now);
        for id in over {
            let command = Command::Tenant(TenantChange::Purge { id, now });
            match worker
                .propose_internal(&node.default_tenant, &command)
                .await
            {
                Ok(_) => tracing::info!(tenant = %id, "removed a deleted tenant"),
                // Restored meanwhile, or removed by another leader.
                Err(ProposeError::Refused(Refusal::Tenant(_))) => {}
                Err(error) => {
                    tracing::warn!(tenant = %id, %error, "cannot remove a deleted tenant");
                    break;
                }
            }
        }
    }
}

/// Keeps the accounts up to date. Runs as one task and never returns.
pub(crate) async fn review_accounts(node: Arc<Node>) {
    loop {
        tokio::time::sleep(holdfast_node::accounts::REVIEW_INTERVAL).await;
        node.accounts.review(&node.tenants);
    }
}
