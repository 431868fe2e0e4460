//! The policy of every RPC and HTTP endpoint: deny by default, one row each. The router refuses an
//! RPC without a row. A test of the server checks that every RPC in the API's descriptors has one.

use crate::{Duty, RequiredRole};

/// What an RPC requires of its caller. Checked first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// No authentication.
    Public,
    /// Any authenticated caller.
    Authenticated,
    /// An authenticated caller whose roles cover the keys of the request.
    KeyScoped,
    /// An administrator of the caller's tenant.
    TenantAdmin,
    /// An administrator of the whole cluster.
    PlatformAdmin,
    /// An administrator of the caller's tenant, or a caller with the role of this duty.
    Duty(Duty),
    /// See [`RequiredRole::PlatformMonitor`].
    PlatformMonitor,
}

impl Policy {
    pub(crate) fn required_role(self) -> RequiredRole<'static> {
        match self {
            Policy::Public | Policy::Authenticated | Policy::KeyScoped => RequiredRole::Any,
            Policy::TenantAdmin => RequiredRole::Admin,
            Policy::PlatformAdmin => RequiredRole::PlatformAdmin,
            Policy::Duty(duty) => RequiredRole::Duty(duty),
            Policy::PlatformMonitor => RequiredRole::PlatformMonitor,
        }
    }
}

/// What an HTTP endpoint requires of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpPolicy {
    /// No authentication.
    Public,
    /// Any authenticated caller.
    Authenticated,
}

