//! The lifetime of tokens: what invalidates them and what does not.

use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite, Write},
    ROOT_PASSWORD, Raw, RawWatch, Server, ServerOptions, bad_token, copy_folder, denied,
    denied_or_bad_token, event_text, holdfast_only, is_reference, password_of, watch_key,
    wire::{get, put},
};
use std::{fs, time::Duration};
use tonic::Code;

/// Changes that do not concern the user `u`, who has the role `u`.
async fn unrelated_changes(root: &Raw) {
    root.user_add("other", "a long password").await.unwrap();
    root.role_add("others").await.unwrap();
    root.role_grant("others", (Readwrite, "a", "\0"))
        .await
        .unwrap();
    root.user_grant_role("other", "others").await.unwrap();
    root.change_password("other", "another long password")
        .await
        .unwrap();
    root.role_revoke("others", "a", "\0").await.unwrap();
    root.user_revoke_role("other", "others").await.unwrap();
    root.role_delete("others").await.unwrap();
    root.user_delete("other").await.unwrap();
}

/// After the data directory is replaced by an older copy, a new user gets the same id and epoch
/// (the auth revision of its last change) as a lost one. The lost user's token must not fit.
#[tokio::test]
async fn a_token_from_before_a_data_rollback_is_invalid() {
    holdfast_only!();
    let mut auth_server = AuthServer::start().await;
    auth_server.server.terminate();
    let backup = tempfile::tempdir().unwrap();
    let data = auth_server.server.data_dir();
    copy_folder(&data, &backup.path().join("data"));
    auth_server.server.restart();
    let add = async |auth_server: &mut AuthServer, name: &str, password: &str| {
        let raw = auth_server.server.raw().await;
        auth_server.root = raw.login("root", ROOT_PASSWORD).await.unwrap();
        auth_server.root.user_add(name, password).await.unwrap();
        auth_server
            .root
            .user_grant_role(name, "root")
            .await
            .unwrap();
        raw.authenticate(name, password).await.unwrap()
    };
    let token = add(&mut auth_server, "alice", "the first password").await;
    for (name, password) in [
        ("bobby", "another password"),
        ("alice", "a second password"),
    ] {
        auth_server.server.terminate();
        fs::remove_dir_all(&data).unwrap();
        copy_folder(&backup.path().join("data"), &data);
        auth_server.server.restart();
        let now = add(&mut auth_server, name, password).await;
        let raw = auth_server.server.raw().await;
        raw.with_token(&now).put(put("k", "v")).await.unwrap();
        bad_token(raw.with_token(&token).range(get("k")).await);
    }
}

/// In etcd, each of these changes invalidated all JWTs.
#[tokio::test]
async fn issue_13300_unrelated_changes_leave_tokens_alive() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Readwrite, "a", "")]).await;
    let second = auth_server.login("u").await;
    for _ in 0..5 {
        unrelated_changes(root).await;
        user.put(put("a", "1")).await.unwrap();
        second.range(get("a")).await.unwrap();
        user.status().await.unwrap();
    }
    // A rejected change has no effect on tokens.
    root.user_grant_role("u", "nobody").await.unwrap_err();
    root.user_revoke_role("u", "root").await.unwrap_err();
    root.user_add("u", "a long password").await.unwrap_err();
    // Neither has a change without effect.
    root.user_grant_role("u", "u").await.unwrap();
    user.put(put("a", "1")).await.unwrap();
}

#[tokio::test]
async fn issue_19828_changed_permissions_apply_to_existing_tokens() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Read, "a", "")]).await;
    for _ in 0..5 {
        user.range(get("a")).await.unwrap();
        denied(user.put(put("a", "1")).await);
        root.role_grant("u", (Write, "a", "")).await.unwrap();
        denied(user.range(get("a")).await);
        user.put(put("a", "1")).await.unwrap();
        root.role_revoke("u", "a", "").await.unwrap();
        denied(user.put(put("a", "1")).await);
        denied(user.range(get("a")).await);
        root.role_grant("u", (Read, "a", "")).await.unwrap();
    }
}

#[tokio::test]
async fn issue_19828_a_change_of_its_own_user_ends_a_token_at_once() {
    holdfast_only!();
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    auth_server.add_user("other", &[(Read, "b", "")]).await;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let mut password = "the password of u".to_owned();
    for change in 0..4 {
        let first = root.login("u", &password).await.unwrap();
        let second = root.login("u", &password).await.unwrap();
        let other = auth_server.login("other").await;
        first.put(put("a", "1")).await.unwrap();
        match change {
            0 => {
                password = "another long password".to_owned();
                root.change_password("u", &password).await.map(drop)
            }
            1 => root.user_grant_role("u", "other").await.map(drop),
            2 => root.user_revoke_role("u", "other").await.map(drop),
            _ => root.role_delete("u").await.map(drop),
        }
        .unwrap();
        for token in [&first, &second] {
            bad_token(token.put(put("a", "2")).await);
            bad_token(token.range(get("a")).await);
            bad_token(token.status().await);
            bad_token(token.user_get("u").await);
            if change == 0 {
                let watch = RawWatch::open(token).create(watch_key("a")).await;
                assert!(watch.canceled);
                bad_token(holdfast_harness::watch_refusal(&watch));
            } else {
                // Clients must log in and reopen the stream.
                let stream = token.watch.clone().watch(tokio_stream::empty()).await;
                assert_eq!(stream.unwrap_err().code(), Code::Unavailable);
            }
        }
        other.range(get("b")).await.unwrap();
        root.user_get("u").await.unwrap();
    }
}

