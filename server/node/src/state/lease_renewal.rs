//! Renews leases on the leader, which tracks their remaining TTL.

use crate::Node;
use crate::raft::errors;
use holdfast_auth::Caller;
use holdfast_consensus::Failure;
use holdfast_grpc_api::status;
use holdfast_replica::{Renewal, RenewalError};
use holdfast_state::{RequestKind, Tenant};
use holdfast_storage::lease::Millis;
use tonic::Status;

/// A client schedules its next renewal from the response. So after a longer wait, the time restarts.
const LATE_ANSWER: Millis = Millis(100);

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
        let readable = node.linearizable(tenant).await;
        readable.map_err(|error| errors::unanswered(node, error))?;
        let checked = tenant.serving.check(RequestKind::LinearizableRead);
        checked
            .and(tenant.quarantine.check())
            .map_err(|error| status::refused(&error))
    };
    readable().await?;
    let now = || node.state.clock.now();
    let renewed_at = now();
    let mut renewal =
        Renewal::begin(&node.raft.status, tenant, caller, leases, now).map_err(not_renewed)?;
    if let Some(command) = renewal.record() {
        node.raft
            .propose_in_term(renewal.term(), tenant.id, &command)
            .await
            .map_err(|error| errors::unanswered(node, error))?;
    }
    if !renewal.expired().is_empty() {
        node.state
            .lease_expiry
            .wait(&node.raft.status, tenant, renewal.expired())
            .await;
    }
    readable().await?;
    let ttls = renewal.finish(&node.raft.status).map_err(not_renewed)?;
    if now().since(renewed_at) > LATE_ANSWER {
        for (id, _) in leases.iter().zip(&ttls).filter(|(_, ttl)| **ttl > 0) {
            // The renewal above is valid without this one.
            let _ = tenant.leases.renew(*id, now());
        }
    }
    Ok(ttls)
}

fn not_renewed(error: RenewalError) -> Status {
    match error {
        RenewalError::NotLeader => status::failed(Failure::NotLeader),
        RenewalError::Denied(denied) => status::denied(denied),
    }
}
