//! Checks which RPCs each built-in role may call, in `default` and in another tenant.

use super::{
    rpc_table::{Need, refusable},
    rpcs::{call, permitted, with_code},
};
use holdfast_harness::{
    AuthServer, Kind, Raw, ServerOptions,
    access::{merging, spec, user},
    denied, holdfast_only,
    security::audit::AuditedServer,
};
use holdfast_proto::{
    admin::{AccessApplyRequest, HealthResponse, SetLimitsRequest, admin_client::AdminClient},
    etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
};
use prost::Message;
use tonic::Status;

/// Each role, and the methods that it adds to those of every user.
const ROLES: [(&str, &[&str]); 4] = [
    ("holdfast:backup", &["Snapshot", "Hash", "HashKV"]),
    ("holdfast:maintenance", &["Compact", "Defragment"]),
    (
        "holdfast:monitoring",
        &["Top", "TenantGetOwn", "TenantCertificates"],
    ),
    (
        "holdfast:auditor",
        &[
            "TenantAudit",
            "UserList",
            "UserGet",
            "RoleList",
            "RoleGet",
            "GetUserLimits",
            "GetRoleLimits",
            "AccessExport",
            "ListRevocations",
            "WhoCan",
        ],
    ),
];

#[track_caller]
fn assert_served_if<T: std::fmt::Debug>(is_allowed: bool, response: Result<T, Status>) {
    if is_allowed {
        response.unwrap();
    } else {
        denied(response);
    }
}

/// Makes `role` the only role of the user `u`, and logs in.
async fn login_with_role(auth_server: &AuthServer, role: &str) -> Raw {
    let request = merging(spec(vec![], vec![user("u", &[role])]));
    auth_server.root.access_apply(request).await.unwrap();
    auth_server.login("u").await
}

/// Calls every RPC with each role. `is_default` says whether `options` select the tenant `default`,
/// where the monitoring role also sees the platform.
async fn check_table(options: ServerOptions, is_default: bool) {
    let audited = AuditedServer::start_with(options, "", &[]).await;
    let auth_server = &audited.auth_server;
    for name in ["u", "somebody"] {
        auth_server.add_user(name, &[]).await;
    }
    for (role, methods) in ROLES {
        let client = login_with_role(auth_server, role).await;
        let before = auth_server.root.access_export().await;
        let sees_platform = is_default && role == "holdfast:monitoring";
        for row in refusable() {
            eprintln!("{role}: {}", row.path);
            let method = row.path.rsplit('/').next().unwrap();
            let is_added = methods.contains(&method)
                || (sees_platform
                    && matches!(method, "TenantList" | "EncryptionStatus" | "UpgradeStatus"));
            let response = with_code(&row, call(&client, &row).await);
            match row.need {
                Need::Nothing | Need::User => permitted(row.path, response),
                Need::Keys | Need::Root => assert_served_if(is_added, response),
            }
        }
        check_variants(&client, role, sees_platform).await;
        assert_eq!(auth_server.root.access_export().await, before);
    }
    assert_eq!(auth_server.root.revision().await, 1);
}

/// The RPCs for which the rights depend on the request, or the response on the rights.
async fn check_variants(client: &Raw, role: &str, sees_platform: bool) {
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        let request = AlarmRequest {
            action: action.into(),
            member_id: 0,
            alarm: AlarmType::Nospace.into(),
        };
        assert_served_if(role == "holdfast:maintenance", client.alarm(request).await);
    }
    let diff = AccessApplyRequest {
        dry_run: true,
        ..merging(spec(vec![], vec![user("u", &["root"])]))
    };
    assert_served_if(role == "holdfast:auditor", client.access_apply(diff).await);
    let of_another = client.can_i("somebody", (Kind::Read, "a", "")).await;
    assert_served_if(role == "holdfast:auditor", of_another);
    let health = client.call_by_path("/holdfast.admin.v1.Admin/Health", Default::default());
    let health = HealthResponse::decode(health.await.unwrap().unwrap()).unwrap();
    assert_eq!(health.platform.is_some(), sees_platform, "{role}");
    assert_eq!(client.who_am_i().await.unwrap().roles, [role]);
}

#[tokio::test]
async fn a_built_in_role_gets_only_its_rpcs_in_a_tenant() {
    holdfast_only!();
    Box::pin(check_table(ServerOptions::new(), false)).await;
}

#[tokio::test]
async fn a_built_in_role_gets_only_its_rpcs_in_default() {
    holdfast_only!();
    Box::pin(check_table(ServerOptions::platform(), true)).await;
}

/// Users may call some of these RPCs about themselves, which the table does not try.
#[tokio::test]
async fn no_built_in_role_can_raise_its_rights() {
    holdfast_only!();
    for options in [ServerOptions::new(), ServerOptions::platform()] {
        let auth_server = AuthServer::start_with(options).await;
        auth_server.add_user("u", &[]).await;
        let roles = ROLES.map(|(role, _)| role);
        for role in roles {
            let client = login_with_role(&auth_server, role).await;
            let before = auth_server.root.access_export().await;
            for wanted in roles
                .into_iter()
                .chain(["u", "root", "holdfast:platform-admin"])
            {
                denied(client.user_grant_role("u", wanted).await);
                let request = merging(spec(vec![], vec![user("u", &[wanted])]));
                denied(client.access_apply(request).await);
            }
            denied(client.role_grant(role, (Kind::Readwrite, "a", "")).await);
            denied(client.change_password("root", "a known password").await);
            denied(client.user_revoke_role("root", "root").await);
            let weight = |name: &str| SetLimitsRequest {
                name: name.to_owned(),
                limits: [("weight".to_owned(), 7)].into(),
                reset_limits: Vec::new(),
            };
            let mut admin = AdminClient::new(client.carrier.clone());
            denied(admin.set_user_limits(weight("u")).await);
            denied(admin.set_role_limits(weight(role)).await);
            assert_eq!(auth_server.root.access_export().await, before);
        }
    }
}
