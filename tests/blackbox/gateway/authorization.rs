//! Authorization of every path, on every transport, for each kind of caller.

use super::{
    client::Client,
    key, pair,
    paths::{Need, Row, rows},
    token_of,
};
use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite, Write},
    ServerOptions, bad_token, denied, denied_or_bad_token, holdfast_only, is_reference, refused,
    unidentified,
    wire::{put, put_leased},
};
use serde_json::{Value, json};
use tonic::{Code, Status};

pub(crate) const NO_USER: (Code, &str) = (Code::InvalidArgument, "etcdserver: user name is empty");
pub(crate) const BAD_TOKEN: (Code, &str) =
    (Code::Unauthenticated, "etcdserver: invalid auth token");
pub(crate) const DENIED: (Code, &str) = (Code::PermissionDenied, "etcdserver: permission denied");

/// Checks that all paths that need more than `has` fail with this error.
pub(crate) async fn assert_all_refused(client: &Client, has: Need, (code, text): (Code, &str)) {
    for row in rows().into_iter().filter(|row| row.need > has) {
        // etcd ends a denied Observe without an error.
        if is_reference() && row.path == "election/observe" {
            continue;
        }
        // As in etcd, the Lock and Election services lose the code of an error.
        let code = if row.is_recipe() { Code::Unknown } else { code };
        for client in client.transports() {
            for prefix in ["/v3/", "/v3beta/"] {
                let response = client
                    .call(&format!("{prefix}{}", row.path), row.body)
                    .await;
                let found = response
                    .as_ref()
                    .map_err(|error| (error.code(), error.message()));
                assert_eq!(
                    found,
                    Err((code, text)),
                    "{:?} {}",
                    client.transport,
                    row.path
                );
            }
        }
    }
}

/// Checks that the request is not refused because of its caller.
async fn permitted(client: &Client, row: &Row) {
    if let Err(status) = client.call(row.path, row.body).await {
        let texts = [NO_USER.1, BAD_TOKEN.1, DENIED.1, "Not Found"];
        assert!(
            !texts.contains(&status.message()),
            "{}: {status:?}",
            row.path
        );
    }
}

async fn start(options: ServerOptions) -> (AuthServer, Client) {
    let auth_server = AuthServer::start_with(options).await;
    auth_server.add_user("u", &[]).await;
    let client = Client::plain(auth_server.server.port());
    (auth_server, client)
}

#[tokio::test]
async fn cve_2026_33413_no_path_is_open_to_a_caller_without_the_permission() {
    let (auth_server, client) = start(ServerOptions::new()).await;
    let before = auth_server.root.auth_revision().await;
    assert_all_refused(&client, Need::Nothing, NO_USER).await;
    assert_all_refused(&client.token("garbage"), Need::Nothing, BAD_TOKEN).await;
    let user = client.token(&token_of(&auth_server, "u").await);
    assert_all_refused(&user, Need::User, DENIED).await;
    assert_eq!(auth_server.root.auth_revision().await, before);
    assert_eq!(auth_server.root.revision().await, 1);
    assert!(auth_server.root.leases().await.unwrap().is_empty());

    // Access to all keys does not open the paths of root.
    auth_server
        .root
        .role_set("u", &[(Readwrite, "\0", "\0")])
        .await;
    let user = client.token(&token_of(&auth_server, "u").await);
    assert_all_refused(&user, Need::Keys, DENIED).await;
    let raise = r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#;
    denied(user.call("maintenance/alarm", raise).await);
}

#[tokio::test]
async fn every_path_is_open_to_a_caller_with_the_permission() {
    let (auth_server, client) = start(ServerOptions::etcd()).await;
    auth_server
        .add_user("keys", &[(Readwrite, "\0", "\0")])
        .await;
    let mut callers = vec![(Need::Nothing, client.clone())];
    for (has, name) in [
        (Need::User, "u"),
        (Need::Keys, "keys"),
        (Need::Root, "root"),
    ] {
        callers.push((has, client.token(&token_of(&auth_server, name).await)));
    }
    for (has, client) in callers {
        for row in rows().iter().filter(|row| row.need <= has) {
            permitted(&client, row).await;
        }
    }
    // Root's last call has disabled authentication.
    assert!(!auth_server.anonymous().auth_status().await.unwrap().enabled);
}

