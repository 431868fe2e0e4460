//! Background tasks of the node: lease expiry, lease checkpoints, rollbacks and the removal of
//! deleted tenants.

use holdfast_consensus::Failure;
use holdfast_node::Node;
use holdfast_node::raft::propose::ProposeError;
use holdfast_node::raft::worker::Worker;
use holdfast_replica::LeaseExpiry;
use holdfast_state::{
    Command, ImportStep, Refusal, RollbackPhase, RollbackStep, Tenant, TenantChange,
};
use holdfast_storage::TenantId;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to collect expired leases into a batch when a request waits for their expiry.
const EXPIRY_BATCH_DELAY: Duration = Duration::from_millis(10);

/// The pause between two entries, in which this worker serves its connections.
const ENTRY_PAUSE: Duration = Duration::from_millis(1);

/// Revokes expired leases and checkpoints remaining TTLs, one small entry at a time. Runs as one
/// task and never returns.
pub(crate) async fn expire_leases(worker: Arc<Worker>) {
    let node = &worker.node;
    let mut interval =
        tokio::time::interval(holdfast_node::state::lease_expiry::LEASE_EXPIRY_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut expiry = LeaseExpiry::default();
    loop {
        // Scan for due leases at each tick and on request. In between, work off the last scan.
        let must_scan = tokio::select! {
            biased;
            _ = interval.tick() => true,
            () = std::future::ready(()), if !expiry.is_done() => false,
            () = node.state.lease_expiry.round_requested.notified() => {
                tokio::time::sleep(EXPIRY_BATCH_DELAY).await;
                true
            }
        };
        if must_scan {
            expiry.find_due(
                &node.raft.status,
                &node.state.tenants,
                node.state.clock.now(),
            );
        }
        let round = node.state.lease_expiry.round.write().await;
        let commands = expiry.next_entry(&node.state.tenants, node.state.clock.now());
        let proposed = propose_for_leases(node, expiry.term(), &commands).await;
        drop(round);
        match proposed {
            Ok(()) => node.state.lease_expiry.round_finished.notify_waiters(),
            Err(error) => {
                // After a leader change, the next leader does the work.
                if !matches!(
                    error,
                    ProposeError::Failure(Failure::NotLeader | Failure::LeaderChanged)
                ) {
                    tracing::warn!(%error, "cannot revoke expired leases or checkpoint leases");
                }
                expiry = LeaseExpiry::default();
            }
        }
        tokio::time::sleep(ENTRY_PAUSE).await;
    }
}

async fn propose_for_leases(
    node: &Node,
    term: u64,
    commands: &[(TenantId, Command)],
) -> Result<(), ProposeError> {
    if commands.is_empty() {
        return Ok(());
    }
    let results = node.raft.propose_all_in_term(term, commands).await?;
    for (result, (_, command)) in results.into_iter().zip(commands) {
        match result {
            Ok(_) | Err(ProposeError::Queued) if matches!(command, Command::LeaseRevoke { .. }) => {
                node.state.metrics.count_lease_expiry()
            }
            // Meanwhile a client has revoked the lease, or its tenant was removed or got an alarm.
            Ok(_) | Err(ProposeError::Refused(_) | ProposeError::Queued) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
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
        let term = node.raft.status.term();
        if !node.raft.status.leads() {
            continue;
        }
        let now = node.cluster.net.clocks().median_unix_seconds();
        let expired = node.state.tenants.registry().due_for_purge(now);
        for id in expired {
            let command = Command::Tenant(TenantChange::Purge { id, now });
            match node
                .raft
                .propose_in_term(term, TenantId::DEFAULT, &command)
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

/// How often the tenants are scanned for rollbacks. The commit of a rollback causes a scan sooner.
const ROLLBACK_INTERVAL: Duration = Duration::from_secs(1);
/// The uploaded parts of a rollback are discarded if no further part arrives for this long: twice
/// the time for which a client retries.
const STAGING_TIMEOUT: Duration = Duration::from_secs(600);

/// Does not wait for a queued step. Only a leader may propose one, so it must not be forwarded.
async fn propose_rollback_step(
    node: &Node,
    term: u64,
    tenant: &Tenant,
    step: RollbackStep,
) -> Result<(), ProposeError> {
    if tenant.lag.is_full() {
        return Err(ProposeError::Failure(Failure::Overloaded));
    } else if node.store.is_exhausted() {
        return Err(ProposeError::StoreFull);
    }
    let commands = [(tenant.id, Command::Import(ImportStep::Rollback(step)))];
    match node.raft.propose_all_in_term(term, &commands).await?.pop() {
        None | Some(Ok(_) | Err(ProposeError::Queued)) => Ok(()),
        Some(Err(error)) => Err(error),
    }
}

/// Completes committed rollbacks, and discards abandoned ones. Tenants take turns, and one command
/// is in flight. Runs as one task and never returns.
pub(crate) async fn drive_rollbacks(worker: Arc<Worker>) {
    let node = &worker.node;
    // For each rollback that is being uploaded, `staging` has its state and when that last changed.
    let (mut changes, mut staging) = (node.state.tenant_changes.clone(), HashMap::new());
    loop {
        let (before, mut is_running) = (std::mem::take(&mut staging), false);
        let term = node.raft.status.term();
        let tenants = node.raft.status.leads().then(|| node.state.tenants.all());
        for tenant in tenants.unwrap_or_default() {
            let state = tenant.serving.transfers().rollback;
            let step = match state.phase {
                RollbackPhase::None | RollbackPhase::Done => continue,
                _ if tenant.quarantine.is_active() => continue,
                // The rollback's previous step may still be in the tenant's backlog.
                _ if state.is_running() && tenant.lag.has_backlog() => {
                    is_running = true;
                    continue;
                }
                // Pruning is slower than a rollback, and the old and new keys may not both fit.
                RollbackPhase::Writing
                    if !tenant.index.is_pruned() && node.memory_use().is_nearly_full() =>
                {
                    is_running = true;
                    continue;
                }
                RollbackPhase::Deleting | RollbackPhase::Writing => {
                    RollbackStep::Continue(tenant.revision())
                }
                RollbackPhase::Staging => {
                    let known = before.get(&tenant.id).filter(|(known, _)| *known == state);
                    let since = known.map_or_else(Instant::now, |(_, since)| *since);
                    staging.insert(tenant.id, (state, since));
                    if since.elapsed() < STAGING_TIMEOUT {
                        continue;
                    }
                    RollbackStep::Discard(state.id)
                }
            };
            match propose_rollback_step(node, term, &tenant, step).await {
                Ok(()) => is_running = true,
                Err(error) => {
                    tracing::warn!(tenant = %tenant.name(), %error, "cannot continue a rollback")
                }
            }
        }
        tokio::time::sleep(ENTRY_PAUSE).await;
        if !is_running {
            // Pause first, so that a burst of tenant changes causes only one scan.
            tokio::time::sleep(ROLLBACK_INTERVAL / 10).await;
            let _ = tokio::time::timeout(ROLLBACK_INTERVAL, changes.changed()).await;
        }
    }
}

/// Keeps the accounts up to date. Runs as one task and never returns.
pub(crate) async fn review_accounts(node: Arc<Node>) {
    loop {
        tokio::time::sleep(holdfast_node::admission::accounts::REVIEW_INTERVAL).await;
        // With thousands of tenants, this takes milliseconds. It fails only at shutdown.
        let node = node.clone();
        let _ = tokio::task::spawn_blocking(move || {
            node.admission.accounts.review(&node.state.tenants)
        })
        .await;
    }
}
