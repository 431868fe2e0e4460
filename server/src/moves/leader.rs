//! How both sides of a move read and change their own cluster.

use holdfast_node::Node;
use holdfast_node::raft::propose::ProposeError;
use holdfast_state::{Command, Refusal, Tenant, TenantError, TenantRecord, TenantUid};
use holdfast_storage::TenantId;
use std::sync::Arc;
use tonic::Status;

/// The term in which this member leads and serves.
pub(super) fn leading_term(node: &Node) -> Option<u64> {
    let term = node.raft.status.term();
    (node.raft.status.leads() && node.lifecycle.is_ready()).then_some(term)
}

pub(super) fn find(node: &Node, uid: TenantUid) -> Option<(Arc<Tenant>, Arc<TenantRecord>)> {
    let tenants = &node.state.tenants;
    let (id, record) = tenants
        .registry()
        .with_uid(uid)
        .map(|(id, record)| (id, record.clone()))?;
    Some((tenants.get(id)?, record))
}

pub(super) async fn commit(
    node: &Node,
    term: u64,
    tenant: TenantId,
    command: Command,
) -> Result<(), Status> {
    node.raft
        .propose_in_term(term, tenant, &command)
        .await
        .map(drop)
        .map_err(failed)
}

/// Runs a read of the store on another thread.
pub(super) async fn read<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Status> {
    let result = tokio::task::spawn_blocking(read).await;
    result
        .map_err(|_| Status::unavailable("the member is stopping"))?
        .map_err(failed)
}

pub(super) fn failed(error: impl Into<ProposeError>) -> Status {
    let error = error.into();
    let text = error.to_string().replacen("etcdserver: ", "", 1);
    match error {
        // An earlier move of this tenant is about to end, or this one has changed.
        ProposeError::Refused(Refusal::Tenant(TenantError::Away | TenantError::OtherMove)) => {
            Status::unavailable(text)
        }
        ProposeError::Refused(_) => Status::failed_precondition(text),
        _ => Status::unavailable(text),
    }
}
