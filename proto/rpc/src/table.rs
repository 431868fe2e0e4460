//! The rows. Their columns are the fields of [`Row`], from `streaming` to `gateway_paths`.

use crate::AuditClass::{Administration, Ordinary, Periodic, Review};
use crate::AuditRules::{Like, Own};
use crate::Duty::{Auditor, Backup, Maintenance, Monitoring};
use crate::Effect::{Changes, ChangesKeys, MayChange, Reads};
use crate::Kind::{
    ClusterStatus, ImportControl, KeyRead, KeyWait, KeyWatch, KeyWrite, LeaseRead, Management,
    Other,
};
use crate::Policy::{
    Authenticated, Duty, KeyScoped, PlatformAdmin, PlatformMonitor, Public, TenantAdmin,
};
use crate::Retry::{Safe, Unsafe};
use crate::Row;
use crate::ServedBy::{AnyMember, Voters};
use crate::Streaming::{BidiStream, ServerStream, Unary};

/// Declares [`Rpc`] with a variant for each row, and `ROWS` in the same order.
macro_rules! table {
    ($($service:literal {$(
        $name:ident $method:literal: $streaming:expr, $policy:expr, $kind:expr, $served_by:expr,
            $effect:expr, $audit:expr, $audit_rules:expr, $retry:expr, $gateway_paths:expr;
    )*})*) => {
        /// An RPC that the server serves to clients.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Rpc {
            $($(#[doc = concat!("`", $service, "/", $method, "`")] $name,)*)*
        }

        impl Rpc {
            /// All RPCs, indexed by their discriminant.
            pub const ALL: &[Rpc] = &[$($(Rpc::$name,)*)*];

            /// The RPC with this HTTP/2 path.
            pub fn from_path(path: &str) -> Option<Rpc> {
                match path {
                    $($(concat!("/", $service, "/", $method) => Some(Rpc::$name),)*)*
                    _ => None,
                }
            }
        }

        static ROWS: [Row; Rpc::ALL.len()] = [$($(Row {
            path: concat!("/", $service, "/", $method),
            service: $service,
            method: $method,
            streaming: $streaming,
            policy: $policy,
            kind: $kind,
            served_by: $served_by,
            effect: $effect,
            audit: $audit,
            audit_rules: $audit_rules,
            retry: $retry,
            gateway_paths: &$gateway_paths,
        },)*)*];
    };
}

table! {
    "etcdserverpb.KV" {
        Range "Range": Unary, KeyScoped, KeyRead, Voters, Reads, Ordinary, Own, Safe, ["kv/range"];
        RangeStream "RangeStream": ServerStream, KeyScoped, KeyRead, Voters, Reads, Ordinary, Own, Safe, [];
        Put "Put": Unary, KeyScoped, KeyWrite, Voters, ChangesKeys, Ordinary, Own, Unsafe, ["kv/put"];
        DeleteRange "DeleteRange": Unary, KeyScoped, KeyWrite, Voters, ChangesKeys, Ordinary, Own, Unsafe, ["kv/deleterange"];
        Txn "Txn": Unary, KeyScoped, KeyRead, Voters, ChangesKeys, Ordinary, Own, Unsafe, ["kv/txn"];
        Compact "Compact": Unary, Duty(Maintenance), KeyWrite, Voters, Changes, Administration, Own, Unsafe, ["kv/compaction"];
    }
    "etcdserverpb.Watch" {
        Watch "Watch": BidiStream, KeyScoped, KeyWatch, Voters, Reads, Ordinary, Own, Safe, ["watch"];
    }
    "etcdserverpb.Lease" {
        LeaseGrant "LeaseGrant": Unary, Authenticated, Other, Voters, Changes, Ordinary, Own, Unsafe, ["lease/grant"];
        LeaseRevoke "LeaseRevoke": Unary, KeyScoped, KeyWrite, Voters, Changes, Ordinary, Own, Unsafe, ["lease/revoke", "kv/lease/revoke"];
        LeaseKeepAlive "LeaseKeepAlive": BidiStream, KeyScoped, LeaseRead, Voters, Reads, Periodic, Own, Safe, ["lease/keepalive"];
        LeaseTimeToLive "LeaseTimeToLive": Unary, KeyScoped, LeaseRead, Voters, Reads, Ordinary, Own, Safe, ["lease/timetolive", "kv/lease/timetolive"];
        LeaseLeases "LeaseLeases": Unary, KeyScoped, Other, Voters, Reads, Ordinary, Own, Safe, ["lease/leases", "kv/lease/leases"];
    }
    "etcdserverpb.Cluster" {
        MemberAdd "MemberAdd": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["cluster/member/add"];
        MemberRemove "MemberRemove": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["cluster/member/remove"];
        MemberUpdate "MemberUpdate": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Safe, ["cluster/member/update"];
        MemberList "MemberList": Unary, Authenticated, ClusterStatus, Voters, Reads, Ordinary, Own, Safe, ["cluster/member/list"];
        MemberPromote "MemberPromote": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["cluster/member/promote"];
    }
    "etcdserverpb.Maintenance" {
        Alarm "Alarm": Unary, Authenticated, ClusterStatus, Voters, MayChange, Administration, Own, Safe, ["maintenance/alarm"];
        Status "Status": Unary, Authenticated, ClusterStatus, AnyMember, Reads, Ordinary, Own, Safe, ["maintenance/status"];
        Defragment "Defragment": Unary, Duty(Maintenance), Other, Voters, Changes, Administration, Own, Safe, ["maintenance/defragment"];
        Hash "Hash": Unary, Duty(Backup), Other, Voters, Reads, Ordinary, Own, Safe, ["maintenance/hash"];
        HashKv "HashKV": Unary, Duty(Backup), Other, Voters, Reads, Ordinary, Own, Safe, ["maintenance/hashkv"];
        Snapshot "Snapshot": ServerStream, Duty(Backup), LeaseRead, AnyMember, Reads, Administration, Own, Safe, ["maintenance/snapshot"];
        MoveLeader "MoveLeader": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["maintenance/transfer-leadership"];
        Downgrade "Downgrade": Unary, PlatformAdmin, Other, Voters, Changes, Administration, Own, Unsafe, ["maintenance/downgrade"];
    }
    "etcdserverpb.Auth" {
        AuthEnable "AuthEnable": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/enable"];
        AuthDisable "AuthDisable": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/disable"];
        AuthStatus "AuthStatus": Unary, Public, Management, Voters, Reads, Ordinary, Own, Safe, ["auth/status"];
        Authenticate "Authenticate": Unary, Public, Management, Voters, Reads, Ordinary, Own, Safe, ["auth/authenticate"];
        UserAdd "UserAdd": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/user/add"];
        UserGet "UserGet": Unary, Authenticated, Management, Voters, Reads, Ordinary, Own, Safe, ["auth/user/get"];
        UserList "UserList": Unary, Duty(Auditor), Management, Voters, Reads, Review, Own, Safe, ["auth/user/list"];
        UserDelete "UserDelete": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/user/delete"];
        UserChangePassword "UserChangePassword": Unary, Authenticated, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/user/changepw"];
        UserGrantRole "UserGrantRole": Unary, Authenticated, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/user/grant"];
        UserRevokeRole "UserRevokeRole": Unary, Authenticated, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/user/revoke"];
        RoleAdd "RoleAdd": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/role/add"];
        RoleGet "RoleGet": Unary, Authenticated, Management, Voters, Reads, Ordinary, Own, Safe, ["auth/role/get"];
        RoleList "RoleList": Unary, Duty(Auditor), Management, Voters, Reads, Review, Own, Safe, ["auth/role/list"];
        RoleDelete "RoleDelete": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/role/delete"];
        RoleGrantPermission "RoleGrantPermission": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/role/grant"];
        RoleRevokePermission "RoleRevokePermission": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["auth/role/revoke"];
    }
    "grpc.health.v1.Health" {
        HealthCheck "Check": Unary, Public, Other, Voters, Reads, Periodic, Own, Safe, [];
        HealthWatch "Watch": ServerStream, Public, Other, Voters, Reads, Periodic, Own, Safe, [];
    }
    "grpc.reflection.v1.ServerReflection" {
        Reflection "ServerReflectionInfo": BidiStream, Authenticated, Other, Voters, Reads, Ordinary, Own, Safe, [];
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ReflectionAlpha "ServerReflectionInfo": BidiStream, Authenticated, Other, Voters, Reads, Ordinary, Own, Safe, [];
    }
    "holdfast.admin.v1.Admin" {
        RotateTokenKey "RotateTokenKey": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["admin/token-key/rotate"];
        ListTokenKeys "ListTokenKeys": Unary, PlatformAdmin, Management, Voters, Reads, Ordinary, Own, Safe, ["admin/token-key/list"];
        UpgradeProfile "UpgradeProfile": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["admin/upgrade-profile"];
        GetUserLimits "GetUserLimits": Unary, Authenticated, Management, Voters, Reads, Ordinary, Own, Safe, ["admin/user-limits/get"];
        SetUserLimits "SetUserLimits": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["admin/user-limits/set"];
        GetRoleLimits "GetRoleLimits": Unary, Authenticated, Management, Voters, Reads, Ordinary, Own, Safe, ["admin/role-limits/get"];
        SetRoleLimits "SetRoleLimits": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["admin/role-limits/set"];
        Top "Top": Unary, Authenticated, Management, AnyMember, Reads, Ordinary, Own, Safe, ["admin/top"];
        Health "Health": Unary, Authenticated, Management, AnyMember, Reads, Ordinary, Own, Safe, ["admin/health"];
        EncryptionStatus "EncryptionStatus": Unary, PlatformMonitor, Management, AnyMember, Reads, Ordinary, Own, Safe, ["admin/encryption/status"];
        // Outdated permissions do little harm: the member's settings choose the key, not the caller.
        RotateRootKey "RotateRootKey": Unary, PlatformAdmin, Management, AnyMember, Changes, Administration, Own, Unsafe, ["admin/encryption/rotate"];
        UpgradeStatus "UpgradeStatus": Unary, PlatformMonitor, Management, AnyMember, Reads, Ordinary, Own, Safe, ["admin/upgrade/status"];
        FinalizeUpgrade "FinalizeUpgrade": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Safe, ["admin/upgrade/finalize"];
    }
    "holdfast.admin.v1.Tenants" {
        TenantCreate "TenantCreate": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/create"];
        TenantList "TenantList": Unary, PlatformMonitor, Management, Voters, Reads, Ordinary, Own, Safe, ["tenant/list"];
        TenantUpdate "TenantUpdate": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/update"];
        TenantRename "TenantRename": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/rename"];
        TenantSetMode "TenantSetMode": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/set-mode"];
        TenantDelete "TenantDelete": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/delete"];
        TenantUndelete "TenantUndelete": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/undelete"];
        TenantReset "TenantReset": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Safe, ["tenant/reset"];
        TenantMove "TenantMove": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/move"];
        TenantRegisterClientCas "TenantRegisterClientCas": Unary, PlatformAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/register-client-cas"];
        TenantGetOwn "TenantGetOwn": Unary, Duty(Monitoring), Management, Voters, Reads, Ordinary, Own, Safe, ["tenant/get-own"];
        TenantCertificates "TenantCertificates": Unary, Duty(Monitoring), Management, Voters, Reads, Ordinary, Own, Safe, ["tenant/certificates"];
        TenantSetClientCas "TenantSetClientCas": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/set-client-cas"];
        TenantSetOptionalCertificates "TenantSetOptionalCertificates": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["tenant/set-optional-certificates"];
        TenantAudit "TenantAudit": ServerStream, Duty(Auditor), Management, Voters, Reads, Administration, Own, Safe, ["tenant/audit"];
    }
    "holdfast.admin.v1.Access" {
        AccessExport "AccessExport": Unary, Duty(Auditor), Management, Voters, Reads, Review, Like(Rpc::UserList), Safe, ["access/export"];
        AccessApply "AccessApply": Unary, Duty(Auditor), Management, Voters, MayChange, Administration, Like(Rpc::UserGrantRole), Unsafe, ["access/apply"];
        // Without a time, a repetition would also revoke certificates that were issued in between.
        Revoke "Revoke": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["access/revoke"];
        Unrevoke "Unrevoke": Unary, TenantAdmin, Management, Voters, Changes, Administration, Own, Unsafe, ["access/unrevoke"];
        ListRevocations "ListRevocations": Unary, Duty(Auditor), Management, Voters, Reads, Ordinary, Own, Safe, ["access/revocations"];
        WhoAmI "WhoAmI": Unary, Authenticated, Management, AnyMember, Reads, Ordinary, Own, Safe, ["access/whoami"];
        CanI "CanI": Unary, Authenticated, Management, Voters, Reads, Ordinary, Own, Safe, ["access/can-i"];
        WhoCan "WhoCan": Unary, Duty(Auditor), Management, Voters, Reads, Review, Like(Rpc::UserList), Safe, ["access/who-can"];
    }
    "holdfast.admin.v1.Import" {
        ImportBegin "ImportBegin": Unary, TenantAdmin, ImportControl, Voters, Changes, Administration, Own, Safe, [];
        ImportCommit "ImportCommit": Unary, TenantAdmin, ImportControl, Voters, ChangesKeys, Administration, Own, Unsafe, [];
        ImportFence "ImportFence": Unary, TenantAdmin, ImportControl, Voters, Changes, Administration, Own, Unsafe, [];
        ImportFinish "ImportFinish": Unary, TenantAdmin, ImportControl, Voters, ChangesKeys, Administration, Own, Unsafe, [];
        ImportFollow "ImportFollow": Unary, TenantAdmin, ImportControl, Voters, Changes, Administration, Own, Safe, [];
        ImportLeases "ImportLeases": Unary, TenantAdmin, ImportControl, Voters, Changes, Administration, Own, Unsafe, [];
        ImportRows "ImportRows": Unary, TenantAdmin, KeyWrite, Voters, Changes, Ordinary, Own, Safe, [];
        ImportStage "ImportStage": Unary, TenantAdmin, KeyWrite, Voters, Changes, Ordinary, Own, Unsafe, [];
        ImportStatus "ImportStatus": Unary, TenantAdmin, ImportControl, Voters, Reads, Ordinary, Own, Safe, [];
    }
    "v3lockpb.Lock" {
        Lock "Lock": Unary, KeyScoped, KeyWait, Voters, ChangesKeys, Ordinary, Like(Rpc::Txn), Unsafe, ["lock/lock"];
        Unlock "Unlock": Unary, KeyScoped, KeyWrite, Voters, ChangesKeys, Ordinary, Like(Rpc::Txn), Unsafe, ["lock/unlock"];
    }
    "v3electionpb.Election" {
        Campaign "Campaign": Unary, KeyScoped, KeyWait, Voters, ChangesKeys, Ordinary, Like(Rpc::Txn), Unsafe, ["election/campaign"];
        Proclaim "Proclaim": Unary, KeyScoped, KeyWrite, Voters, ChangesKeys, Ordinary, Like(Rpc::Txn), Unsafe, ["election/proclaim"];
        Leader "Leader": Unary, KeyScoped, KeyRead, Voters, Reads, Ordinary, Like(Rpc::Range), Safe, ["election/leader"];
        Observe "Observe": ServerStream, KeyScoped, KeyRead, Voters, Reads, Ordinary, Like(Rpc::Watch), Safe, ["election/observe"];
        Resign "Resign": Unary, KeyScoped, KeyWrite, Voters, ChangesKeys, Ordinary, Like(Rpc::Txn), Unsafe, ["election/resign"];
    }
}

impl Rpc {
    /// Its properties.
    pub const fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// Its name in audit records and rules: `KV/Put` for `/etcdserverpb.KV/Put`.
    pub fn short_name(self) -> &'static str {
        let path = self.row().path;
        path.rsplit_once('.').map_or(path, |(_, name)| name)
    }

    /// The first RPC with this [`Rpc::short_name`].
    pub fn from_short_name(name: &[u8]) -> Option<Rpc> {
        let mut all = Rpc::ALL.iter().copied();
        all.find(|rpc| {
            let package = rpc.row().path.as_bytes().strip_suffix(name);
            package.is_some_and(|it| it.ends_with(b".")) && rpc.short_name().len() == name.len()
        })
    }

    /// The first RPC for which tonic generates a method of this name: `Rpc::HashKv` for `hash_kv`.
    ///
    /// # Panics
    /// There is none. Call it in a `const` block, so that this is an error of compilation.
    pub const fn of_client_method(name: &str) -> Rpc {
        let mut at = 0;
        while !is_snake_case_of(name.as_bytes(), ROWS[at].method.as_bytes()) {
            at += 1;
        }
        Rpc::ALL[at]
    }
}

