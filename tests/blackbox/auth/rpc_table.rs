//! A valid request for every RPC, and who may send it.

use bytes::Bytes;
use holdfast_harness::{
    Kind,
    access::{merging, permission, spec, user},
    is_reference, watch_key,
    wire::{IntoOp, always, b, del, get, put},
};
use holdfast_proto::rpc::{Policy, Rpc};
use holdfast_proto::{
    admin, authpb, etcdserverpb as pb, health, v3electionpb as election, v3lockpb as lock,
};
use prost::Message;

pub(super) const REFLECTION: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// The `ServerReflectionRequest` that lists the services.
#[derive(Message)]
struct ListServices {
    #[prost(string, tag = "7")]
    pattern: String,
}

/// Who may call a method with the request in its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// Anybody.
    Nothing,
    /// Any user.
    User,
    /// A user with permissions on keys.
    Keys,
    /// Role `root`.
    Root,
}

/// One RPC: its gRPC path, who may call it, and an encoded request.
pub(super) struct Row {
    pub(super) path: &'static str,
    pub(super) need: Need,
    pub(super) message: Bytes,
}

fn row(path: &'static str, need: Need, message: impl Message) -> Row {
    let message = message.encode_to_vec().into();
    Row {
        path,
        need,
        message,
    }
}

/// A request for each method but Observe. The one that disables authentication is last. A method
/// without a row below gets an empty request, and must behave as its policy says.
pub(super) fn rows() -> Vec<Row> {
    let listed = valid_rows();
    let is_missing = |rpc: &&Rpc| {
        let is_listed = listed.iter().any(|row| row.path == rpc.row().path);
        !is_listed && **rpc != Rpc::Observe
    };
    let missing = Rpc::ALL.iter().filter(is_missing).map(|rpc| {
        let need = match rpc.row().policy {
            Policy::Public => Need::Nothing,
            Policy::Authenticated => Need::User,
            Policy::KeyScoped => Need::Keys,
            _ => Need::Root,
        };
        row(rpc.row().path, need, ())
    });
    Vec::from_iter(missing).into_iter().chain(listed).collect()
}

