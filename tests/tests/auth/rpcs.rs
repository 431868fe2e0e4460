//! Calls every RPC without a token, with an invalid token, as a user without permissions, as a user
//! with access to all keys, and as `root`.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use super::rpc_table::{Need, REFLECTION, Row, observe, refusable, rows};
use holdfast_proto::etcdserverpb as pb;
use holdfast_tests::{
    Guarded, Kind, Raw, all_methods, bad_token, denied, is_reference, reason, unidentified,
};
use prost::Message;
use std::collections::BTreeSet;
use tonic::{Code, Status};

/// Calls the method of `row`. A watch that cannot be created returns the status in its cancel
/// reason.
pub(super) async fn call(raw: &Raw, row: &Row) -> Result<(), Status> {
    let answer = raw.call_anything(row.path, row.message.clone()).await?;
    if row.path.ends_with("Watch/Watch") {
        let answer = pb::WatchResponse::decode(answer.unwrap()).unwrap();
        if answer.canceled {
            return Err(reason(&answer.cancel_reason));
        }
    }
    Ok(())
}

/// Whether the server does not implement the method, so that it fails for all users.
fn is_missing(row: &Row, answer: &Result<(), Status>) -> bool {
    let services: &[&str] = if is_reference() {
        &["/holdfast.", "/grpc.reflection."]
    } else {
        &["/etcdserverpb.Cluster/"]
    };
    let code = answer.as_ref().err().map(Status::code);
    code == Some(Code::Unimplemented)
        && services.iter().any(|service| row.path.starts_with(service))
}

/// Restores the status code of an error. etcd's lock and election services call their own server as
/// clients and lose the code. Holdfast's return the same errors.
pub(super) fn with_code(row: &Row, answer: Result<(), Status>) -> Result<(), Status> {
    let recipe = row.path.starts_with("/v3lockpb.") || row.path.starts_with("/v3electionpb.");
    answer.map_err(|status| match status.message() {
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
pub(super) fn permitted(what: &str, answer: Result<(), Status>) {
    if let Err(status) = answer {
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
async fn cve_2026_33413_nothing_but_the_public_calls_answers_without_identity() {
    let guarded = Guarded::start().await;
    guarded.add_user("u", &[]).await;
    let nobody = guarded.anonymous();
    let before = guarded.root.auth_revision().await;
    for row in refusable() {
        eprintln!("{}", row.path);
        let answer = call(&nobody, &row).await;
        if row.need == Need::Nothing {
            answer.unwrap();
        } else if !is_missing(&row, &answer) {
            unidentified(with_code(&row, answer));
        }
    }
    assert_eq!(guarded.root.auth_revision().await, before);
    assert_eq!(guarded.root.revision().await, 1);
}

#[tokio::test]
async fn a_bad_token_opens_nothing() {
    let guarded = Guarded::start().await;
    guarded.add_user("u", &[]).await;
    let raw = guarded.root.with_token("garbage");
    for row in refusable().iter().filter(|row| row.need != Need::Nothing) {
        eprintln!("{}", row.path);
        let answer = call(&raw, row).await;
        if !is_missing(row, &answer) {
            bad_token(with_code(row, answer));
        }
    }
    assert_eq!(guarded.root.revision().await, 1);
    // A client with an invalid token must be able to log in.
    raw.authenticate("u", "the password of u").await.unwrap();
}

#[tokio::test]
async fn a_user_without_rights_gets_what_is_for_every_user() {
    let guarded = Guarded::start().await;
    let user = guarded.user("u", &[]).await;
    let before = guarded.root.auth_revision().await;
    for row in refusable() {
        eprintln!("{}", row.path);
        let answer = call(&user, &row).await;
        match row.need {
            Need::Nothing | Need::User => permitted(row.path, answer),
            Need::Keys | Need::Root if is_missing(&row, &answer) => {}
            Need::Keys | Need::Root => denied(with_code(&row, answer)),
        }
    }
    assert_eq!(guarded.root.auth_revision().await, before);
    assert_eq!(guarded.root.revision().await, 1);
}

#[tokio::test]
async fn all_keys_are_not_root() {
    let guarded = Guarded::start().await;
    let everything = [(Kind::Readwrite, "\0", "\0")];
    let user = guarded.user("u", &everything).await;
    let before = guarded.root.auth_revision().await;
    for row in rows() {
        eprintln!("{}", row.path);
        let answer = call(&user, &row).await;
        match row.need {
            Need::Nothing | Need::User | Need::Keys => permitted(row.path, answer),
            Need::Root if is_missing(&row, &answer) => {}
            Need::Root => denied(answer),
        }
    }
    assert_eq!(guarded.root.auth_revision().await, before);
}

#[tokio::test]
async fn root_may_call_everything() {
    let guarded = Guarded::platform().await;
    guarded.add_user("u", &[]).await;
    for row in rows() {
        eprintln!("{}", row.path);
        permitted(row.path, call(&guarded.root, &row).await);
    }
    let status = guarded.root.auth_status().await.unwrap();
    assert!(!status.enabled, "root could not disable auth");
}

/// The fix of CVE-2026-33413 in etcd denied requests that kube-apiserver needs.
#[tokio::test]
async fn issue_21466_status_alarms_and_members_are_for_any_user() {
    let guarded = Guarded::start().await;
    let user = guarded.user("u", &[]).await;
    assert!(user.status().await.unwrap().leader != 0);
    let get_alarms = pb::AlarmRequest::default();
    assert!(user.alarm(get_alarms).await.unwrap().alarms.is_empty());
    for linearizable in [true, false] {
        let request = pb::MemberListRequest { linearizable };
        let answer = user.cluster.clone().member_list(request).await.unwrap();
        assert_eq!(answer.into_inner().members.len(), 1);
    }
}

#[tokio::test]
async fn only_root_raises_and_clears_alarms() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate, Get};
    let guarded = Guarded::start().await;
    let everything = [(Kind::Readwrite, "\0", "\0")];
    let user = guarded.user("u", &everything).await;
    let request = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: 0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    for action in [Activate, Deactivate] {
        denied(user.alarm(request(action)).await);
        unidentified(guarded.anonymous().alarm(request(action)).await);
    }
    let alarms = user.alarm(request(Get)).await.unwrap().alarms;
    assert!(alarms.is_empty(), "{alarms:?}");
    guarded.root.alarm(request(Activate)).await.unwrap();
    let alarms = user.alarm(request(Get)).await.unwrap().alarms;
    assert_eq!(alarms.len(), 1);
    denied(user.alarm(request(Deactivate)).await);
    guarded.root.alarm(request(Deactivate)).await.unwrap();
}
