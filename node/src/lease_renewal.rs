//! Renews leases on the leader, which tracks their remaining TTL.

use crate::Node;
use crate::errors;
use holdfast_api::status;
use holdfast_auth::Caller;
use holdfast_consensus::Failure;
use holdfast_replica::{Renewal, RenewalError};
use holdfast_storage::lease::SMALL_LEASE_KEYS_MAX;
use holdfast_tenant::Tenant;
use std::time::Duration;
use tonic::Status;

/// Enough to revoke a large lease that is not postponed, and well below the shortest TTL.
const POSTPONED_WAIT_MAX: Duration = Duration::from_millis(250);

/// Renews leases as the leader. Returns the remaining TTL of each in seconds; 0 if the lease does
/// not exist.
///
/// # Errors
/// The status for the client. It is `not leader` if this member does not lead, or may have lost
/// leadership in the meantime.
pub async fn renew_leases(
    node: &Node,
    tenant: &Tenant,
    caller: &Caller,
    leases: &[i64],
) -> Result<Vec<i64>, Status> {
    let readable = async || {
        let readable = node.linearizable().await;
        readable.map_err(|error| errors::unanswered(node, error))
    };
    readable().await?;
    let now = || node.clock.now();
    let mut renewal =
        Renewal::begin(&node.status, tenant, caller, leases, now).map_err(not_renewed)?;
    if let Some(command) = renewal.record() {
        node.propose_in_term(renewal.term(), tenant.id, &command)
            .await
            .map_err(|error| errors::unanswered(node, error))?;
    }
    if !renewal.expired().is_empty() {
        wait_for_expiry(node, tenant, renewal.expired()).await;
    }
    readable().await?;
    renewal.finish(&node.status).map_err(not_renewed)
}

/// Waits until expired leases are revoked. A large one may be postponed for many seconds, in which
/// the other leases of the client's stream would expire. So it is only waited for briefly.
async fn wait_for_expiry(node: &Node, tenant: &Tenant, expired: &[i64]) {
    let all = node.lease_expiry.wait(&node.status, tenant, expired);
    if node.settings().max_deleted_keys.is_none() {
        return all.await;
    }
    if tokio::time::timeout(POSTPONED_WAIT_MAX, all).await.is_err() {
        let mut small = expired.to_vec();
        small.retain(|id| tenant.lease_key_count(*id) <= SMALL_LEASE_KEYS_MAX);
        node.lease_expiry.wait(&node.status, tenant, &small).await;
    }
}

fn not_renewed(error: RenewalError) -> Status {
    match error {
        RenewalError::NotLeader => status::failed(Failure::NotLeader),
        RenewalError::Denied(denied) => status::denied(denied),
    }
}
