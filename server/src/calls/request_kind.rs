//! What a tenant's state must permit for an RPC to begin. A tenant's *serving state*, such as
//! suspended or fenced, permits only some kinds of requests.

use holdfast_proto::rpc::{Kind, Rpc};
use holdfast_state::{RequestKind, Tenant};
use holdfast_storage::TenantId;

/// The kind of request that the serving state must permit.
pub(super) fn request_kind(rpc: Rpc) -> RequestKind {
    match rpc.row().kind {
        Kind::KeyRead => RequestKind::Read,
        Kind::KeyWatch => RequestKind::Watch,
        Kind::LeaseRead => RequestKind::ReadLeases,
        Kind::KeyWrite
        | Kind::KeyWait
        | Kind::ClusterStatus
        | Kind::Management
        | Kind::ImportControl
        | Kind::Other => RequestKind::Call,
    }
}

/// Whether an RPC is served although its tenant is in quarantine. The platform must stay manageable
/// while `default` is damaged, and its RPCs need only that tenant's users. Those must be current:
/// otherwise a deleted administrator would still pass.
pub(super) fn is_served_in_quarantine(tenant: &Tenant, rpc: Rpc) -> bool {
    tenant.id == TenantId::DEFAULT
        && match rpc.row().kind {
            Kind::ClusterStatus => true,
            Kind::Management => !tenant.quarantine.has_outdated_platform_users(),
            _ => false,
        }
}
