//! Authentication of requests: tokens in metadata, logins, and what users can read about themselves
//! (docs/internals/etcd-behaviour.md §1.2, §3.13).

use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite},
    ROOT_PASSWORD, bad_token, denied, denied_or_bad_token, holdfast_only, is_reference, refused,
    unidentified,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use tonic::{Code, Status};

/// Every failed login returns the same error.
#[track_caller]
fn login_failed<T: std::fmt::Debug>(response: Result<T, Status>) {
    refused(
        response,
        Code::InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password",
    );
}

#[tokio::test]
async fn a_token_is_accepted_in_the_token_and_authorization_headers() {
    let auth_server = AuthServer::join().await;
    auth_server.add_user("u", &[(Read, "a", "")]).await;
    let raw = auth_server.anonymous();
    let token = raw.authenticate("u", "the password of u").await.unwrap();
    let bearer = format!("Bearer {token}");
    // If both headers are present, only `token` counts.
    for entries in [
        &[("token", &*token)][..],
        &[("authorization", &*token)],
        &[("authorization", &*bearer)],
        &[("token", &*token), ("authorization", "garbage")],
        &[("token", &*token), ("authorization", &*bearer)],
    ] {
        let user = raw.with_metadata(entries);
        user.range(get("a")).await.unwrap();
        denied(user.range(get("b")).await);
    }
    for entries in [
        &[("token", "garbage")][..],
        &[("authorization", "garbage")],
        &[("authorization", "Bearer garbage")],
        &[("token", "garbage"), ("authorization", &*token)],
        &[("authorization", "Basic dTp0aGUgcGFzc3dvcmQgb2YgdQ==")],
    ] {
        bad_token(raw.with_metadata(entries).range(get("a")).await);
    }
    unidentified(raw.range(get("a")).await);
    unidentified(
        raw.with_metadata(&[("tokens", &token)])
            .range(get("a"))
            .await,
    );
}

#[tokio::test]
async fn tokens_are_needed_for_each_call_and_not_for_the_connection() {
    let auth_server = AuthServer::join().await;
    let raw = auth_server.anonymous();
    let user = auth_server.user("u", &[(Readwrite, "u", "")]).await;
    let other = auth_server.user("v", &[(Readwrite, "v", "")]).await;
    for round in 0..5 {
        let value = round.to_string();
        user.put(put("u", &value)).await.unwrap();
        denied(user.put(put("v", &value)).await);
        other.put(put("v", &value)).await.unwrap();
        denied(other.put(put("u", &value)).await);
        unidentified(raw.put(put("u", &value)).await);
    }
    // The same tokens are valid on another connection.
    let elsewhere = auth_server.server.raw().await;
    unidentified(elsewhere.put(put("u", "1")).await);
    let token = elsewhere
        .authenticate("u", "the password of u")
        .await
        .unwrap();
    auth_server
        .root
        .with_token(&token)
        .put(put("u", "1"))
        .await
        .unwrap();
}

#[tokio::test]
async fn an_altered_token_is_invalid() {
    let auth_server = AuthServer::join().await;
    auth_server.add_user("u", &[(Read, "a", "")]).await;
    let raw = auth_server.anonymous();
    let token = raw.authenticate("u", "the password of u").await.unwrap();
    raw.with_token(&token).range(get("a")).await.unwrap();
    for at in (0..token.len()).step_by(7) {
        let mut altered = token.clone().into_bytes();
        altered[at] = if altered[at] == b'x' { b'y' } else { b'x' };
        let altered = String::from_utf8(altered).unwrap();
        bad_token(raw.with_token(&altered).range(get("a")).await);
    }
    for altered in [
        token[..token.len() - 1].to_owned(),
        token[1..].to_owned(),
        format!("{token}x"),
        format!("{token}{token}"),
        format!("Bearer Bearer {token}"),
        "x".repeat(7_000),
        ".".to_owned(),
        "..".to_owned(),
        "....".to_owned(),
    ] {
        bad_token(raw.with_token(&altered).range(get("a")).await);
    }
    raw.with_token(&token).range(get("a")).await.unwrap();
}

#[tokio::test]
async fn the_token_of_a_deleted_user_is_refused() {
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[(Readwrite, "a", "")]).await;
    user.put(put("a", "1")).await.unwrap();
    auth_server.root.user_delete("u").await.unwrap();
    denied_or_bad_token(user.put(put("a", "2")).await);
    denied_or_bad_token(user.range(get("a")).await);
    denied_or_bad_token(user.status().await);
    denied_or_bad_token(user.user_get("u").await);
    login_failed(user.authenticate("u", "the password of u").await);
    assert_eq!(auth_server.root.revision().await, 2);
}

