//! Every path of the gateway, and its description in `/openapi.json`.

use super::{
    client::{Client, json_of},
    start,
};
use holdfast_harness::{all_methods, free_port, holdfast_only, is_reference};
use holdfast_proto::rpc::{Policy, Rpc};
use serde_json::Value;
use std::collections::BTreeSet;

/// Who may call a path with the body in its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum Need {
    Nothing,
    /// Any user.
    User,
    /// A user with permissions on keys.
    Keys,
    Root,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// Below `/v3/`.
    pub(crate) path: &'static str,
    /// Service and method.
    pub(crate) rpc: &'static str,
    pub(crate) need: Need,
    pub(crate) body: &'static str,
}

/// A valid request for each path. None of them waits, if they are sent in this order. The one that
/// disables authentication is last.
///
/// The columns are the fields of [`Row`].
const ROWS: &str = r#"
kv/range KV/Range Keys {"key":"YQ=="}
kv/put KV/Put Keys {"key":"YQ==","value":"MQ=="}
kv/deleterange KV/DeleteRange Keys {"key":"YQ=="}
kv/txn KV/Txn Keys {"success":[{"request_range":{"key":"YQ=="}}]}
kv/compaction KV/Compact Root {"revision":1}
watch Watch/Watch Keys {"create_request":{"key":"YQ=="}}
lease/grant Lease/LeaseGrant User {"TTL":600,"ID":1}
lease/revoke Lease/LeaseRevoke User {"ID":404}
lease/timetolive Lease/LeaseTimeToLive User {"ID":404,"keys":true}
lease/leases Lease/LeaseLeases User {}
lease/keepalive Lease/LeaseKeepAlive User {"ID":404}
kv/lease/revoke Lease/LeaseRevoke User {"ID":404}
kv/lease/timetolive Lease/LeaseTimeToLive User {"ID":404,"keys":true}
kv/lease/leases Lease/LeaseLeases User {}
lock/lock Lock/Lock Keys {"name":"bA==","lease":1}
lock/unlock Lock/Unlock Keys {"key":"bC8x"}
election/campaign Election/Campaign Keys {"name":"ZQ==","lease":1,"value":"dg=="}
election/leader Election/Leader Keys {"name":"ZQ=="}
election/observe Election/Observe Keys {"name":"ZQ=="}
election/proclaim Election/Proclaim Keys {"leader":{"name":"ZQ==","key":"ZS8x","rev":1,"lease":1}}
election/resign Election/Resign Keys {"leader":{"name":"ZQ==","key":"ZS8x","rev":1,"lease":1}}
access/export Access/AccessExport Root {}
access/apply Access/AccessApply Root {"spec":{"roles":[{"name":"y","limits":{"weight":2}}]}}
access/revoke Access/Revoke Root {"targets":[{"serial":"1"}]}
access/unrevoke Access/Unrevoke Root {"targets":[{"serial":"1"}]}
access/revocations Access/ListRevocations Root {}
access/whoami Access/WhoAmI User {}
access/can-i Access/CanI User {"permission":{"key":"YQ=="}}
access/who-can Access/WhoCan Root {"permission":{"key":"YQ=="}}
admin/token-key/rotate Admin/RotateTokenKey Root {}
admin/token-key/list Admin/ListTokenKeys Root {}
admin/upgrade-profile Admin/UpgradeProfile Root {"check_only":true}
admin/user-limits/get Admin/GetUserLimits Root {"name":"root"}
admin/user-limits/set Admin/SetUserLimits Root {"name":"y","limits":{"weight":3}}
admin/role-limits/get Admin/GetRoleLimits Root {"name":"y"}
admin/role-limits/set Admin/SetRoleLimits Root {"name":"y","limits":{"weight":3}}
admin/top Admin/Top Root {"order":"TOP_ORDER_MEMORY","limit":5}
admin/health Admin/Health User {}
admin/encryption/status Admin/EncryptionStatus Root {}
admin/encryption/rotate Admin/RotateRootKey Root {}
admin/upgrade/status Admin/UpgradeStatus Root {}
admin/upgrade/finalize Admin/FinalizeUpgrade Root {}
tenant/create Tenants/TenantCreate Root {"name":"default"}
tenant/list Tenants/TenantList Root {}
tenant/update Tenants/TenantUpdate Root {"name":"x","limits":{"keys":1}}
tenant/rename Tenants/TenantRename Root {"name":"x","new_name":"y"}
tenant/set-mode Tenants/TenantSetMode Root {"name":"x","mode":"TENANT_MODE_ACTIVE"}
tenant/delete Tenants/TenantDelete Root {"name":"x","grace_seconds":0}
tenant/reset Tenants/TenantReset Root {"name":"x"}
tenant/undelete Tenants/TenantUndelete Root {"name":"x"}
tenant/move Tenants/TenantMove Root {"name":"x","action":"MOVE_ACTION_ABORT"}
tenant/register-client-cas Tenants/TenantRegisterClientCas Root {"name":"x"}
tenant/certificates Tenants/TenantCertificates Root {}
tenant/get-own Tenants/TenantGetOwn Root {}
tenant/set-client-cas Tenants/TenantSetClientCas Root {"client_ca_pem":"x"}
tenant/set-optional-certificates Tenants/TenantSetOptionalCertificates Root {}
tenant/audit Tenants/TenantAudit Root {}
cluster/member/list Cluster/MemberList User {"linearizable":true}
cluster/member/add Cluster/MemberAdd Root {"peerURLs":["http://127.0.0.1:1"],"isLearner":true}
cluster/member/remove Cluster/MemberRemove Root {"ID":404}
cluster/member/update Cluster/MemberUpdate Root {"ID":404,"peerURLs":["http://127.0.0.1:2"]}
cluster/member/promote Cluster/MemberPromote Root {"ID":404}
maintenance/alarm Maintenance/Alarm User {"action":"GET"}
maintenance/status Maintenance/Status User {}
maintenance/defragment Maintenance/Defragment Root {}
maintenance/hash Maintenance/Hash Root {}
maintenance/hashkv Maintenance/HashKV Root {}
maintenance/snapshot Maintenance/Snapshot Root {}
maintenance/transfer-leadership Maintenance/MoveLeader Root {"targetID":404}
maintenance/downgrade Maintenance/Downgrade Root {"action":"VALIDATE","version":"3.6.0"}
auth/enable Auth/AuthEnable Root {}
auth/status Auth/AuthStatus Nothing {}
auth/authenticate Auth/Authenticate Nothing {"name":"u","password":"the password of u"}
auth/user/add Auth/UserAdd Root {"name":"x","password":"a long password"}
auth/user/get Auth/UserGet Root {"name":"x"}
auth/user/list Auth/UserList Root {}
auth/user/changepw Auth/UserChangePassword Root {"name":"x","password":"another long password"}
auth/role/add Auth/RoleAdd Root {"name":"x"}
auth/role/get Auth/RoleGet Root {"role":"x"}
auth/role/list Auth/RoleList Root {}
auth/user/grant Auth/UserGrantRole Root {"user":"x","role":"x"}
auth/user/revoke Auth/UserRevokeRole Root {"name":"x","role":"x"}
auth/role/grant Auth/RoleGrantPermission Root {"name":"x","perm":{"key":"YQ=="}}
auth/role/revoke Auth/RoleRevokePermission Root {"role":"x","key":"YQ=="}
auth/role/delete Auth/RoleDelete Root {"role":"x"}
auth/user/delete Auth/UserDelete Root {"name":"x"}
auth/disable Auth/AuthDisable Root {}
"#;