/// Full method path and policy, ordered by path.
pub const POLICIES: &[(&str, Policy)] = &[
    // `UserGet`, `RoleGet`, `UserChangePassword`, `UserGrantRole` and `UserRevokeRole` also admit
    // some callers that are not administrators of the tenant: see their required roles.
    ("/etcdserverpb.Auth/AuthDisable", Policy::TenantAdmin),
    ("/etcdserverpb.Auth/AuthEnable", Policy::TenantAdmin),
    ("/etcdserverpb.Auth/AuthStatus", Policy::Public),
    ("/etcdserverpb.Auth/Authenticate", Policy::Public),
    ("/etcdserverpb.Auth/RoleAdd", Policy::TenantAdmin),
    ("/etcdserverpb.Auth/RoleDelete", Policy::TenantAdmin),
    ("/etcdserverpb.Auth/RoleGet", Policy::Authenticated),
    (
        "/etcdserverpb.Auth/RoleGrantPermission",
        Policy::TenantAdmin,
    ),
    ("/etcdserverpb.Auth/RoleList", Policy::Duty(Duty::Auditor)),
    (
        "/etcdserverpb.Auth/RoleRevokePermission",
        Policy::TenantAdmin,
    ),
    ("/etcdserverpb.Auth/UserAdd", Policy::TenantAdmin),
    (
        "/etcdserverpb.Auth/UserChangePassword",
        Policy::Authenticated,
    ),
    ("/etcdserverpb.Auth/UserDelete", Policy::TenantAdmin),
    ("/etcdserverpb.Auth/UserGet", Policy::Authenticated),
    ("/etcdserverpb.Auth/UserGrantRole", Policy::Authenticated),
    ("/etcdserverpb.Auth/UserList", Policy::Duty(Duty::Auditor)),
    ("/etcdserverpb.Auth/UserRevokeRole", Policy::Authenticated),
    ("/etcdserverpb.Cluster/MemberAdd", Policy::PlatformAdmin),
    ("/etcdserverpb.Cluster/MemberList", Policy::Authenticated),
    ("/etcdserverpb.Cluster/MemberPromote", Policy::PlatformAdmin),
    ("/etcdserverpb.Cluster/MemberRemove", Policy::PlatformAdmin),
    ("/etcdserverpb.Cluster/MemberUpdate", Policy::PlatformAdmin),
    ("/etcdserverpb.KV/Compact", Policy::Duty(Duty::Maintenance)),
    ("/etcdserverpb.KV/DeleteRange", Policy::KeyScoped),
    ("/etcdserverpb.KV/Put", Policy::KeyScoped),
    ("/etcdserverpb.KV/Range", Policy::KeyScoped),
    ("/etcdserverpb.KV/RangeStream", Policy::KeyScoped),
    ("/etcdserverpb.KV/Txn", Policy::KeyScoped),
    ("/etcdserverpb.Lease/LeaseGrant", Policy::Authenticated),
    ("/etcdserverpb.Lease/LeaseKeepAlive", Policy::KeyScoped),
    ("/etcdserverpb.Lease/LeaseLeases", Policy::KeyScoped),
    ("/etcdserverpb.Lease/LeaseRevoke", Policy::KeyScoped),
    ("/etcdserverpb.Lease/LeaseTimeToLive", Policy::KeyScoped),
    ("/etcdserverpb.Maintenance/Alarm", Policy::Authenticated),
    (
        "/etcdserverpb.Maintenance/Defragment",
        Policy::Duty(Duty::Maintenance),
    ),
    ("/etcdserverpb.Maintenance/Downgrade", Policy::PlatformAdmin),
    ("/etcdserverpb.Maintenance/Hash", Policy::Duty(Duty::Backup)),
    (
        "/etcdserverpb.Maintenance/HashKV",
        Policy::Duty(Duty::Backup),
    ),
    (
        "/etcdserverpb.Maintenance/MoveLeader",
        Policy::PlatformAdmin,
    ),
    (
        "/etcdserverpb.Maintenance/Snapshot",
        Policy::Duty(Duty::Backup),
    ),
    ("/etcdserverpb.Maintenance/Status", Policy::Authenticated),
    ("/etcdserverpb.Watch/Watch", Policy::KeyScoped),
    ("/grpc.health.v1.Health/Check", Policy::Public),
    ("/grpc.health.v1.Health/Watch", Policy::Public),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Policy::Authenticated,
    ),
    (
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Policy::Authenticated,
    ),
    // An auditor may only make a dry run.
    (
        "/holdfast.admin.v1.Access/AccessApply",
        Policy::Duty(Duty::Auditor),
    ),
    (
        "/holdfast.admin.v1.Access/AccessExport",
        Policy::Duty(Duty::Auditor),
    ),
    // Only administrators and auditors may ask about the access of another caller.
    ("/holdfast.admin.v1.Access/CanI", Policy::Authenticated),
    (
        "/holdfast.admin.v1.Access/ListRevocations",
        Policy::Duty(Duty::Auditor),
    ),
    ("/holdfast.admin.v1.Access/Revoke", Policy::TenantAdmin),
    ("/holdfast.admin.v1.Access/Unrevoke", Policy::TenantAdmin),
    ("/holdfast.admin.v1.Access/WhoAmI", Policy::Authenticated),
    (
        "/holdfast.admin.v1.Access/WhoCan",
        Policy::Duty(Duty::Auditor),
    ),
    (
        "/holdfast.admin.v1.Admin/EncryptionStatus",
        Policy::PlatformMonitor,
    ),
    (
        "/holdfast.admin.v1.Admin/FinalizeUpgrade",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Admin/GetRoleLimits",
        Policy::Authenticated,
    ),
    (
        "/holdfast.admin.v1.Admin/GetUserLimits",
        Policy::Authenticated,
    ),
    // A caller that does not monitor the platform gets only the name of its tenant.
    ("/holdfast.admin.v1.Admin/Health", Policy::Authenticated),
    (
        "/holdfast.admin.v1.Admin/ListTokenKeys",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Admin/RotateRootKey",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Admin/RotateTokenKey",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Admin/SetRoleLimits",
        Policy::TenantAdmin,
    ),
    (
        "/holdfast.admin.v1.Admin/SetUserLimits",
        Policy::TenantAdmin,
    ),
    // The request's required role restricts this to monitors of a tenant or of the platform.
    ("/holdfast.admin.v1.Admin/Top", Policy::Authenticated),
    (
        "/holdfast.admin.v1.Admin/UpgradeProfile",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Admin/UpgradeStatus",
        Policy::PlatformMonitor,
    ),
    ("/holdfast.admin.v1.Import/ImportBegin", Policy::TenantAdmin),
    (
        "/holdfast.admin.v1.Import/ImportCommit",
        Policy::TenantAdmin,
    ),
    ("/holdfast.admin.v1.Import/ImportFence", Policy::TenantAdmin),
    (
        "/holdfast.admin.v1.Import/ImportFinish",
        Policy::TenantAdmin,
    ),
    (
        "/holdfast.admin.v1.Import/ImportFollow",
        Policy::TenantAdmin,
    ),
    (
        "/holdfast.admin.v1.Import/ImportLeases",
        Policy::TenantAdmin,
    ),
    ("/holdfast.admin.v1.Import/ImportRows", Policy::TenantAdmin),
    ("/holdfast.admin.v1.Import/ImportStage", Policy::TenantAdmin),
    (
        "/holdfast.admin.v1.Import/ImportStatus",
        Policy::TenantAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantAudit",
        Policy::Duty(Duty::Auditor),
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantCertificates",
        Policy::Duty(Duty::Monitoring),
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantCreate",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantDelete",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantGetOwn",
        Policy::Duty(Duty::Monitoring),
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantList",
        Policy::PlatformMonitor,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantMove",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantRegisterClientCas",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantRename",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantReset",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantSetClientCas",
        Policy::TenantAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantSetMode",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantUndelete",
        Policy::PlatformAdmin,
    ),
    (
        "/holdfast.admin.v1.Tenants/TenantUpdate",
        Policy::PlatformAdmin,
    ),
    ("/v3electionpb.Election/Campaign", Policy::KeyScoped),
    ("/v3electionpb.Election/Leader", Policy::KeyScoped),
    ("/v3electionpb.Election/Observe", Policy::KeyScoped),
    ("/v3electionpb.Election/Proclaim", Policy::KeyScoped),
    ("/v3electionpb.Election/Resign", Policy::KeyScoped),
    ("/v3lockpb.Lock/Lock", Policy::KeyScoped),
    ("/v3lockpb.Lock/Unlock", Policy::KeyScoped),
];

