//! Calls every RPC without a token, with an invalid token, as a user without permissions, as a user
//! with access to all keys, and as `root`.

use super::rpc_table::{Need, REFLECTION, Row, observe, refusable, rows};
use holdfast_harness::{
    AuthServer, Kind, Raw, all_methods, bad_token, denied, is_reference, reason, unidentified,
};
use holdfast_proto::etcdserverpb as pb;
use prost::Message;
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// Calls the method of `row`. A watch that cannot be created returns the status in its cancel
/// reason.
pub(super) async fn call(raw: &Raw, row: &Row) -> Result<(), Status> {
    let response = raw.call_by_path(row.path, row.message.clone()).await?;
    if row.path.ends_with("Watch/Watch") {
        let response = pb::WatchResponse::decode(response.unwrap()).unwrap();
        if response.canceled {
            return Err(reason(&response.cancel_reason));
        }
    }
    Ok(())
}

/// Whether the server does not implement the method, so that it fails for all users.
fn is_missing(row: &Row, response: &Result<(), Status>) -> bool {
    let services: &[&str] = if is_reference() {
        &["/holdfast.", "/grpc.reflection."]
    } else {
        &["/etcdserverpb.Cluster/"]
    };
    let code = response.as_ref().err().map(Status::code);
    code == Some(Code::Unimplemented)
        && services.iter().any(|service| row.path.starts_with(service))
}

/// Restores the status code of an error. etcd's lock and election services call their own server as
/// clients and lose the code. Holdfast's return the same errors.
pub(super) fn with_code(row: &Row, response: Result<(), Status>) -> Result<(), Status> {
    let recipe = row.path.starts_with("/v3lockpb.") || row.path.starts_with("/v3electionpb.");
    response.map_err(|status| match status.message() {
        _ if !recipe || status.code() != Code::Unknown => status,
        "etcdserver: user name is empty" => Status::invalid_argument(status.message()),
        "etcdserver: permission denied" => Status::permission_denied(status.message()),
        "etcdserver: invalid auth token" => Status::unauthenticated(status.message()),
        _ => status,
    })
}

/// Whether the request was denied because of the caller.
fn is_about_the_caller(status: &Status) -> bool {
    let texts = ["permission denied", "user name is empty", "auth token"];
    matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    ) || texts.iter().any(|text| status.message().contains(text))
}

/// Asserts that the request was not denied because of the caller. `what` describes it.
#[track_caller]
pub(super) fn permitted(what: &str, response: Result<(), Status>) {
    if let Err(status) = response {
        assert!(!is_about_the_caller(&status), "{what}: {status:?}");
    }
}

#[test]
fn every_method_of_the_wire_protocol_has_a_row() {
    let mut rows = rows();
    rows.push(observe());
    let listed: BTreeSet<_> = rows.iter().map(|row| row.path.to_owned()).collect();
    assert_eq!(listed.len(), rows.len(), "a method with two rows");
    let mut methods: BTreeSet<_> = all_methods().into_iter().collect();
    methods.extend(REFLECTION.map(str::to_owned));
    assert_eq!(listed, methods);
}

#[tokio::test]
async fn cve_2026_33413_only_public_rpcs_are_served_without_credentials() {
    let auth_server = AuthServer::join().await;
    auth_server.add_user("u", &[]).await;
    let nobody = auth_server.anonymous();
    let before = auth_server.root.auth_revision().await;
    for row in refusable() {
        eprintln!("{}", row.path);
        let response = call(&nobody, &row).await;
        if row.need == Need::Nothing {
            response.unwrap();
        } else if !is_missing(&row, &response) {
            unidentified(with_code(&row, response));
        }
    }
    assert_eq!(auth_server.root.auth_revision().await, before);
    assert_eq!(auth_server.root.revision().await, 1);
}

#[tokio::test]
async fn an_invalid_token_is_refused_by_every_protected_rpc() {
    let auth_server = AuthServer::join().await;
    auth_server.add_user("u", &[]).await;
    let raw = auth_server.root.with_token("garbage");
    for row in refusable().iter().filter(|row| row.need != Need::Nothing) {
        eprintln!("{}", row.path);
        let response = call(&raw, row).await;
        if !is_missing(row, &response) {
            bad_token(with_code(row, response));
        }
    }
    assert_eq!(auth_server.root.revision().await, 1);
    // A client with an invalid token must be able to log in.
    raw.authenticate("u", "the password of u").await.unwrap();
}

#[tokio::test]
async fn a_user_without_permissions_may_call_only_the_rpcs_for_all_users() {
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[]).await;
    let before = auth_server.root.auth_revision().await;
    for row in refusable() {
        eprintln!("{}", row.path);
        let response = call(&user, &row).await;
        match row.need {
            Need::Nothing | Need::User => permitted(row.path, response),
            Need::Keys | Need::Root if is_missing(&row, &response) => {}
            Need::Keys | Need::Root => denied(with_code(&row, response)),
        }
    }
    assert_eq!(auth_server.root.auth_revision().await, before);
    assert_eq!(auth_server.root.revision().await, 1);
}

#[tokio::test]
async fn access_to_all_keys_does_not_permit_the_rpcs_of_root() {
    let auth_server = AuthServer::join().await;
    let everything = [(Kind::Readwrite, "\0", "\0")];
    let user = auth_server.user("u", &everything).await;
    let before = auth_server.root.auth_revision().await;
    for row in rows() {
        eprintln!("{}", row.path);
        let response = call(&user, &row).await;
        match row.need {
            Need::Nothing | Need::User | Need::Keys => permitted(row.path, response),
            Need::Root if is_missing(&row, &response) => {}
            Need::Root => denied(response),
        }
    }
    assert_eq!(auth_server.root.auth_revision().await, before);
}

#[tokio::test]
async fn root_may_call_everything() {
    let auth_server = AuthServer::platform().await;
    auth_server.add_user("u", &[]).await;
    for row in rows() {
        eprintln!("{}", row.path);
        permitted(row.path, call(&auth_server.root, &row).await);
    }
    let status = auth_server.root.auth_status().await.unwrap();
    assert!(!status.enabled, "root could not disable auth");
}

/// The fix of CVE-2026-33413 in etcd denied requests that kube-apiserver needs.
#[tokio::test]
async fn issue_21466_status_alarms_and_members_are_for_any_user() {
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[]).await;
    assert!(user.status().await.unwrap().leader != 0);
    let get_alarms = pb::AlarmRequest::default();
    assert!(user.alarm(get_alarms).await.unwrap().alarms.is_empty());
    for linearizable in [true, false] {
        let request = pb::MemberListRequest { linearizable };
        let response = user.cluster.clone().member_list(request).await.unwrap();
        assert_eq!(response.into_inner().members.len(), 1);
    }
}

#[tokio::test]
async fn only_root_raises_and_clears_alarms() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate, Get};
    let auth_server = AuthServer::join().await;
    let everything = [(Kind::Readwrite, "\0", "\0")];
    let user = auth_server.user("u", &everything).await;
    let request = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: 0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    for action in [Activate, Deactivate] {
        denied(user.alarm(request(action)).await);
        unidentified(auth_server.anonymous().alarm(request(action)).await);
    }
    let alarms = user.alarm(request(Get)).await.unwrap().alarms;
    assert!(alarms.is_empty(), "{alarms:?}");
    auth_server.root.alarm(request(Activate)).await.unwrap();
    let alarms = user.alarm(request(Get)).await.unwrap().alarms;
    assert_eq!(alarms.len(), 1);
    denied(user.alarm(request(Deactivate)).await);
    auth_server.root.alarm(request(Deactivate)).await.unwrap();
}