#[tokio::test]
async fn all_failed_logins_return_the_same_error() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    auth_server.add_user("u", &[(Read, "a", "")]).await;
    let raw = auth_server.anonymous();
    for (user, password) in [
        ("u", ""),
        ("u", "the password of v"),
        ("u", "The password of u"),
        ("u", "the password of u "),
        ("nobody", "the password of u"),
        ("nobody", ""),
        ("U", "the password of u"),
        ("", "the password of u"),
        ("", ""),
        ("root", "the password of u"),
    ] {
        login_failed(raw.authenticate(user, password).await);
    }
    root.user_delete("u").await.unwrap();
    login_failed(raw.authenticate("u", "the password of u").await);
    raw.authenticate("root", ROOT_PASSWORD).await.unwrap();
}

#[tokio::test]
async fn a_login_as_a_user_without_password_fails_like_a_wrong_password() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    auth_server
        .root
        .user_add_without_password("w")
        .await
        .unwrap();
    for password in ["", "a long password"] {
        login_failed(auth_server.anonymous().authenticate("w", password).await);
    }
}

#[tokio::test]
async fn a_user_can_read_only_its_own_roles_and_their_permissions() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    auth_server.add_user("v", &[(Read, "v", "")]).await;
    auth_server.add_user("u", &[(Read, "a", "b")]).await;
    let user = auth_server.login("u").await;
    assert_eq!(user.user_get("u").await.unwrap(), ["u"]);
    assert_eq!(user.role_get("u").await.unwrap().len(), 1);
    // "Permission denied" takes precedence over "not found".
    for other in ["root", "v", "nobody", ""] {
        denied(user.user_get(other).await);
        denied(user.role_get(other).await);
    }
    denied(user.user_list().await);
    denied(user.role_list().await);
    // The same applies to a role granted later.
    root.user_grant_role("u", "v").await.unwrap();
    let user = auth_server.login("u").await;
    assert_eq!(user.user_get("u").await.unwrap(), ["u", "v"]);
    assert_eq!(user.role_get("v").await.unwrap().len(), 1);
    root.user_revoke_role("u", "v").await.unwrap();
    let user = auth_server.login("u").await;
    denied(user.role_get("v").await);
}

#[tokio::test]
async fn an_ordinary_user_is_denied_all_administration() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    auth_server.add_user("v", &[]).await;
    let user = auth_server.user("u", &[(Readwrite, "\0", "\0")]).await;
    let before = root.auth_revision().await;
    denied(user.user_grant_role("u", "root").await);
    denied(user.user_add("w", "a long password").await);
    denied(user.user_delete("v").await);
    denied(user.user_delete("u").await);
    denied(user.user_revoke_role("u", "u").await);
    denied(user.role_grant("u", (Readwrite, "\0", "\0")).await);
    denied(user.role_revoke("u", "\0", "\0").await);
    denied(user.role_add("root").await);
    denied(user.role_delete("u").await);
    denied(user.change_password("root", "mine, all of it").await);
    denied(user.change_password("v", "mine, all of it").await);
    denied(user.change_password("nobody", "mine, all of it").await);
    // etcd denies even a change of one's own password, which Holdfast permits.
    if is_reference() {
        denied(user.change_password("u", "mine, all of it").await);
    }
    assert_eq!(root.auth_revision().await, before);
    assert_eq!(root.user_get("u").await.unwrap(), ["u"]);
}

/// The error would otherwise reveal the rules for members, and the audit log would not contain a
/// denial.
#[tokio::test]
async fn permission_is_checked_before_a_request_is_validated() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[(Readwrite, "a", "")]).await;
    let mut cluster = user.cluster.clone();
    let peer_ur_ls = vec!["no URL".to_owned()];
    let add = pb::MemberAddRequest {
        peer_ur_ls: peer_ur_ls.clone(),
        is_learner: false,
    };
    denied(cluster.member_add(add).await);
    let update = pb::MemberUpdateRequest { id: 1, peer_ur_ls };
    denied(cluster.member_update(update).await);
    denied(user.role_grant("u", (Readwrite, "", "")).await);
}

/// An attacker who knows a user's password must not be able to block its reset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_cannot_prevent_a_reset_of_its_password() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    for round in 0..5 {
        let name = format!("u{round}");
        let user = auth_server.user(&name, &[(Readwrite, "a", "")]).await;
        let own = user.change_password(&name, "a password of my own");
        let reset = auth_server.root.change_password(&name, "a new password");
        let (_, reset) = tokio::join!(own, reset);
        reset.unwrap();
    }
}

#[tokio::test]
async fn a_user_changes_its_own_password() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[(Readwrite, "a", "")]).await;
    let before = auth_server.root.auth_revision().await;
    user.change_password("u", "a password of my own")
        .await
        .unwrap();
    assert_eq!(auth_server.root.auth_revision().await, before + 1);
    // The token used for this request belongs to the old password.
    bad_token(user.put(put("a", "1")).await);
    bad_token(user.change_password("u", "and another one").await);
    login_failed(user.authenticate("u", "the password of u").await);
    let user = user.login("u", "a password of my own").await.unwrap();
    user.put(put("a", "1")).await.unwrap();
}