/// The parsed [`ROWS`]. When the tests run against etcd, Holdfast's own services are left out.
pub(crate) fn rows() -> Vec<Row> {
    let parse = |line: &'static str| {
        let cells: Vec<_> = line.splitn(4, ' ').collect();
        let needs = [Need::Nothing, Need::User, Need::Keys, Need::Root].into_iter();
        let mut needs = needs.filter(|need| format!("{need:?}") == cells[2]);
        Row {
            path: cells[0],
            rpc: cells[1],
            need: needs.next().unwrap(),
            body: cells[3],
        }
    };
    let mut all = Vec::from_iter(ROWS.trim().lines().map(parse));
    // A path without a row gets an empty request, and must behave as its policy says.
    for rpc in Rpc::ALL {
        let need = match rpc.row().policy {
            Policy::Public => Need::Nothing,
            Policy::Authenticated => Need::User,
            Policy::KeyScoped => Need::Keys,
            _ => Need::Root,
        };
        for &path in rpc.row().gateway_paths {
            if !all.iter().any(|row| row.path == path) {
                let (rpc, body) = (rpc.short_name(), "{}");
                all.insert(
                    0,
                    Row {
                        path,
                        rpc,
                        need,
                        body,
                    },
                );
            }
        }
    }
    all.retain(|row| !(is_reference() && row.is_own()));
    all
}

impl Row {
    /// Whether the method belongs to a service that etcd does not have.
    pub(crate) fn is_own(&self) -> bool {
        self.grpc_path().starts_with("/holdfast.")
    }

    /// Whether the method belongs to the Lock or the Election service.
    pub(crate) fn is_recipe(&self) -> bool {
        self.rpc.starts_with("Lock/") || self.rpc.starts_with("Election/")
    }

