//! The paths of the gateway.

use crate::json::schema::{MessageType, Schema};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// Each path below `/v3/`, and its RPC.
const PATHS: &[(&str, &str)] = &[
    ("kv/range", "/etcdserverpb.KV/Range"),
    ("kv/put", "/etcdserverpb.KV/Put"),
    ("kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "/etcdserverpb.KV/Txn"),
    ("kv/compaction", "/etcdserverpb.KV/Compact"),
    ("watch", "/etcdserverpb.Watch/Watch"),
    ("lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    (
        "cluster/member/remove",
        "/etcdserverpb.Cluster/MemberRemove",
    ),
    (
        "cluster/member/update",
        "/etcdserverpb.Cluster/MemberUpdate",
    ),
    ("cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    (
        "cluster/member/promote",
        "/etcdserverpb.Cluster/MemberPromote",
    ),
    ("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "/etcdserverpb.Maintenance/Status"),
    (
        "maintenance/defragment",
        "/etcdserverpb.Maintenance/Defragment",
    ),
    ("maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    (
        "maintenance/transfer-leadership",
        "/etcdserverpb.Maintenance/MoveLeader",
    ),
    (
        "maintenance/downgrade",
        "/etcdserverpb.Maintenance/Downgrade",
    ),
    ("auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    (
        "auth/user/changepw",
        "/etcdserverpb.Auth/UserChangePassword",
    ),
    ("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    (
        "auth/role/revoke",
        "/etcdserverpb.Auth/RoleRevokePermission",
    ),
    ("lock/lock", "/v3lockpb.Lock/Lock"),
    ("lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("election/campaign", "/v3electionpb.Election/Campaign"),
    ("election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("election/leader", "/v3electionpb.Election/Leader"),
    ("election/observe", "/v3electionpb.Election/Observe"),
    ("election/resign", "/v3electionpb.Election/Resign"),
    ("access/export", "/holdfast.admin.v1.Access/AccessExport"),
    ("access/apply", "/holdfast.admin.v1.Access/AccessApply"),
    ("access/revoke", "/holdfast.admin.v1.Access/Revoke"),
    ("access/unrevoke", "/holdfast.admin.v1.Access/Unrevoke"),
    (
        "access/revocations",
        "/holdfast.admin.v1.Access/ListRevocations",
    ),
    ("access/whoami", "/holdfast.admin.v1.Access/WhoAmI"),
    ("access/can-i", "/holdfast.admin.v1.Access/CanI"),
    ("access/who-can", "/holdfast.admin.v1.Access/WhoCan"),
    (
        "admin/token-key/rotate",
        "/holdfast.admin.v1.Admin/RotateTokenKey",
    ),
    (
        "admin/token-key/list",
        "/holdfast.admin.v1.Admin/ListTokenKeys",
    ),
    (
        "admin/upgrade-profile",
        "/holdfast.admin.v1.Admin/UpgradeProfile",
    ),
    (
        "admin/user-limits/get",
        "/holdfast.admin.v1.Admin/GetUserLimits",
    ),
    (
        "admin/user-limits/set",
        "/holdfast.admin.v1.Admin/SetUserLimits",
    ),
    (
        "admin/role-limits/get",
        "/holdfast.admin.v1.Admin/GetRoleLimits",
    ),
    (
        "admin/role-limits/set",
        "/holdfast.admin.v1.Admin/SetRoleLimits",
    ),
    ("admin/top", "/holdfast.admin.v1.Admin/Top"),
    ("admin/health", "/holdfast.admin.v1.Admin/Health"),
    (
        "admin/encryption/status",
        "/holdfast.admin.v1.Admin/EncryptionStatus",
    ),
    (
        "admin/encryption/rotate",
        "/holdfast.admin.v1.Admin/RotateRootKey",
    ),
    (
        "admin/upgrade/status",
        "/holdfast.admin.v1.Admin/UpgradeStatus",
    ),
    (
        "admin/upgrade/finalize",
        "/holdfast.admin.v1.Admin/FinalizeUpgrade",
    ),
    ("tenant/create", "/holdfast.admin.v1.Tenants/TenantCreate"),
    ("tenant/list", "/holdfast.admin.v1.Tenants/TenantList"),
    ("tenant/update", "/holdfast.admin.v1.Tenants/TenantUpdate"),
    ("tenant/rename", "/holdfast.admin.v1.Tenants/TenantRename"),
    (
        "tenant/set-mode",
        "/holdfast.admin.v1.Tenants/TenantSetMode",
    ),
    ("tenant/delete", "/holdfast.admin.v1.Tenants/TenantDelete"),
    (
        "tenant/undelete",
        "/holdfast.admin.v1.Tenants/TenantUndelete",
    ),
    (
        "tenant/register-client-cas",
        "/holdfast.admin.v1.Tenants/TenantRegisterClientCas",
    ),
    ("tenant/reset", "/holdfast.admin.v1.Tenants/TenantReset"),
    ("tenant/move", "/holdfast.admin.v1.Tenants/TenantMove"),
    (
        "tenant/certificates",
        "/holdfast.admin.v1.Tenants/TenantCertificates",
    ),
    ("tenant/get-own", "/holdfast.admin.v1.Tenants/TenantGetOwn"),
    (
        "tenant/set-client-cas",
        "/holdfast.admin.v1.Tenants/TenantSetClientCas",
    ),
    ("tenant/audit", "/holdfast.admin.v1.Tenants/TenantAudit"),
];

/// What is served at a path.
#[derive(Debug)]
pub struct Route {
    /// The gRPC path of the RPC, such as `/etcdserverpb.KV/Put`.
    pub rpc: &'static str,
    /// The type of its requests.
    pub request: &'static MessageType,
    /// The type of its responses.
    pub response: &'static MessageType,
    /// Whether the client may send several requests.
    pub streams_requests: bool,
    /// Whether the responses are a stream of lines.
    pub streams_responses: bool,
}

pub(crate) static ROUTES: LazyLock<BTreeMap<&str, Route>> = LazyLock::new(|| {
    let schema = Schema::get();
    let routes = PATHS.iter().filter_map(|(path, rpc)| {
        let method = schema.method(rpc)?;
        let route = Route {
            rpc,
            request: schema.message(method.request),
            response: schema.message(method.response),
            streams_requests: method.streams_requests,
            streams_responses: method.streams_responses,
        };
        Some((*path, route))
    });
    routes.collect()
});

/// The rest of a URL's path after `/v3/` or `/v3beta/`; `None` if it is not the gateway's.
pub fn without_prefix(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

/// The route at a result of [`without_prefix`].
pub fn route(path: &str) -> Option<&'static Route> {
    ROUTES.get(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rpc_of_the_schema_but_one_has_a_path() {
        assert_eq!(ROUTES.len(), PATHS.len());
        let has_path = |rpc: &&str| PATHS.iter().any(|(_, known)| known == rpc);
        let without: Vec<_> = Schema::get().rpcs().filter(|rpc| !has_path(rpc)).collect();
        assert_eq!(without, ["/etcdserverpb.KV/RangeStream"]);
    }
}
