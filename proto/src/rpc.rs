//! The RPCs of the API as an enum, for routing, policies, metrics and the audit log.

/// How an RPC streams: the label `grpc_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcKind {
    /// One request, one response.
    Unary,
    /// One request, a stream of responses.
    ServerStream,
    /// Streams in both directions.
    BidiStream,
}

impl RpcKind {
    /// The value of the label `grpc_type`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

macro_rules! rpcs {
    ($($variant:ident = $kind:ident $service:literal $method:literal;)*) => {
        /// An RPC of etcd's API. Calls of RPCs that are not implemented are counted too, as
        /// `Unimplemented`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Rpc {
            $(
                #[doc = concat!("`", $service, "/", $method, "`")]
                $variant,
            )*
        }

        impl Rpc {
            /// All RPCs, indexed by their discriminant.
            pub const ALL: &'static [Rpc] = &[$(Rpc::$variant,)*];

            /// The HTTP/2 path, `/service/method`.
            pub fn path(self) -> &'static str {
                match self {
                    $(Rpc::$variant => concat!("/", $service, "/", $method),)*
                }
            }

            /// The RPC with this path.
            pub fn from_path(path: &str) -> Option<Rpc> {
                $(
                    const $variant: &str = concat!("/", $service, "/", $method);
                )*
                match path {
                    $($variant => Some(Rpc::$variant),)*
                    _ => None,
                }
            }

            /// The label `grpc_service`.
            pub fn service(self) -> &'static str {
                match self {
                    $(Rpc::$variant => $service,)*
                }
            }

            /// The label `grpc_method`.
            pub fn method(self) -> &'static str {
                match self {
                    $(Rpc::$variant => $method,)*
                }
            }

            /// How the RPC streams.
            pub fn kind(self) -> RpcKind {
                match self {
                    $(Rpc::$variant => RpcKind::$kind,)*
                }
            }
        }
    };
}

#[expect(
    non_upper_case_globals,
    reason = "the macro names each path's constant after its variant"
)]
mod table {
    use super::RpcKind;

