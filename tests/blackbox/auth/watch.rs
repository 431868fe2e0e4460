//! Watches of authenticated users: the checks at their creation
//! (docs/internals/etcd-behaviour.md §3.7, §3.13).

use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite, Write},
    RawWatch, bad_token, event_text, is_reference, watch_key, watch_prefix, watch_range,
    wire::{b, get, put},
};
use holdfast_proto::etcdserverpb as pb;

/// The reason is a gRPC status as Go prints it, which is what etcd sends.
#[tokio::test]
async fn a_denied_watch_is_canceled_with_a_reason_in_gos_status_format() {
    let auth_server = AuthServer::join().await;
    let user = auth_server
        .user("u", &[(Write, "a", ""), (Read, "b", "")])
        .await;
    let raw = auth_server.anonymous();
    for (caller, reason) in [
        (
            &user,
            "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
        ),
        (
            &raw,
            "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
        ),
        (
            &raw.with_token("garbage"),
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        ),
    ] {
        let mut watch = RawWatch::open(caller);
        for _ in 0..3 {
            let response = watch.create(watch_key("a")).await;
            assert!(response.canceled);
            assert_eq!(response.watch_id, -1);
            assert_eq!(response.cancel_reason, reason);
            assert_eq!(response.compact_revision, 0);
        }
    }
}

#[tokio::test]
async fn a_denied_watch_does_not_end_the_other_watches_of_its_stream() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Readwrite, "u", "v")]).await;
    let (mut watch, _) = RawWatch::on(&user, watch_prefix("u")).await;
    for request in [watch_key("a"), watch_prefix("t"), watch_range("u", "\0")] {
        assert!(watch.create(request).await.canceled);
    }
    root.put(put("a", "1")).await.unwrap();
    root.put(put("u1", "1")).await.unwrap();
    let events = watch.events(1).await;
    assert_eq!(event_text(&events[0]), "+u1=1@3");
    let next = watch.create(watch_key("u2")).await;
    assert!(!next.canceled);
    assert_ne!(next.watch_id, -1);
}

/// Clients use one stream for all their watches, with the token from when it was opened.
#[tokio::test]
async fn an_open_stream_can_create_watches_after_its_token_becomes_invalid() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[(Readwrite, "u", "v")]).await;
    let (mut watch, _) = RawWatch::on(&user, watch_key("u1")).await;
    root.role_add("more").await.unwrap();
    root.role_grant("more", (Read, "m", "")).await.unwrap();
    root.user_grant_role("u", "more").await.unwrap();
    bad_token(user.range(get("u1")).await);
    if is_reference() {
        // etcd cancels them: https://github.com/etcd-io/etcd/issues/12385.
        return;
    }
    for key in ["u2", "m"] {
        let created = watch.create(watch_key(key)).await;
        assert!(!created.canceled, "{created:?}");
    }
    root.put(put("m", "1")).await.unwrap();
    assert_eq!(event_text(&watch.events(1).await[0]), "+m=1@2");
    // A password change cancels all watches.
    root.change_password("u", "another password").await.unwrap();
    assert!(watch.next().await.canceled);
}

#[tokio::test]
async fn responses_come_in_the_order_of_the_requests() {
    let auth_server = AuthServer::join().await;
    let user = auth_server.user("u", &[(Readwrite, "u", "v")]).await;
    let mut watch = RawWatch::open(&user);
    for _ in 0..100 {
        watch.request(watch_key("u")).await;
        watch.request(watch_key("a")).await;
    }
    for _ in 0..100 {
        assert!(!watch.next().await.canceled);
        assert!(watch.next().await.canceled);
    }
}

#[tokio::test]
async fn replayed_events_and_previous_values_have_only_readable_keys() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    for key in ["s", "u", "s", "u"] {
        root.put(put(key, &format!("of {key}"))).await.unwrap();
    }
    let user = auth_server.user("u", &[(Read, "u", "")]).await;
    let from_start = |key: &str, end: &str| pb::WatchCreateRequest {
        start_revision: 1,
        prev_kv: true,
        range_end: b(end),
        ..watch_key(key)
    };
    let mut watch = RawWatch::open(&user);
    for (key, end) in [("s", ""), ("s", "v"), ("u", "v"), ("u", "\0"), ("\0", "\0")] {
        assert!(watch.create(from_start(key, end)).await.canceled);
    }
    assert!(!watch.create(from_start("u", "")).await.canceled);
    let texts: Vec<_> = watch.events(2).await.iter().map(event_text).collect();
    assert_eq!(texts, ["+u=of u@3", "+u=of u@5"]);
}

#[tokio::test]
async fn root_watches_everything() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let (mut watch, _) = RawWatch::on(root, watch_range("\0", "\0")).await;
    root.put(put("a", "1")).await.unwrap();
    root.put(put("\u{7f}", "1")).await.unwrap();
    assert_eq!(watch.events(2).await.len(), 2);
}

#[tokio::test]
async fn a_key_can_be_watched_once_its_permission_is_granted() {
    let auth_server = AuthServer::join().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[]).await;
    let mut watch = RawWatch::open(&user);
    assert!(watch.create(watch_key("a")).await.canceled);
    root.role_grant("u", (Read, "a", "")).await.unwrap();
    assert!(!watch.create(watch_key("a")).await.canceled);
    root.role_revoke("u", "a", "").await.unwrap();
    let other = auth_server.user("other", &[]).await;
    assert!(RawWatch::open(&other).create(watch_key("a")).await.canceled);
    let again = RawWatch::open(&user).create(watch_key("a")).await;
    assert!(again.canceled);
}
