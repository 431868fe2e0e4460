//! Renews leases on the leader, which tracks their remaining TTL.

use crate::Node;
use crate::raft::errors;
use holdfast_auth::Caller;
use holdfast_consensus::Failure;
use holdfast_grpc_api::status;
use holdfast_replica::{Renewal, RenewalError};
use holdfast_state::Tenant;
use tonic::Status;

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
        let readable = node.raft.linearizable().await;
        readable.map_err(|error| errors::unanswered(node, error))?;
        let checked = tenant.check_authoritative();
        checked.map_err(|error| status::refused(&error.into()))
    };
    readable().await?;
    let now = || node.state.clock.now();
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
    renewal.finish(&node.raft.status).map_err(not_renewed)
}

fn not_renewed(error: RenewalError) -> Status {
    match error {
        RenewalError::NotLeader => status::failed(Failure::NotLeader),
        RenewalError::Denied(denied) => status::denied(denied),
    }
}