    rpcs! {
        Range = Unary "etcdserverpb.KV" "Range";
        RangeStream = ServerStream "etcdserverpb.KV" "RangeStream";
        Put = Unary "etcdserverpb.KV" "Put";
        DeleteRange = Unary "etcdserverpb.KV" "DeleteRange";
        Txn = Unary "etcdserverpb.KV" "Txn";
        Compact = Unary "etcdserverpb.KV" "Compact";
        Watch = BidiStream "etcdserverpb.Watch" "Watch";
        LeaseGrant = Unary "etcdserverpb.Lease" "LeaseGrant";
        LeaseRevoke = Unary "etcdserverpb.Lease" "LeaseRevoke";
        LeaseKeepAlive = BidiStream "etcdserverpb.Lease" "LeaseKeepAlive";
        LeaseTimeToLive = Unary "etcdserverpb.Lease" "LeaseTimeToLive";
        LeaseLeases = Unary "etcdserverpb.Lease" "LeaseLeases";
        MemberAdd = Unary "etcdserverpb.Cluster" "MemberAdd";
        MemberRemove = Unary "etcdserverpb.Cluster" "MemberRemove";
        MemberUpdate = Unary "etcdserverpb.Cluster" "MemberUpdate";
        MemberList = Unary "etcdserverpb.Cluster" "MemberList";
        MemberPromote = Unary "etcdserverpb.Cluster" "MemberPromote";
        Alarm = Unary "etcdserverpb.Maintenance" "Alarm";
        Status = Unary "etcdserverpb.Maintenance" "Status";
        Defragment = Unary "etcdserverpb.Maintenance" "Defragment";
        Hash = Unary "etcdserverpb.Maintenance" "Hash";
        HashKv = Unary "etcdserverpb.Maintenance" "HashKV";
        Snapshot = ServerStream "etcdserverpb.Maintenance" "Snapshot";
        MoveLeader = Unary "etcdserverpb.Maintenance" "MoveLeader";
        Downgrade = Unary "etcdserverpb.Maintenance" "Downgrade";
        AuthEnable = Unary "etcdserverpb.Auth" "AuthEnable";
        AuthDisable = Unary "etcdserverpb.Auth" "AuthDisable";
        AuthStatus = Unary "etcdserverpb.Auth" "AuthStatus";
        Authenticate = Unary "etcdserverpb.Auth" "Authenticate";
        UserAdd = Unary "etcdserverpb.Auth" "UserAdd";
        UserGet = Unary "etcdserverpb.Auth" "UserGet";
        UserList = Unary "etcdserverpb.Auth" "UserList";
        UserDelete = Unary "etcdserverpb.Auth" "UserDelete";
        UserChangePassword = Unary "etcdserverpb.Auth" "UserChangePassword";
        UserGrantRole = Unary "etcdserverpb.Auth" "UserGrantRole";
        UserRevokeRole = Unary "etcdserverpb.Auth" "UserRevokeRole";
        RoleAdd = Unary "etcdserverpb.Auth" "RoleAdd";
        RoleGet = Unary "etcdserverpb.Auth" "RoleGet";
        RoleList = Unary "etcdserverpb.Auth" "RoleList";
        RoleDelete = Unary "etcdserverpb.Auth" "RoleDelete";
        RoleGrantPermission = Unary "etcdserverpb.Auth" "RoleGrantPermission";
        RoleRevokePermission = Unary "etcdserverpb.Auth" "RoleRevokePermission";
        HealthCheck = Unary "grpc.health.v1.Health" "Check";
        HealthWatch = ServerStream "grpc.health.v1.Health" "Watch";
        Reflection = BidiStream "grpc.reflection.v1.ServerReflection" "ServerReflectionInfo";
        ReflectionAlpha = BidiStream "grpc.reflection.v1alpha.ServerReflection" "ServerReflectionInfo";
        RotateTokenKey = Unary "holdfast.admin.v1.Admin" "RotateTokenKey";
        ListTokenKeys = Unary "holdfast.admin.v1.Admin" "ListTokenKeys";
        UpgradeProfile = Unary "holdfast.admin.v1.Admin" "UpgradeProfile";
        GetUserLimits = Unary "holdfast.admin.v1.Admin" "GetUserLimits";
        SetUserLimits = Unary "holdfast.admin.v1.Admin" "SetUserLimits";
        GetRoleLimits = Unary "holdfast.admin.v1.Admin" "GetRoleLimits";
        SetRoleLimits = Unary "holdfast.admin.v1.Admin" "SetRoleLimits";
        Top = Unary "holdfast.admin.v1.Admin" "Top";
        Health = Unary "holdfast.admin.v1.Admin" "Health";
        EncryptionStatus = Unary "holdfast.admin.v1.Admin" "EncryptionStatus";
        RotateRootKey = Unary "holdfast.admin.v1.Admin" "RotateRootKey";
        UpgradeStatus = Unary "holdfast.admin.v1.Admin" "UpgradeStatus";
        FinalizeUpgrade = Unary "holdfast.admin.v1.Admin" "FinalizeUpgrade";
        TenantCreate = Unary "holdfast.admin.v1.Tenants" "TenantCreate";
        TenantList = Unary "holdfast.admin.v1.Tenants" "TenantList";
        TenantUpdate = Unary "holdfast.admin.v1.Tenants" "TenantUpdate";
        TenantRename = Unary "holdfast.admin.v1.Tenants" "TenantRename";
        TenantSetMode = Unary "holdfast.admin.v1.Tenants" "TenantSetMode";
        TenantDelete = Unary "holdfast.admin.v1.Tenants" "TenantDelete";
        TenantUndelete = Unary "holdfast.admin.v1.Tenants" "TenantUndelete";
        TenantReset = Unary "holdfast.admin.v1.Tenants" "TenantReset";
        TenantMove = Unary "holdfast.admin.v1.Tenants" "TenantMove";
        TenantRegisterClientCas = Unary "holdfast.admin.v1.Tenants" "TenantRegisterClientCas";
        TenantGetOwn = Unary "holdfast.admin.v1.Tenants" "TenantGetOwn";
        TenantCertificates = Unary "holdfast.admin.v1.Tenants" "TenantCertificates";
        TenantSetClientCas = Unary "holdfast.admin.v1.Tenants" "TenantSetClientCas";
        TenantAudit = ServerStream "holdfast.admin.v1.Tenants" "TenantAudit";
        AccessExport = Unary "holdfast.admin.v1.Access" "AccessExport";
        AccessApply = Unary "holdfast.admin.v1.Access" "AccessApply";
        Revoke = Unary "holdfast.admin.v1.Access" "Revoke";
        Unrevoke = Unary "holdfast.admin.v1.Access" "Unrevoke";
        ListRevocations = Unary "holdfast.admin.v1.Access" "ListRevocations";
        WhoAmI = Unary "holdfast.admin.v1.Access" "WhoAmI";
        CanI = Unary "holdfast.admin.v1.Access" "CanI";
        WhoCan = Unary "holdfast.admin.v1.Access" "WhoCan";
        ImportBegin = Unary "holdfast.admin.v1.Import" "ImportBegin";
        ImportCommit = Unary "holdfast.admin.v1.Import" "ImportCommit";
        ImportFence = Unary "holdfast.admin.v1.Import" "ImportFence";
        ImportFinish = Unary "holdfast.admin.v1.Import" "ImportFinish";
        ImportFollow = Unary "holdfast.admin.v1.Import" "ImportFollow";
        ImportLeases = Unary "holdfast.admin.v1.Import" "ImportLeases";
        ImportRows = Unary "holdfast.admin.v1.Import" "ImportRows";
        ImportStage = Unary "holdfast.admin.v1.Import" "ImportStage";
        ImportStatus = Unary "holdfast.admin.v1.Import" "ImportStatus";
        Lock = Unary "v3lockpb.Lock" "Lock";
        Unlock = Unary "v3lockpb.Lock" "Unlock";
        Campaign = Unary "v3electionpb.Election" "Campaign";
        Proclaim = Unary "v3electionpb.Election" "Proclaim";
        Leader = Unary "v3electionpb.Election" "Leader";
        Observe = ServerStream "v3electionpb.Election" "Observe";
        Resign = Unary "v3electionpb.Election" "Resign";
    }
}

pub use table::Rpc;

/// etcd's names of the status codes, indexed by code.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rpc_is_found_by_exactly_its_path() {
        for (position, rpc) in Rpc::ALL.iter().enumerate() {
            assert_eq!(*rpc as usize, position);
            assert_eq!(Rpc::from_path(rpc.path()), Some(*rpc));
            assert_eq!(rpc.path(), format!("/{}/{}", rpc.service(), rpc.method()));
        }
        for path in [
            "",
            "/",
            "/etcdserverpb.KV/",
            "/etcdserverpb.KV/put",
            "etcdserverpb.KV/Put",
        ] {
            assert_eq!(Rpc::from_path(path), None, "{path:?}");
        }
    }

    #[test]
    fn the_names_of_status_codes_are_indexed_by_code() {
        for (number, name) in CODES.iter().enumerate() {
            let code = tonic::Code::from_i32(number as i32);
            assert_eq!(code as i32 as usize, number);
            // tonic and grpc-go spell `Canceled` differently.
            let known = format!("{code:?}").replace("Cancelled", "Canceled");
            assert!(known.eq_ignore_ascii_case(name), "{known} {name}");
        }
    }
}