/// Sends a request that is malformed or not permitted.
async fn fails(client: &Client, path: &str, body: &str) {
    let code = client.call(path, body).await.unwrap_err().code();
    let is_refusal = matches!(code, Code::PermissionDenied | Code::InvalidArgument);
    assert!(is_refusal, "{path} {body}: {code:?}");
}

/// CVE-2026-73499, CVE-2026-44283, CVE-2026-33343 and CVE-2023-32082.
#[tokio::test]
async fn known_bypasses_of_permissions_fail_in_every_spelling() {
    let (auth_server, client) = start(ServerOptions::new()).await;
    let root = &auth_server.root;
    root.role_set("u", &[(Read, "a", ""), (Write, "w", "")])
        .await;
    super::locks::grant(root, [1]).await;
    root.put(put_leased("b", "a secret", 1)).await.unwrap();
    root.put(put("w", "a secret")).await.unwrap();
    let nest = |inner: Value| json!({ "success": [inner] });
    // In base64, `YQ==` is `a` (only readable), `dw==` is `w` (only writable), `Yg==` is `b`
    // (forbidden, and attached to lease 1), and `AA==` is the open range end.
    let mut attacks = vec![
        ("lease/timetolive", json!({ "ID": 1, "keys": true })),
        ("lease/revoke", json!({ "ID": 1 })),
        ("kv/put", json!({ "key": "dw==", "prevKv": true })),
        ("kv/put", json!({ "key": "dw==", "lease": "1e0" })),
        ("kv/deleterange", json!({ "key": "dw==", "prevKv": true })),
        (
            "kv/txn",
            json!({ "compare": [{ "key": "Yg", "target": "VALUE", "value": "" }] }),
        ),
    ];
    for end in ["range_end", "rangeEnd"] {
        attacks.push(("kv/range", json!({ "key": "YQ==", end: "AA" })));
        attacks.push(("kv/deleterange", json!({ "key": "dw==", end: "AA==" })));
        attacks.push((
            "watch",
            json!({ "createRequest": { "key": "YQ==", end: "AA==" } }),
        ));
    }
    // Forbidden operations at four depths of nesting.
    for mut operation in [
        json!({ "request_range": { "key": "Yg==" } }),
        json!({ "requestPut": { "key": "dw==", "prev_kv": true } }),
        json!({ "request_put": { "key": "dw==", "lease": 1 } }),
    ] {
        for _ in 0..4 {
            attacks.push(("kv/txn", nest(operation.clone())));
            operation = json!({ "requestTxn": nest(operation) });
        }
    }
    for client in client
        .token(&token_of(&auth_server, "u").await)
        .transports()
    {
        client.ok("kv/range", &key("a")).await;
        for (path, body) in &attacks {
            eprintln!("{path} {body}");
            denied(client.call(path, &body.to_string()).await);
        }
        let listed = client.ok("lease/leases", "{}").await;
        assert_eq!(listed.get("leases"), None);
        // With a repeated field, the permission check and the read might use different values.
        for body in [
            r#"{"key":"YQ==","key":"Yg=="}"#,
            r#"{"key":"Yg==","\u006bey":"YQ=="}"#,
            r#"{"key":"YQ==","range_end":"","rangeEnd":"AA=="}"#,
        ] {
            fails(&client, "kv/range", body).await;
        }
    }
    assert_eq!(root.revision().await, 3);
}