const fn is_snake_case_of(snake: &[u8], camel: &[u8]) -> bool {
    match (snake, camel) {
        ([b'_', snake @ ..], _) => is_snake_case_of(snake, camel),
        ([a, snake @ ..], [b, camel @ ..]) => {
            a.eq_ignore_ascii_case(b) && is_snake_case_of(snake, camel)
        }
        _ => snake.is_empty() && camel.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rpc_is_found_by_exactly_its_names() {
        for rpc in Rpc::ALL {
            assert_eq!(Rpc::from_path(rpc.row().path), Some(*rpc));
            let found = Rpc::from_short_name(rpc.short_name().as_bytes());
            assert_eq!(found.map(Rpc::short_name), Some(rpc.short_name()));
        }
        for name in [
            "",
            "/",
            "Put",
            "V/Put",
            "KV/put",
            "etcdserverpb.KV/Put",
            "v1.Admin/Top",
        ] {
            assert_eq!(Rpc::from_path(name), None, "{name:?}");
            assert_eq!(Rpc::from_short_name(name.as_bytes()), None, "{name:?}");
        }
        assert_eq!(Rpc::of_client_method("hash_kv"), Rpc::HashKv);
        assert_eq!(Rpc::of_client_method("hash"), Rpc::Hash);
    }

    #[test]
    fn a_read_may_be_repeated_and_only_a_read_is_left_unrecorded() {
        for row in &ROWS {
            assert!(row.effect != Reads || row.retry == Safe, "{row:?}");
            assert!(row.audit != Periodic || row.effect == Reads, "{row:?}");
        }
    }
}