    /// The path of the method in gRPC.
    pub(crate) fn grpc_path(&self) -> String {
        let package = match self.rpc.split_once('/').unwrap().0 {
            "Lock" => "v3lockpb",
            "Election" => "v3electionpb",
            "Access" | "Admin" | "Tenants" => "holdfast.admin.v1",
            _ => "etcdserverpb",
        };
        format!("/{package}.{}", self.rpc)
    }
}

#[test]
fn every_method_has_a_path_except_range_stream_and_imports() {
    let omitted = match is_reference() {
        true => "/holdfast.",
        false => "/holdfast.admin.v1.Import/",
    };
    let mut methods: BTreeSet<_> = all_methods().into_iter().collect();
    methods.retain(|method| !method.starts_with(omitted) && !method.starts_with("/grpc."));
    methods.remove("/etcdserverpb.KV/RangeStream");
    assert_eq!(methods, rows().iter().map(Row::grpc_path).collect());
}

/// Collects the targets of all references.
fn references<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    found.extend(value["$ref"].as_str());
    let members = value.as_object().into_iter().flat_map(|all| all.values());
    for inner in members.chain(value.as_array().into_iter().flatten()) {
        references(inner, found);
    }
}

/// Checks that each member of `value` is described by `schema`, with its type.
fn check_schema(document: &Value, schema: &Value, value: &Value, location: &str) {
    if let Some(target) = schema["$ref"].as_str() {
        return check_schema(
            document,
            document.pointer(&target[1..]).unwrap(),
            value,
            location,
        );
    }
    let kind = match value {
        Value::Object(members) => {
            for (name, member) in members {
                let location = format!("{location}.{name}");
                let of_map = schema.get("additionalProperties");
                let schema = of_map.unwrap_or(&schema["properties"][name]);
                check_schema(document, schema, member, &location);
            }
            "object"
        }
        Value::Array(items) => {
            for item in items {
                check_schema(document, &schema["items"], item, location);
            }
            "array"
        }
        Value::String(_) => "string",
        Value::Bool(_) => "boolean",
        _ => "integer",
    };
    assert_eq!(schema["type"], kind, "{location}: {schema}");
}

#[tokio::test]
async fn openapi_json_describes_exactly_the_served_paths_and_their_responses() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    let response = client.request("GET", "/openapi.json", "").await;
    assert_eq!(response.status, 200);
    assert_eq!(response.header("content-type"), Some("application/json"));
    let document = json_of(&response.body);
    assert!(document["openapi"].as_str().unwrap().starts_with("3."));
    let described = document["paths"].as_object().unwrap().keys().cloned();
    let served = rows().into_iter().map(|row| format!("/v3/{}", row.path));
    assert_eq!(described.collect::<BTreeSet<_>>(), served.collect());
    // Every reference resolves.
    let mut targets = Vec::new();
    references(&document, &mut targets);
    for target in targets {
        assert!(document.pointer(&target[1..]).is_some(), "{target}");
    }
    // Each successful response matches its schema.
    for row in rows() {
        let operation = &document["paths"][format!("/v3/{}", row.path)]["post"];
        let schema = |of: &Value| of["content"]["application/json"]["schema"].clone();
        assert!(
            schema(&operation["requestBody"]).is_object(),
            "{}",
            row.path
        );
        let mut stream = client.open(row.path, row.body).await;
        let response = stream.next().await.unwrap();
        if stream.head().await.status == 200 {
            let schema = schema(&operation["responses"]["200"]);
            check_schema(&document, &schema, &response, row.path);
        }
    }
}

#[tokio::test]
async fn an_unknown_path_says_what_is_served() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    for path in ["nope", "kv/rangestream", "/v3alpha/kv/range"] {
        let response = client.post(path, "{}").await;
        assert_eq!(response.status, 404);
        let link = response.header("link").unwrap_or_default();
        let tells = [link, &response.body].map(|text| text.contains("/openapi.json"));
        assert!(tells.contains(&true), "{response:?}");
    }
}

async fn serves_no_path(client: &Client) {
    assert_eq!(client.request("GET", "/health", "").await.status, 200);
    for row in rows() {
        for prefix in ["/v3/", "/v3beta/"] {
            let path = format!("{prefix}{}", row.path);
            for client in client.streaming() {
                assert_eq!(client.head(&path, row.body).await.status, 404, "{path}");
            }
        }
    }
    let description = client.request("GET", "/openapi.json", "").await;
    assert_eq!(description.status, 404);
}

#[tokio::test]
async fn the_gateway_is_not_on_the_metrics_listener_and_can_be_disabled() {
    let port = free_port();
    let (_server, client) = start(&[&format!("--listen-metrics-urls=http://127.0.0.1:{port}")]);
    client.ok("maintenance/status", "{}").await;
    serves_no_path(&Client::plain(port)).await;
    let (server, client) = start(&["--enable-grpc-gateway=false"]);
    serves_no_path(&client).await;
    assert_eq!(server.raw().await.revision().await, 1);
}