/// Path and policy, ordered by path. A row also applies to paths below its own: `/livez` covers
/// `/livez/ping`. The paths of the JSON gateway have the policies of their RPCs.
pub const HTTP_POLICIES: &[(&str, HttpPolicy)] = &[
    ("/debug/vars", HttpPolicy::Authenticated),
    ("/health", HttpPolicy::Public),
    ("/livez", HttpPolicy::Public),
    ("/metrics", HttpPolicy::Authenticated),
    ("/openapi.json", HttpPolicy::Public),
    ("/readyz", HttpPolicy::Public),
    ("/version", HttpPolicy::Public),
];

/// The policy of an RPC by its full path; `None` if the RPC is not served.
pub fn policy(path: &str) -> Option<Policy> {
    POLICIES
        .binary_search_by_key(&path, |(path, _)| path)
        .ok()
        .map(|at| POLICIES[at].1)
}

/// The policy of an HTTP endpoint by its URL path; `None` if it is not served. The path is not
/// normalized: `..`, double slashes and escapes match no row, so no other parser can read a
/// permitted path differently.
pub fn http_policy(path: &str) -> Option<HttpPolicy> {
    HTTP_POLICIES.iter().find_map(|(row, policy)| {
        let below = path.strip_prefix(row)?;
        let name = match below.strip_prefix('/') {
            Some(name) => name,
            None if below.is_empty() => "",
            None => return None,
        };
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        name.bytes().all(plain).then_some(*policy)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_ordered_so_that_every_row_is_found() {
        for (path, expected) in POLICIES {
            assert_eq!(policy(path), Some(*expected), "{path}");
        }
        assert_eq!(policy("/etcdserverpb.KV/Nothing"), None);
        assert!(POLICIES.is_sorted_by(|a, b| a.0 < b.0));
        assert!(HTTP_POLICIES.is_sorted_by(|a, b| a.0 < b.0));
    }

    /// etcd#20580: this list has every HTTP path that is open without authentication.
    #[test]
    fn only_the_listed_http_paths_are_public() {
        let public = HTTP_POLICIES
            .iter()
            .filter(|(_, policy)| *policy == HttpPolicy::Public);
        let open: Vec<&str> = public.map(|(path, _)| *path).collect();
        assert_eq!(
            open,
            ["/health", "/livez", "/openapi.json", "/readyz", "/version"]
        );
    }

    #[test]
    fn an_http_policy_covers_its_path_and_subpaths() {
        let public = Some(HttpPolicy::Public);
        for path in ["/version", "/livez", "/livez/", "/readyz/data_corruption"] {
            assert_eq!(http_policy(path), public, "{path}");
        }
        for path in ["/metrics", "/debug/vars"] {
            assert_eq!(http_policy(path), Some(HttpPolicy::Authenticated), "{path}");
        }
        for path in [
            "",
            "/",
            "/debug",
            "/debug/pprof",
            "/versions",
            "/livezz",
            "/livez/../metrics",
            "/livez//metrics",
            "/livez/%2e%2e",
            "//version",
        ] {
            assert_eq!(http_policy(path), None, "{path}");
        }
    }
}
