//! Renews leases on the leader, which tracks their remaining TTL.
//!
//! A renewal lies between two linearizable reads. The first applies earlier grants and revocations.
//! The second confirms that this member still leads: a deposed leader must not promise a TTL that
//! its successor does not know. One read does both if a renewal before it and one after it agree.

use crate::Node;
use crate::raft::errors;
use holdfast_api::grpc::status;
use holdfast_auth::{Caller, Denied};
use holdfast_consensus::Failure;
use holdfast_peer::LeaseTimes;
use holdfast_replica::{Renewal, RenewalError};
use holdfast_state::{RequestKind, Tenant};
use holdfast_storage::lease::Millis;
use tonic::Status;

/// A client schedules its next renewal from the time of the response. If the response is delayed by
/// more than this, the leases are renewed again just before it.
const RESPONSE_DELAY_MAX: Millis = Millis(100);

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
    let may_renew = || {
        let checked = tenant.serving.check(RequestKind::LinearizableRead);
        checked
            .and(tenant.quarantine.check())
            .map_err(|error| status::refused(&error))
    };
    let failed = |error| errors::propose_error_status(node, error);
    let now = || node.state.clock.now();
    let begin = || {
        may_renew()?;
        if node.state.tenants.has_removed_ca(tenant.id, caller) {
            return Err(status::denied(Denied::Revoked));
        }
        Renewal::begin(&node.raft.status, tenant, caller, leases, now).map_err(renewal_status)
    };
    // A withdrawal of the permission may wait in the tenant's backlog.
    node.wait_until_applied(tenant).await.map_err(failed)?;
    let earlier = begin();
    node.linearizable(tenant).await.map_err(failed)?;
    let (renewed_at, renewal) = (now(), begin()?);
    if earlier.is_ok_and(|earlier| renewal.repeats(&earlier)) {
        return renewal
            .finish(&node.raft.status, tenant)
            .map_err(renewal_status);
    }
    // A checkpointed remaining TTL must be reset in the log, or the next leader would use it.
    if let Some(command) = renewal.checkpoint_reset() {
        drop(node.state.lease_expiry.round.read().await);
        node.raft
            .propose_in_term(renewal.term(), tenant.id, &command)
            .await
            .map_err(failed)?;
    }
    if !renewal.expired().is_empty() {
        node.state
            .lease_expiry
            .wait(&node.raft.status, tenant, renewal.expired())
            .await;
    }
    node.linearizable(tenant).await.map_err(failed)?;
    may_renew()?;
    let ttls = renewal
        .finish(&node.raft.status, tenant)
        .map_err(renewal_status)?;
    if now().since(renewed_at) > RESPONSE_DELAY_MAX {
        for (id, _) in leases.iter().zip(&ttls).filter(|(_, ttl)| **ttl > 0) {
            // A failure does not matter: the first renewal remains valid.
            let _ = tenant.leases.renew(*id, now());
        }
    }
    Ok(ttls)
}

fn renewal_status(error: RenewalError) -> Status {
    match error {
        RenewalError::NotLeader => status::failed(Failure::NotLeader),
        RenewalError::Denied(denied) => status::denied(denied),
    }
}

/// The times of a lease, on the leader.
///
/// `None` also promises that each revocation which this leader has chosen for that id is in the
/// log. A revocation names only the id, so it would end a new lease with the same id that got into
/// the log first. That happens if a client revokes the old lease just as it expires, or if a slow
/// revocation is repeated.
pub async fn time_to_live(node: &Node, tenant: &Tenant, id: i64) -> Option<LeaseTimes> {
    let Some((time, _)) = tenant
        .leases
        .time_to_live(id, false, node.state.clock.now())
    else {
        drop(node.state.lease_expiry.round.read().await);
        return None;
    };
    Some(LeaseTimes {
        granted_secs: time.granted_secs,
        remaining_secs: time.remaining_secs(),
    })
}
