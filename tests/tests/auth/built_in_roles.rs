//! What each built-in role gets from every RPC, in `default` and in another tenant.

use super::{
    rpc_table::{Need, refusable},
    rpcs::{call, permitted, with_code},
};
use holdfast_proto::{
    admin::{AccessApplyRequest, HealthResponse, SetLimitsRequest, admin_client::AdminClient},
    etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction},
};
use holdfast_tests::{
    Guarded, Kind, Raw, ServerOptions,
    access::{merging, spec, user},
    denied, holdfast_only,
    security::audit::Audited,
};
use prost::Message;
use tonic::Status;

/// Each role, and the methods that it adds to those of every user.
const ROLES: [(&str, &[&str]); 4] = [
    ("holdfast:backup", &["Snapshot", "Hash", "HashKV"]),
    ("holdfast:maintenance", &["Compact", "Defragment"]),
    ("holdfast:monitoring", &["Top", "TenantGetOwn"]),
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
        ],
    ),
];

#[track_caller]
fn served_if<T: std::fmt::Debug>(is_allowed: bool, answer: Result<T, Status>) {
    if is_allowed {
        answer.unwrap();
    } else {
        denied(answer);
    }
}

/// Makes `role` the only role of the user `u`, and logs in.
async fn holder(guarded: &Guarded, role: &str) -> Raw {
    let request = merging(spec(vec![], vec![user("u", &[role])]));
    guarded.root.access_apply(request).await.unwrap();
    guarded.login("u").await
}

async fn check_table(options: ServerOptions, is_default: bool) {
    let audited = Audited::start_with(options, "", &[]).await;
    let guarded = &audited.guarded;
    for name in ["u", "somebody"] {
        guarded.add_user(name, &[]).await;
    }
    for (role, methods) in ROLES {
        let client = holder(guarded, role).await;
        let before = guarded.root.access_export().await;
        let sees_platform = is_default && role == "holdfast:monitoring";
        for row in refusable() {
            eprintln!("{role}: {}", row.path);
            let method = row.path.rsplit('/').next().unwrap();
            let is_added = methods.contains(&method)
                || (sees_platform
                    && matches!(method, "TenantList" | "EncryptionStatus" | "UpgradeStatus"));
            let answer = with_code(&row, call(&client, &row).await);
            match row.need {
                Need::Nothing | Need::User => permitted(row.path, answer),
                Need::Keys | Need::Root => served_if(is_added, answer),
            }
        }
        check_variants(&client, role, sees_platform).await;
        assert_eq!(guarded.root.access_export().await, before);
    }
    assert_eq!(guarded.root.revision().await, 1);
}

/// The RPCs for which the rights depend on the request, or the response on the rights.
async fn check_variants(client: &Raw, role: &str, sees_platform: bool) {
    for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
        let request = AlarmRequest {
            action: action.into(),
            member_id: 0,
            alarm: AlarmType::Nospace.into(),
        };
        served_if(role == "holdfast:maintenance", client.alarm(request).await);
    }
    let diff = AccessApplyRequest {
        dry_run: true,
        ..merging(spec(vec![], vec![user("u", &["root"])]))
    };
    served_if(role == "holdfast:auditor", client.access_apply(diff).await);
    denied(client.can_i("somebody", (Kind::Read, "a", "")).await);
    let health = client.call_anything("/holdfast.admin.v1.Admin/Health", Default::default());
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
        let guarded = Guarded::start_with(options).await;
        guarded.add_user("u", &[]).await;
        let roles = ROLES.map(|(role, _)| role);
        for role in roles {
            let client = holder(&guarded, role).await;
            let before = guarded.root.access_export().await;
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
            assert_eq!(guarded.root.access_export().await, before);
        }
    }
}