/// Setting the same password again invalidates all tokens too. Administrators use this to log out a
/// user.
#[tokio::test]
async fn setting_the_same_password_again_invalidates_the_users_tokens() {
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[(Readwrite, "a", "")]).await;
    let same = "the password of u";
    auth_server.root.change_password("u", same).await.unwrap();
    bad_token(user.put(put("a", "1")).await);
    auth_server
        .login("u")
        .await
        .put(put("a", "1"))
        .await
        .unwrap();
}

#[tokio::test]
async fn the_token_of_a_deleted_user_is_invalid_for_a_new_user_of_that_name() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let grants = [(Readwrite, "a", "")];
    let old = auth_server.user("u", &grants).await;
    old.put(put("a", "1")).await.unwrap();
    root.user_delete("u").await.unwrap();
    root.user_add("u", "the password of u").await.unwrap();
    denied_or_bad_token(old.put(put("a", "2")).await);
    root.user_grant_role("u", "u").await.unwrap();
    for _ in 0..3 {
        denied_or_bad_token(old.put(put("a", "2")).await);
        denied_or_bad_token(old.range(get("a")).await);
        // Even with the same number of changes as for the old user, the old token stays invalid.
        root.role_set("u", &grants).await;
    }
    let new = auth_server.login("u").await;
    new.put(put("a", "3")).await.unwrap();
    denied_or_bad_token(old.put(put("a", "2")).await);
}

#[tokio::test]
async fn tokens_survive_a_restart() {
    holdfast_only!();
    let mut auth_server = AuthServer::start().await;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    auth_server.add_user("v", &[(Readwrite, "a", "")]).await;
    let raw = auth_server.anonymous();
    let alive = raw.authenticate("u", "the password of u").await.unwrap();
    let dead = raw.authenticate("v", "the password of v").await.unwrap();
    auth_server
        .root
        .change_password("v", "another long password")
        .await
        .unwrap();
    for crash in [true, false] {
        if crash {
            auth_server.server.kill();
        } else {
            auth_server.server.terminate();
        }
        auth_server.server.restart();
        let raw = auth_server.server.raw().await;
        raw.with_token(&alive).put(put("a", "1")).await.unwrap();
        bad_token(raw.with_token(&dead).put(put("a", "1")).await);
    }
}

#[tokio::test]
async fn a_token_of_another_cluster_is_invalid() {
    // etcd first waits until its log is as long as that of the other server when it issued the
    // token.
    holdfast_only!();
    let (here, elsewhere) = (AuthServer::start().await, AuthServer::start().await);
    for auth_server in [&here, &elsewhere] {
        auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    }
    let raw = elsewhere.anonymous();
    let foreign = [
        raw.authenticate("u", "the password of u").await.unwrap(),
        raw.authenticate("root", ROOT_PASSWORD).await.unwrap(),
    ];
    for token in foreign {
        raw.with_token(&token).status().await.unwrap();
        let user = here.root.with_token(&token);
        bad_token(user.put(put("a", "1")).await);
        bad_token(user.status().await);
        bad_token(user.user_list().await);
    }
}

/// The token lifetime on a server of [`short_lived`], in seconds.
const TOKEN_TTL_SECONDS: u64 = 5;

/// A server with short-lived tokens and the user `u`, and a client that has not logged in. The user
/// is created before the lifetime is shortened, because that may take longer than the lifetime.
async fn short_lived() -> (Server, Raw) {
    let auth_server = AuthServer::start().await;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let mut server = auth_server.server;
    server.terminate();
    let options = ServerOptions::new().flag(format!("--auth-token-ttl={TOKEN_TTL_SECONDS}"));
    server.restart_with(AuthServer::options(options));
    let raw = server.raw().await;
    (server, raw)
}

/// Waits until the token of `user` has expired.
async fn expired(user: &Raw) {
    // Polling is not possible, because each use of a token extends its lifetime.
    tokio::time::sleep(Duration::from_secs(TOKEN_TTL_SECONDS + 2)).await;
    bad_token(user.range(get("a")).await);
}

#[tokio::test]
async fn an_unused_token_expires() {
    let (_server, raw) = short_lived().await;
    let login = async || raw.login("u", &password_of("u")).await.unwrap();
    let user = login().await;
    user.range(get("a")).await.unwrap();
    expired(&user).await;
    bad_token(user.put(put("a", "1")).await);
    login().await.put(put("a", "1")).await.unwrap();
}

/// Otherwise, clients would have to log in again for each watch. Revoked access still ends a watch,
/// as `revocation.rs` tests.
#[tokio::test]
async fn a_watch_stream_outlives_its_token() {
    let (_server, raw) = short_lived().await;
    let login = async || raw.login("u", &password_of("u")).await.unwrap();
    let user = login().await;
    // A watch would keep the token alive.
    let mut watch = RawWatch::open(&user);
    let id = watch.create(watch_key("a")).await.watch_id;
    watch.cancel(id).await;
    assert!(watch.next().await.canceled);
    expired(&user).await;
    // Unlike in etcd, new watches can be created, because clients use one stream for all their
    // watches.
    assert_eq!(watch.create(watch_key("a")).await.canceled, is_reference());
    if !is_reference() {
        login().await.put(put("a", "1")).await.unwrap();
        let events = watch.events(1).await;
        assert_eq!(event_text(&events[0]), "+a=1@2");
    }
}
