//! Classifies RPCs. A tenant's *serving state*, such as suspended or fenced, permits only some
//! kinds of requests.

use holdfast_proto::Rpc;
use holdfast_state::{RequestKind, Tenant};
use holdfast_storage::TenantId;

/// The kind of request that the serving state must permit for an RPC to begin. Its commands and
/// linearizable reads are checked again when they happen.
#[rustfmt::skip]
pub(super) fn request_kind(rpc: Rpc) -> RequestKind {
    match rpc {
        Rpc::Range | Rpc::RangeStream | Rpc::Txn | Rpc::Leader | Rpc::Observe => RequestKind::Read,
        Rpc::Watch => RequestKind::Watch,
        Rpc::Snapshot | Rpc::LeaseKeepAlive | Rpc::LeaseTimeToLive => RequestKind::ReadLeases,
        Rpc::Put | Rpc::DeleteRange | Rpc::Compact | Rpc::LeaseGrant | Rpc::LeaseRevoke
        | Rpc::LeaseLeases | Rpc::MemberAdd | Rpc::MemberRemove | Rpc::MemberUpdate
        | Rpc::MemberList | Rpc::MemberPromote | Rpc::Alarm | Rpc::Status | Rpc::Defragment
        | Rpc::Hash | Rpc::HashKv | Rpc::MoveLeader | Rpc::Downgrade | Rpc::AuthEnable
        | Rpc::AuthDisable | Rpc::AuthStatus | Rpc::Authenticate | Rpc::UserAdd | Rpc::UserGet
        | Rpc::UserList | Rpc::UserDelete | Rpc::UserChangePassword | Rpc::UserGrantRole
        | Rpc::UserRevokeRole | Rpc::RoleAdd | Rpc::RoleGet | Rpc::RoleList | Rpc::RoleDelete
        | Rpc::RoleGrantPermission | Rpc::RoleRevokePermission | Rpc::HealthCheck | Rpc::HealthWatch
        | Rpc::Reflection | Rpc::ReflectionAlpha | Rpc::RotateTokenKey | Rpc::ListTokenKeys
        | Rpc::UpgradeProfile | Rpc::GetUserLimits | Rpc::SetUserLimits | Rpc::GetRoleLimits
        | Rpc::SetRoleLimits | Rpc::Top | Rpc::Health | Rpc::EncryptionStatus | Rpc::RotateRootKey
        | Rpc::UpgradeStatus | Rpc::FinalizeUpgrade | Rpc::TenantCreate | Rpc::TenantList
        | Rpc::TenantCertificates
        | Rpc::TenantUpdate | Rpc::TenantRename | Rpc::TenantSetMode | Rpc::TenantDelete
        | Rpc::TenantUndelete | Rpc::TenantMove | Rpc::TenantRegisterClientCas | Rpc::TenantGetOwn
        | Rpc::TenantSetClientCas | Rpc::TenantAudit | Rpc::AccessExport | Rpc::AccessApply
        | Rpc::Revoke | Rpc::Unrevoke | Rpc::ListRevocations
        | Rpc::WhoAmI | Rpc::CanI | Rpc::WhoCan | Rpc::ImportBegin | Rpc::ImportCommit
        | Rpc::ImportFence | Rpc::ImportFinish | Rpc::ImportFollow | Rpc::ImportLeases
        | Rpc::ImportRows | Rpc::ImportStage | Rpc::ImportStatus | Rpc::Lock | Rpc::Unlock
        | Rpc::Campaign | Rpc::Proclaim | Rpc::Resign | Rpc::TenantReset => RequestKind::Call,
    }
}

/// RPCs that any client with a valid certificate may call, even if no user has its name. Load
/// balancers and `etcdctl endpoint health` use them.
pub(super) fn is_cluster_status(rpc: Rpc) -> bool {
    matches!(rpc, Rpc::Status | Rpc::Alarm | Rpc::MemberList)
}

/// RPCs about users, members and tenants.
pub(super) fn is_administration(rpc: Rpc) -> bool {
    matches!(rpc.service(), "etcdserverpb.Auth" | "etcdserverpb.Cluster")
        || (rpc.service().starts_with("holdfast.admin.")
            && !matches!(rpc, Rpc::ImportRows | Rpc::ImportStage))
}

/// RPCs that may wait for other clients for any time.
pub(super) fn waits_for_clients(rpc: Rpc) -> bool {
    matches!(rpc, Rpc::Lock | Rpc::Campaign)
}

/// Whether an RPC is served although its tenant is in quarantine. The platform must stay manageable
/// while `default` is damaged, and its RPCs need only that tenant's users. Those must be current:
/// otherwise a deleted administrator would still pass.
pub(super) fn is_served_in_quarantine(tenant: &Tenant, rpc: Rpc) -> bool {
    let manages_platform = rpc == Rpc::MoveLeader
        || (is_administration(rpc) && rpc.service() != Rpc::ImportStatus.service());
    tenant.id == TenantId::DEFAULT
        && (is_cluster_status(rpc)
            || (manages_platform && !tenant.quarantine.has_outdated_platform_users()))
}
