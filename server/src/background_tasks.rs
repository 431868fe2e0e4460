//! Background tasks of the node: lease expiry, lease checkpoints, auto-compaction and the removal of
//! deleted tenants.

use crate::auto_compaction::AutoCompaction;
use holdfast_accounts::{Account, Class, TenantAccount};
use holdfast_authn::unix_now;
use holdfast_consensus::Failure;
use holdfast_node::Node;
use holdfast_node::propose::ProposeError;
use holdfast_node::worker::Worker;
use holdfast_replica::{Expiry, Spacing};
use holdfast_storage::TenantId;
use holdfast_storage::lease::Millis;
use holdfast_tenant::{Answer, Command, Refusal, Tenant, TenantChange};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to collect expired leases into a batch when a request waits for their expiry.
const GATHER: Duration = Duration::from_millis(10);

/// The pause for each revoked lease: at most 25,000 expire in a second.
const PAUSE_PER_REVOCATION: Duration = Duration::from_micros(40);
/// The pause for each checkpoint: at most 5,000 are written in a second. They repeat for as long as
/// a lease lives, and cost its owner no request.
const PAUSE_PER_CHECKPOINT: Duration = Duration::from_micros(200);
/// The CPU time of each member for a revocation, and for each lease and key that it removes.
const TIME_PER_REVOCATION: Duration = Duration::from_micros(8);
const TIME_PER_REMOVAL: Duration = Duration::from_micros(2);
/// The same for a checkpoint, with the compactions of its record in the store.
const TIME_PER_CHECKPOINT: Duration = Duration::from_micros(20);
/// The shortest pause between two entries, in which this worker serves its connections.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause. A lease that has just expired may have to wait for it.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Revokes expired leases and checkpoints remaining TTLs, one small entry at a time. Runs as one
/// task and never returns.
pub(crate) async fn leases(worker: Arc<Worker>) {
    let node = &worker.node;
    let mut interval = tokio::time::interval(holdfast_node::lease_expiry::LEASE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut expiry = Expiry::default();
    let nobody = TenantAccount::new(node.accounts.ledger.clone());
    let account = Account::new(nobody, Class::Address, "lease expiry".into());
    loop {
        let gap_end = async {
            let end = expiry.gap_end()?;
            let left = end.0.saturating_sub(node.clock.now().0);
            tokio::time::sleep(Duration::from_millis(left)).await;
            Some(())
        };
        let must_look = tokio::select! {
            biased;
            _ = interval.tick() => true,
            () = std::future::ready(()), if !expiry.is_done() => false,
            Some(()) = gap_end => false,
            () = node.lease_expiry.wanted.notified() => {
                tokio::time::sleep(GATHER).await;
                true
            }
        };
        if must_look {
            expiry.look(&node.status, &node.tenants, node.clock.now());
        }
        let begun = Instant::now();
        let spacing = match node.settings().max_deleted_keys {
            None => Spacing::None,
            Some(_) if node.log_window.is_shared(begun) => Spacing::Long,
            Some(_) => Spacing::Short,
        };
        let throttled_cpus = account
            .ledger()
            .throttled_cpus()
            .filter(|_| account.is_busy());
        let now = node.clock.now();
        let commands = expiry.next_entry(&node.tenants, now, spacing, throttled_cpus.is_some());
        match propose_for_leases(node, expiry.term(), &commands).await {
            Ok(()) => {
                expiry.applied(Millis(begun.elapsed().as_millis() as u64));
                node.lease_expiry.made.notify_waiters();
            }
            Err(error) => {
                // After a leader change, the next leader does the work.
                if !matches!(
                    error,
                    ProposeError::Failure(Failure::NotLeader | Failure::LeaderChanged)
                ) {
                    tracing::warn!(%error, "cannot revoke expired leases or checkpoint leases");
                }
                expiry = Expiry::default();
            }
        }
        let pauses = commands.iter().map(|(_, command)| match command {
            Command::LeaseCheckpoint(leases) => PAUSE_PER_CHECKPOINT * leases.len() as u32,
            _ => PAUSE_PER_REVOCATION,
        });
        let members = node.tenants.members().len() as u32;
        let time = entry_time(&commands, expiry.revoked_cost()) * members;
        account.worked(time);
        let throttled = throttled_pause(time, throttled_cpus, expiry.waiting_owners());
        // Clients get the log for at least as long as this entry had it.
        let pause = begun.elapsed().max(pauses.sum()).max(throttled);
        tokio::time::sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// The estimated CPU time of one member for an entry.
fn entry_time(commands: &[(TenantId, Command)], removals: usize) -> Duration {
    let times = commands.iter().map(|(_, command)| match command {
        Command::LeaseCheckpoint(leases) => TIME_PER_CHECKPOINT * leases.len() as u32,
        _ => TIME_PER_REVOCATION,
    });
    times.sum::<Duration>() + TIME_PER_REMOVAL * removals as u32
}

/// The pause after an entry that took this CPU `time`. Each waiting owner has the rate of a throttled
/// account. With one rate for all, the locks of many tenants would wait for each other.
fn throttled_pause(time: Duration, cpus: Option<f64>, owners: usize) -> Duration {
    match cpus {
        Some(cpus) if owners > 0 => time.div_f64(cpus * owners as f64),
        _ => Duration::ZERO,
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
    for result in node.propose_all_in_term(term, commands).await? {
        match result {
            Ok(Answer::LeaseRevoked { .. }) => node.metrics.lease_expired(),
            // Meanwhile a client has revoked the lease, or its tenant was removed or got an alarm.
            Ok(_) | Err(ProposeError::Refused(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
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
        // With thousands of tenants, this takes milliseconds. It fails only at shutdown.
        let node = node.clone();
        let _ = tokio::task::spawn_blocking(move || node.accounts.review(&node.tenants)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checkpoints_of_one_owner_are_throttled_like_its_revocations() {
        let checkpoints = Command::LeaseCheckpoint(vec![(1, 60); 50]);
        let time = entry_time(&[(TenantId::DEFAULT, checkpoints)], 0);
        assert_eq!(throttled_pause(time, Some(0.1), 1).as_millis(), 10);
    }

    #[test]
    fn each_waiting_owner_adds_to_the_rate_of_a_throttled_expiry() {
        let time = Duration::from_millis(1);
        let millis = |cpus, owners| throttled_pause(time, cpus, owners).as_millis();
        assert_eq!(
            [0, 1, 4].map(|owners| millis(Some(0.125), owners)),
            [0, 8, 2]
        );
        assert_eq!(millis(None, 1), 0);
    }
}
