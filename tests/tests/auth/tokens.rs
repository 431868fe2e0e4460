//! The lifetime of tokens: what invalidates them and what does not.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_tests::{
    Guarded,
    Kind::{Read, Readwrite, Write},
    ROOT_PASSWORD, Raw, RawWatch, Server, ServerOptions, bad_token, copy_folder, denied,
    event_text, holdfast_only, is_reference, password_of, turned_away, watch_key,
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

/// After the data is rolled back, user ids and epochs are reused.
#[tokio::test]
async fn a_token_from_before_a_rollback_is_nobodys() {
    holdfast_only!();
    let mut guarded = Guarded::start().await;
    guarded.server.terminate();
    let backup = tempfile::tempdir().unwrap();
    let data = guarded.server.data_dir();
    copy_folder(&data, &backup.path().join("data"));
    guarded.server.restart();
    let add = async |guarded: &mut Guarded, name: &str, password: &str| {
        let raw = guarded.server.raw().await;
        guarded.root = raw.login("root", ROOT_PASSWORD).await.unwrap();
        guarded.root.user_add(name, password).await.unwrap();
        guarded.root.user_grant_role(name, "root").await.unwrap();
        raw.authenticate(name, password).await.unwrap()
    };
    let token = add(&mut guarded, "alice", "the first password").await;
    for (name, password) in [
        ("bobby", "another password"),
        ("alice", "a second password"),
    ] {
        guarded.server.terminate();
        fs::remove_dir_all(&data).unwrap();
        copy_folder(&backup.path().join("data"), &data);
        guarded.server.restart();
        let now = add(&mut guarded, name, password).await;
        let raw = guarded.server.raw().await;
        raw.with_token(&now).put(put("k", "v")).await.unwrap();
        bad_token(raw.with_token(&token).range(get("k")).await);
    }
}

/// In etcd, each of these changes invalidated all JWTs.
#[tokio::test]
async fn issue_13300_unrelated_changes_leave_tokens_alive() {
    let guarded = Guarded::start().await;
    let root = &guarded.root;
    let user = guarded.user("u", &[(Readwrite, "a", "")]).await;
    let second = guarded.login("u").await;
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
async fn issue_19828_what_a_role_permits_changes_under_a_token() {
    let guarded = Guarded::start().await;
    let root = &guarded.root;
    let user = guarded.user("u", &[(Read, "a", "")]).await;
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
    let guarded = Guarded::start().await;
    let root = &guarded.root;
    guarded.add_user("other", &[(Read, "b", "")]).await;
    guarded.add_user("u", &[(Readwrite, "a", "")]).await;
    let mut password = "the password of u".to_owned();
    for change in 0..4 {
        let first = root.login("u", &password).await.unwrap();
        let second = root.login("u", &password).await.unwrap();
        let other = guarded.login("other").await;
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
                bad_token(holdfast_tests::watch_refusal(&watch));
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
async fn a_password_set_again_ends_its_tokens() {
    let guarded = Guarded::start().await;
    let user = guarded.user("u", &[(Readwrite, "a", "")]).await;
    let same = "the password of u";
    guarded.root.change_password("u", same).await.unwrap();
    bad_token(user.put(put("a", "1")).await);
    guarded.login("u").await.put(put("a", "1")).await.unwrap();
}

#[tokio::test]
async fn a_user_made_anew_under_the_same_name_is_another_user() {
    let guarded = Guarded::start().await;
    let root = &guarded.root;
    let grants = [(Readwrite, "a", "")];
    let old = guarded.user("u", &grants).await;
    old.put(put("a", "1")).await.unwrap();
    root.user_delete("u").await.unwrap();
    root.user_add("u", "the password of u").await.unwrap();
    turned_away(old.put(put("a", "2")).await);
    root.user_grant_role("u", "u").await.unwrap();
    for _ in 0..3 {
        turned_away(old.put(put("a", "2")).await);
        turned_away(old.range(get("a")).await);
        // Even with the same number of changes as for the old user, the old token stays invalid.
        root.role_set("u", &grants).await;
    }
    let new = guarded.login("u").await;
    new.put(put("a", "3")).await.unwrap();
    turned_away(old.put(put("a", "2")).await);
}

#[tokio::test]
async fn tokens_outlive_a_restart() {
    holdfast_only!();
    let mut guarded = Guarded::start().await;
    guarded.add_user("u", &[(Readwrite, "a", "")]).await;
    guarded.add_user("v", &[(Readwrite, "a", "")]).await;
    let raw = guarded.anonymous();
    let alive = raw.authenticate("u", "the password of u").await.unwrap();
    let dead = raw.authenticate("v", "the password of v").await.unwrap();
    guarded
        .root
        .change_password("v", "another long password")
        .await
        .unwrap();
    for crash in [true, false] {
        if crash {
            guarded.server.kill();
        } else {
            guarded.server.terminate();
        }
        guarded.server.restart();
        let raw = guarded.server.raw().await;
        raw.with_token(&alive).put(put("a", "1")).await.unwrap();
        bad_token(raw.with_token(&dead).put(put("a", "1")).await);
    }
}

#[tokio::test]
async fn a_token_of_another_cluster_is_no_token() {
    // etcd first waits until its log is as long as that of the other server when it issued the
    // token.
    holdfast_only!();
    let (here, elsewhere) = (Guarded::start().await, Guarded::start().await);
    for guarded in [&here, &elsewhere] {
        guarded.add_user("u", &[(Readwrite, "a", "")]).await;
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
const SHORT: u64 = 5;

/// A server with short-lived tokens, and a client authenticated as `u`. The user is created
/// earlier, because that may take longer than the token lifetime.
async fn short_lived() -> (Server, Raw) {
    let guarded = Guarded::start().await;
    guarded.add_user("u", &[(Readwrite, "a", "")]).await;
    let mut server = guarded.server;
    server.terminate();
    let options = ServerOptions::new().flag(format!("--auth-token-ttl={SHORT}"));
    server.restart_with(Guarded::options(options));
    let raw = server.raw().await;
    (server, raw)
}

/// Waits until the token of `user` has expired.
async fn expired(user: &Raw) {
    // Polling is not possible, because each use of a token extends its lifetime.
    tokio::time::sleep(Duration::from_secs(SHORT + 2)).await;
    bad_token(user.range(get("a")).await);
}

#[tokio::test]
async fn tokens_end_by_themselves() {
    let (_server, raw) = short_lived().await;
    let login = async || raw.login("u", &password_of("u")).await.unwrap();
    let user = login().await;
    user.range(get("a")).await.unwrap();
    expired(&user).await;
    bad_token(user.put(put("a", "1")).await);
    login().await.put(put("a", "1")).await.unwrap();
}

/// Otherwise, clients would have to log in again for each watch. Revocation works without this
/// (`revocation`).
#[tokio::test]
async fn a_watch_outlives_its_token() {
    let (_server, raw) = short_lived().await;
    let login = async || raw.login("u", &password_of("u")).await.unwrap();
    let user = login().await;
    let (mut watch, _) = RawWatch::on(&user, watch_key("a")).await;
    expired(&user).await;
    login().await.put(put("a", "1")).await.unwrap();
    let events = watch.events(1).await;
    assert_eq!(event_text(&events[0]), "+a=1@2");
    // New watches can be created too, because clients use one stream for all their watches.
    assert_eq!(watch.create(watch_key("a")).await.canceled, is_reference());
}