/// Valid requests, with callers that are stated independently of the server's table.
///
/// The ids 404 name a lease or member that does not exist. A permitted call may fail for such a
/// reason, because the tests only check whether the caller is refused.
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn valid_rows() -> Vec<Row> {
    use Need::{Keys, Nothing, Root, User};
    let name = || "somebody".to_owned();
    let create = pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(watch_key(
            "a",
        ))),
    };
    let leader = || election::LeaderKey {
        name: b("e"),
        key: b("e/1"),
        rev: 1,
        lease: 1,
    };
    let mut rows = vec![
        row("/etcdserverpb.KV/Range", Keys, get("a")),
        row("/etcdserverpb.KV/RangeStream", Keys, get("a")),
        row("/etcdserverpb.KV/Put", Keys, put("a", "1")),
        row("/etcdserverpb.KV/DeleteRange", Keys, del("a")),
        row("/etcdserverpb.KV/Txn", Keys, always(vec![get("a").op()])),
        row(
            "/etcdserverpb.KV/Compact",
            Root,
            pb::CompactionRequest {
                revision: 1,
                physical: false,
            },
        ),
        row("/etcdserverpb.Watch/Watch", Keys, create),
        row(
            "/etcdserverpb.Lease/LeaseGrant",
            User,
            pb::LeaseGrantRequest { ttl: 60, id: 0 },
        ),
        row(
            "/etcdserverpb.Lease/LeaseRevoke",
            User,
            pb::LeaseRevokeRequest { id: 404 },
        ),
        row(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            User,
            pb::LeaseKeepAliveRequest { id: 404 },
        ),
        row(
            "/etcdserverpb.Lease/LeaseTimeToLive",
            User,
            pb::LeaseTimeToLiveRequest {
                id: 404,
                keys: true,
            },
        ),
        row(
            "/etcdserverpb.Lease/LeaseLeases",
            User,
            pb::LeaseLeasesRequest {},
        ),
        row(
            "/etcdserverpb.Cluster/MemberAdd",
            Root,
            pb::MemberAddRequest {
                peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
                is_learner: true,
            },
        ),
        row(
            "/etcdserverpb.Cluster/MemberRemove",
            Root,
            pb::MemberRemoveRequest { id: 404 },
        ),
        row(
            "/etcdserverpb.Cluster/MemberUpdate",
            Root,
            pb::MemberUpdateRequest {
                id: 404,
                peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
            },
        ),
        row(
            "/etcdserverpb.Cluster/MemberList",
            User,
            pb::MemberListRequest { linearizable: true },
        ),
        row(
            "/etcdserverpb.Cluster/MemberPromote",
            Root,
            pb::MemberPromoteRequest { id: 404 },
        ),
        row(
            "/etcdserverpb.Maintenance/Alarm",
            User,
            pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Get.into(),
                ..Default::default()
            },
        ),
        row(
            "/etcdserverpb.Maintenance/Status",
            User,
            pb::StatusRequest {},
        ),
        row(
            "/etcdserverpb.Maintenance/Defragment",
            Root,
            pb::DefragmentRequest {},
        ),
        row("/etcdserverpb.Maintenance/Hash", Root, pb::HashRequest {}),
        row(
            "/etcdserverpb.Maintenance/HashKV",
            Root,
            pb::HashKvRequest { revision: 0 },
        ),
        row(
            "/etcdserverpb.Maintenance/Snapshot",
            Root,
            pb::SnapshotRequest {},
        ),
        row(
            "/etcdserverpb.Maintenance/MoveLeader",
            Root,
            pb::MoveLeaderRequest { target_id: 404 },
        ),
        row(
            "/etcdserverpb.Maintenance/Downgrade",
            Root,
            pb::DowngradeRequest {
                action: pb::downgrade_request::DowngradeAction::Validate.into(),
                version: "3.6.0".to_owned(),
            },
        ),
        row(
            "/etcdserverpb.Auth/AuthEnable",
            Root,
            pb::AuthEnableRequest {},
        ),
        row(
            "/etcdserverpb.Auth/AuthStatus",
            Nothing,
            pb::AuthStatusRequest {},
        ),
        row(
            "/etcdserverpb.Auth/Authenticate",
            Nothing,
            pb::AuthenticateRequest {
                name: "u".to_owned(),
                password: holdfast_harness::password_of("u"),
            },
        ),
        row(
            "/etcdserverpb.Auth/UserAdd",
            Root,
            pb::AuthUserAddRequest {
                name: name(),
                password: "a long password".to_owned(),
                ..Default::default()
            },
        ),
        row(
            "/etcdserverpb.Auth/UserGet",
            Root,
            pb::AuthUserGetRequest { name: name() },
        ),
        row(
            "/etcdserverpb.Auth/UserList",
            Root,
            pb::AuthUserListRequest {},
        ),
        row(
            "/etcdserverpb.Auth/UserChangePassword",
            Root,
            pb::AuthUserChangePasswordRequest {
                name: name(),
                password: "another long password".to_owned(),
                ..Default::default()
            },
        ),
        row(
            "/etcdserverpb.Auth/RoleAdd",
            Root,
            pb::AuthRoleAddRequest { name: name() },
        ),
        row(
            "/etcdserverpb.Auth/RoleGet",
            Root,
            pb::AuthRoleGetRequest { role: name() },
        ),
        row(
            "/etcdserverpb.Auth/RoleList",
            Root,
            pb::AuthRoleListRequest {},
        ),
        row(
            "/etcdserverpb.Auth/UserGrantRole",
            Root,
            pb::AuthUserGrantRoleRequest {
                user: name(),
                role: name(),
            },
        ),
        row(
            "/etcdserverpb.Auth/UserRevokeRole",
            Root,
            pb::AuthUserRevokeRoleRequest {
                name: name(),
                role: name(),
            },
        ),
        row(
            "/etcdserverpb.Auth/RoleGrantPermission",
            Root,
            pb::AuthRoleGrantPermissionRequest {
                name: name(),
                perm: Some(authpb::Permission {
                    perm_type: Kind::Read.into(),
                    key: b("a"),
                    range_end: Bytes::new(),
                }),
            },
        ),
        row(
            "/etcdserverpb.Auth/RoleRevokePermission",
            Root,
            pb::AuthRoleRevokePermissionRequest {
                role: name(),
                key: b("a"),
                range_end: Bytes::new(),
            },
        ),
        row(
            "/etcdserverpb.Auth/RoleDelete",
            Root,
            pb::AuthRoleDeleteRequest { role: name() },
        ),
        row(
            "/etcdserverpb.Auth/UserDelete",
            Root,
            pb::AuthUserDeleteRequest { name: name() },
        ),
        row(
            "/v3lockpb.Lock/Lock",
            Keys,
            lock::LockRequest {
                name: b("l"),
                lease: 404,
            },
        ),
        row(
            "/v3lockpb.Lock/Unlock",
            Keys,
            lock::UnlockRequest { key: b("l") },
        ),
        row(
            "/v3electionpb.Election/Campaign",
            Keys,
            election::CampaignRequest {
                name: b("e"),
                lease: 404,
                value: b("v"),
            },
        ),
        row(
            "/v3electionpb.Election/Proclaim",
            Keys,
            election::ProclaimRequest {
                leader: Some(leader()),
                value: b("v"),
            },
        ),
        row(
            "/v3electionpb.Election/Leader",
            Keys,
            election::LeaderRequest { name: b("e") },
        ),
        row(
            "/v3electionpb.Election/Resign",
            Keys,
            election::ResignRequest {
                leader: Some(leader()),
            },
        ),
        row(
            "/grpc.health.v1.Health/Check",
            Nothing,
            health::HealthCheckRequest::default(),
        ),
        row(
            "/grpc.health.v1.Health/Watch",
            Nothing,
            health::HealthCheckRequest::default(),
        ),
    ];
    rows.push(row(
        "/holdfast.admin.v1.Admin/ListTokenKeys",
        Root,
        admin::ListTokenKeysRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Admin/RotateTokenKey",
        Root,
        admin::RotateTokenKeyRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Admin/GetUserLimits",
        Root,
        admin::GetLimitsRequest { name: name() },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Admin/SetUserLimits",
        Root,
        admin::SetLimitsRequest {
            name: name(),
            ..Default::default()
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Admin/GetRoleLimits",
        Root,
        admin::GetLimitsRequest { name: name() },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Admin/SetRoleLimits",
        Root,
        admin::SetLimitsRequest {
            name: name(),
            ..Default::default()
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Admin/Top",
        Root,
        admin::TopRequest::default(),
    ));
    rows.push(row("/holdfast.admin.v1.Admin/Health", User, ()));
    rows.push(row("/holdfast.admin.v1.Admin/EncryptionStatus", Root, ()));
    rows.push(row("/holdfast.admin.v1.Admin/RotateRootKey", Root, ()));
    rows.push(row("/holdfast.admin.v1.Admin/UpgradeStatus", Root, ()));
    rows.push(row("/holdfast.admin.v1.Admin/FinalizeUpgrade", Root, ()));
    rows.push(row(
        "/holdfast.admin.v1.Admin/UpgradeProfile",
        Root,
        admin::UpgradeProfileRequest { check_only: true },
    ));
    // The source is too long on purpose: an import that began would refuse the calls of the other
    // rows.
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportBegin",
        Root,
        admin::ImportBeginRequest {
            source: "x".repeat(257),
            source_compacted: 0,
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportCommit",
        Root,
        admin::ImportCommitRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportFence",
        Root,
        admin::ImportFenceRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportFinish",
        Root,
        admin::ImportFinishRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportFollow",
        Root,
        admin::ImportFollowRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportLeases",
        Root,
        admin::ImportLeasesRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportRows",
        Root,
        admin::ImportRowsRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportStage",
        Root,
        admin::ImportStageRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Import/ImportStatus",
        Root,
        admin::ImportStatusRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantCreate",
        Root,
        admin::TenantCreateRequest {
            name: name(),
            ..Default::default()
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantList",
        Root,
        admin::TenantListRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantUpdate",
        Root,
        admin::TenantUpdateRequest {
            name: name(),
            ..Default::default()
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantRename",
        Root,
        admin::TenantRenameRequest {
            name: name(),
            new_name: name(),
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantSetMode",
        Root,
        admin::TenantSetModeRequest {
            name: name(),
            mode: 1,
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantDelete",
        Root,
        admin::TenantDeleteRequest {
            name: name(),
            ..Default::default()
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantUndelete",
        Root,
        admin::TenantUndeleteRequest { name: name() },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantReset",
        Root,
        admin::TenantResetRequest {
            name: name(),
            last_revision: 0,
            force: false,
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantMove",
        Root,
        admin::TenantMoveRequest {
            name: name(),
            action: admin::MoveAction::Abort.into(),
            ..Default::default()
        },
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantRegisterClientCas",
        Root,
        admin::TenantRegisterClientCasRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantCertificates",
        Root,
        admin::TenantCertificatesRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantGetOwn",
        Root,
        admin::TenantGetOwnRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantSetClientCas",
        Root,
        admin::TenantSetClientCasRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantSetOptionalCertificates",
        Root,
        admin::TenantSetOptionalCertificatesRequest::default(),
    ));
    rows.push(row(
        "/holdfast.admin.v1.Tenants/TenantAudit",
        Root,
        admin::TenantAuditRequest::default(),
    ));
    let read = || Some(permission((Kind::Read, "a", "")));
    rows.extend([
        row("/holdfast.admin.v1.Access/AccessExport", Root, ()),
        row(
            "/holdfast.admin.v1.Access/AccessApply",
            Root,
            merging(spec(vec![], vec![user(&name(), &[])])),
        ),
        row("/holdfast.admin.v1.Access/Revoke", Root, ()),
        row("/holdfast.admin.v1.Access/Unrevoke", Root, ()),
        row("/holdfast.admin.v1.Access/ListRevocations", Root, ()),
        row("/holdfast.admin.v1.Access/WhoAmI", User, ()),
        row(
            "/holdfast.admin.v1.Access/CanI",
            User,
            admin::CanIRequest {
                permission: read(),
                user: String::new(),
            },
        ),
        row(
            "/holdfast.admin.v1.Access/WhoCan",
            Root,
            admin::WhoCanRequest { permission: read() },
        ),
    ]);
    for path in REFLECTION {
        let pattern = "*".to_owned();
        rows.push(row(path, User, ListServices { pattern }));
    }
    rows.push(row(
        "/etcdserverpb.Auth/AuthDisable",
        Root,
        pb::AuthDisableRequest {},
    ));
    rows
}

/// Observe, which waits for events if it is permitted. So only its errors can be tested here.
pub(super) fn observe() -> Row {
    let request = election::LeaderRequest { name: b("e") };
    row("/v3electionpb.Election/Observe", Need::Keys, request)
}

/// All rows whose method returns an error when it is denied. (etcd ends a denied Observe without an
/// error.)
pub(super) fn refusable() -> Vec<Row> {
    let mut rows = rows();
    rows.extend((!is_reference()).then(observe));
    rows
}