#[tokio::test]
async fn no_header_and_no_path_reaches_another_method() {
    let (auth_server, client) = start(ServerOptions::new()).await;
    let put = pair("a", "1");
    for name in [
        "X-Forwarded-User",
        "Grpc-Metadata-User",
        "Grpc-Metadata-Username",
    ] {
        unidentified(client.header(name, "root").call("kv/put", &put).await);
    }
    for path in [
        "auth/status/../../kv/put",
        "auth/status/%2e%2e/%2e%2e/kv/put",
        "auth/status?/v3/kv/put",
        "auth/authenticate;/v3/kv/put",
        "/health/../v3/kv/put",
        "/v3/etcdserverpb.KV/Put",
        "/etcdserverpb.KV/Put",
    ] {
        client.post(path, &put).await;
    }
    assert_eq!(auth_server.root.revision().await, 1);
}

#[tokio::test]
async fn a_revoked_permission_ends_open_streams_before_the_next_event() {
    holdfast_only!();
    let (auth_server, client) = start(ServerOptions::etcd()).await;
    let root = &auth_server.root;
    for loss in ["permission", "role", "user", "password"] {
        auth_server.add_user(loss, &[(Readwrite, "a", "")]).await;
        let client = client.token(&token_of(&auth_server, loss).await);
        let lease = client.ok("lease/grant", r#"{"TTL":600}"#).await["ID"].take();
        let attach = json!({ "key": "YQ==", "lease": lease });
        client.ok("kv/put", &attach.to_string()).await;
        let renewal = json!({ "ID": lease }).to_string();
        let mut streams = Vec::new();
        for client in client.streaming() {
            let mut keep_alive = client.duplex("lease/keepalive").await;
            keep_alive.send(&renewal).await;
            keep_alive.result().await;
            streams.push((client.watching("a").await, keep_alive));
        }
        match loss {
            "permission" => drop(root.role_revoke(loss, "a", "").await.unwrap()),
            "role" => drop(root.user_revoke_role(loss, loss).await.unwrap()),
            "user" => drop(root.user_delete(loss).await.unwrap()),
            _ => drop(
                root.change_password(loss, "another password")
                    .await
                    .unwrap(),
            ),
        }
        let id = lease.as_str().unwrap().parse().unwrap();
        root.put(put_leased("a", "a secret", id)).await.unwrap();
        for (watch, keep_alive) in &mut streams {
            denied_or_bad_token(watch.outcome().await);
            // The server may have ended the stream already.
            let _ = keep_alive.sender.send(renewal.as_bytes()).await;
            denied_or_bad_token(keep_alive.outcome().await);
        }
    }
}

#[tokio::test]
async fn a_connection_does_not_remember_the_token_of_an_earlier_request() {
    use super::client::{http1, http2, json_of, outcome};
    let (auth_server, nobody) = start(ServerOptions::new()).await;
    let root = nobody.token(&token_of(&auth_server, "root").await);
    let user = nobody.token(&token_of(&auth_server, "u").await);
    let garbage = nobody.token("garbage");
    let check = |response: Result<Value, Status>, error: Option<(Code, &str)>| match error {
        Some((code, text)) => refused(response, code, text),
        None => drop(response.unwrap()),
    };
    let mut old = http1::connection(&nobody).await;
    let mut new = http2::Connection::open(&nobody).await.unwrap();
    // On one connection of each HTTP version, a request of root precedes each request that must
    // fail.
    for (client, error) in [(&nobody, NO_USER), (&user, DENIED), (&garbage, BAD_TOKEN)] {
        for (client, error) in [(&root, None), (client, Some(error))] {
            old.send(&http1::request(client, "kv/range", &key("a")))
                .await;
            let response = http1::next_response(&mut old.receiver).await;
            check(outcome(json_of(&response.body)), error);
            if !is_reference() {
                new.client = client.clone();
                check(
                    outcome(json_of(&new.post("kv/range", &key("a")).await.body)),
                    error,
                );
            }
        }
    }
    // Changes of other users leave a token alone (etcd#13300), and its own deletion does not.
    auth_server.add_user("other", &[]).await;
    user.ok("maintenance/status", "").await;
    auth_server.root.user_delete("u").await.unwrap();
    denied_or_bad_token(user.call("kv/range", &key("a")).await);
    auth_server
        .root
        .user_add("u", "another password")
        .await
        .unwrap();
    bad_token(user.call("maintenance/status", "").await);
}
