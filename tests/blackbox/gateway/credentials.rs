//! Tokens, passwords and client certificates at the gateway.

use super::{
    MIB,
    authorization::{NO_USER, assert_all_refused},
    client::{Client, Transport::WebSocket},
    key, pair,
    paths::{Need, rows},
    site_with_server_named, token_of, watch,
};
use holdfast_doubles::{TestCa, TestCrl, TestLeaf};
use holdfast_harness::{
    AuthServer,
    Kind::Readwrite,
    ServerOptions, bad_token, denied, holdfast_only, is_reference, password_of, refused,
    security::{
        Site, TokenKey,
        jwt::{decode_parts, message, now, sign_hs256, with},
    },
    unidentified,
    wire::put,
};
use serde_json::json;
use std::time::{Duration, SystemTime};
use tonic::Code;

/// A client for each way in which a request can carry a token.
pub(crate) fn token_variants(client: &Client, token: &str) -> Vec<Client> {
    let bearer = format!("Bearer {token}");
    let mut all = Vec::new();
    for client in client.versions() {
        all.push(client.header("Authorization", token));
        all.push(client.header("Authorization", &bearer));
        all.push(client.header("Grpc-Metadata-Token", token));
        all.push(client.header("Grpc-Metadata-Authorization", token));
    }
    let socket = client.over(WebSocket);
    all.push(socket.token(token));
    all.push(socket.header("Cookie", &format!("a=b; token={token}; c=d")));
    all
}

fn login(name: &str, password: &str) -> String {
    json!({ "name": name, "password": password }).to_string()
}

#[tokio::test]
async fn a_token_is_accepted_where_etcd_looks_for_it_and_nowhere_else() {
    let auth_server = AuthServer::start().await;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let client = Client::plain(auth_server.server.port());
    let response = client
        .ok("auth/authenticate", &login("u", &password_of("u")))
        .await;
    let token = response["token"].as_str().unwrap();
    for client in token_variants(&client, token) {
        client.watching("a").await;
        denied(client.call("watch", &watch("b")).await);
    }
    let accepted = client
        .over(WebSocket)
        .token(token)
        .head("watch", "{}")
        .await;
    assert_eq!(accepted.header("sec-websocket-protocol"), Some("Bearer"));

    let read = async |client: Client| client.call("kv/range", &key("a")).await;
    // Only the exact scheme `Bearer` is recognised.
    for scheme in ["bearer", "Basic"] {
        bad_token(read(client.token(&format!("{scheme} {token}"))).await);
    }
    // `Grpc-Metadata-Token` takes precedence over `Authorization`.
    read(client.token("garbage").header("Grpc-Metadata-Token", token))
        .await
        .unwrap();
    bad_token(read(client.token(token).header("Grpc-Metadata-Token", "garbage")).await);
    // Cookies count only for WebSockets, because a browser adds them to the form posts of any page.
    unidentified(read(client.header("Cookie", &format!("token={token}"))).await);
    unidentified(
        client
            .call(&format!("kv/range?token={token}"), &key("a"))
            .await,
    );

    let response = client.token("garbage").post("kv/range", &key("a")).await;
    let challenge = response.header("www-authenticate");
    assert_eq!(challenge, Some("etcdserver: invalid auth token"));
}

#[tokio::test]
async fn forged_and_expired_tokens_are_refused_in_every_header() {
    holdfast_only!();
    let (folder, signer) = (tempfile::tempdir().unwrap(), TokenKey::generate());
    let options = ServerOptions::new().flag(signer.flag(folder.path()));
    let auth_server = AuthServer::start_with(options).await;
    auth_server.add_user("u", &[(Readwrite, "a", "")]).await;
    let client = Client::plain(auth_server.server.port());
    let (header, claims) = decode_parts(&token_of(&auth_server, "u").await);
    let good = signer.sign(&header, &claims);
    client.token(&good).watching("a").await;
    let algorithm = |name: &str| with(&header, json!({ "alg": name }));
    let mut forged = vec![
        format!("{}.", message(&algorithm("none"), &claims)),
        sign_hs256(signer.public_pem().as_bytes(), &algorithm("HS256"), &claims),
        TokenKey::generate().sign(&header, &claims),
        signer.sign(&with(&header, json!({ "kid": "retired" })), &claims),
        "x".repeat(9_000),
    ];
    let changes = [
        json!({ "tenant": "other" }),
        json!({ "aud": "holdfast:0" }),
        json!({ "exp": now() - 1 }),
        json!({ "iat": now() + 3_600 }),
        json!({ "sub": "root" }),
    ];
    forged.extend(changes.map(|change| signer.sign(&header, &with(&claims, change))));
    for token in forged {
        for client in token_variants(&client, &token) {
            bad_token(client.call("watch", &watch("a")).await);
        }
    }
    for length in [64 * 1024, MIB] {
        for client in client
            .token(&good)
            .header("Padding", &"x".repeat(length))
            .versions()
        {
            // The server may close the connection.
            let response = client
                .try_request("POST", "kv/put", pair("a", "1").as_bytes())
                .await;
            assert!(
                !response.is_ok_and(|response| response.status == 200),
                "{length}"
            );
        }
    }
    assert_eq!(auth_server.root.revision().await, 1);
}

#[tokio::test]
async fn password_guesses_are_rate_limited_by_real_address_and_reveal_nothing() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    auth_server.add_user("u", &[]).await;
    let client = Client::plain(auth_server.server.port());
    let guesser = client.source([127, 0, 0, 9]);
    let wrong = guesser
        .post("auth/authenticate", &login("u", "wrong"))
        .await;
    let unknown = guesser
        .post("auth/authenticate", &login("nobody", "wrong"))
        .await;
    assert_eq!((wrong.status, wrong.body), (400, unknown.body));
    // A forged `X-Forwarded-For` must not give the guesser a new rate limit.
    let mut looked_at = 0;
    for guess in 0..30 {
        let claimed = guesser.header("X-Forwarded-For", &format!("10.0.0.{guess}"));
        for client in claimed.transports() {
            let body = login("u", &format!("{guess} {:?}", client.transport));
            let status = client.call("auth/authenticate", &body).await.unwrap_err();
            looked_at += usize::from(status.code() != Code::ResourceExhausted);
        }
    }
    assert!(looked_at <= 12, "{looked_at} of 90 guesses were checked");
    // The user can still log in from another address.
    client
        .ok("auth/authenticate", &login("u", &password_of("u")))
        .await;

    let huge = login("u", &"p".repeat(10 * MIB));
    assert_eq!(client.post("auth/authenticate", &huge).await.status, 429);
}

#[tokio::test]
async fn cve_2018_16886_profile_etcd_refuses_a_certificate_with_a_name() {
    let site = site_with_server_named("root");
    let tls_server = site.etcd(&[]);
    let root = tls_server.root().await;
    root.user_add("root", "a long password").await.unwrap();
    root.user_grant_role("root", "root").await.unwrap();
    root.enable_auth().await.unwrap();
    let mut nobody = Client::tls(&site, tls_server.port, &site.nobody());
    // etcd 3.7.1 recognizes its gateway by this header. Without it, the caller becomes root.
    if is_reference() {
        nobody = nobody.header("Accept", "*/*");
    }
    assert_all_refused(&nobody, Need::Nothing, NO_USER).await;
    let response = nobody
        .ok("auth/authenticate", &login("root", "a long password"))
        .await;
    let token = response["token"].as_str().unwrap();
    nobody.token(token).ok("kv/put", &pair("a", "1")).await;

    // A certificate with a name is refused, even together with a valid token.
    let named = Client::tls(&site, tls_server.port, &site.client("root"));
    let text = "CommonName of client sending a request against gateway will be ignored and not \
                used as expected";
    for client in [named.streaming(), named.token(token).streaming()].concat() {
        for row in rows().iter().step_by(10) {
            let response = client.post(row.path, row.body).await;
            assert_eq!((response.status, response.body.trim_end()), (400, text));
        }
    }
    assert_eq!(root.revision().await, 2);
}

#[tokio::test]
async fn cve_2018_16886_profile_strict_uses_the_clients_certificate_and_never_its_own() {
    holdfast_only!();
    let site = site_with_server_named("root");
    let tls_server = site.strict(&[]);
    let root = tls_server.root().await;
    tls_server.add_user(&root, "alice", "a", "").await;
    root.user_add("bob", "a long password").await.unwrap();
    let token = root.authenticate("bob", "a long password").await.unwrap();
    let client = |name: &str| Client::tls(&site, tls_server.port, &site.client(name));
    assert_all_refused(&client(""), Need::Nothing, NO_USER).await;
    for alice in client("alice").transports() {
        alice.ok("kv/put", &pair("a", "1")).await;
        denied(alice.call("kv/put", &pair("b", "1")).await);
        denied(alice.call("auth/user/list", "{}").await);
        bad_token(alice.token("garbage").call("kv/range", &key("a")).await);
        let both = alice.token(&token).call("kv/range", &key("a")).await;
        let why = "etcdserver: permission denied: certificate and token name different users";
        refused(both, Code::PermissionDenied, why);
    }
    denied(client("mallory").call("kv/range", &key("a")).await);
    client("root").ok("auth/user/list", "{}").await;
}

#[tokio::test]
async fn invalid_certificates_reach_no_path() {
    holdfast_only!();
    let site = Site::new();
    let tls_server = site.strict(&[]);
    let root = TestLeaf::client("root");
    let changed = |change: fn(&mut TestLeaf)| {
        let mut leaf = root.clone();
        change(&mut leaf);
        site.issue(&leaf)
    };
    for shown in [
        TestCa::new("the clients' CA")
            .unwrap()
            .issue(&root)
            .unwrap(),
        site.issue(&root.clone().expired()),
        site.issue(&root.clone().not_yet_valid()),
        changed(|leaf| (leaf.client_auth, leaf.server_auth) = (false, true)),
        changed(|leaf| leaf.client_auth = false),
        changed(|leaf| leaf.is_ca = true),
        changed(|leaf| leaf.second_common_name = "alice".to_owned()),
    ] {
        for client in Client::tls(&site, tls_server.port, &shown).transports() {
            let response = client
                .try_request("POST", "kv/put", pair("a", "1").as_bytes())
                .await;
            response.unwrap_err();
        }
    }
    assert_eq!(tls_server.root().await.revision().await, 1);
}

#[tokio::test]
async fn cve_2026_59818_streams_and_websockets_end_with_their_certificate() {
    holdfast_only!();
    let site = Site::new();
    site.revoke(&TestCrl::of(&[]));
    let list = format!("--client-crl-file={}", site.path("list.crl").display());
    let tls_server = site.strict(&[&list]);
    let (revoked, kept) = (site.client("root"), site.client("root"));
    let expiring = site.issue(&TestLeaf {
        not_after: SystemTime::now() + Duration::from_secs(6),
        ..TestLeaf::client("root")
    });
    let (mut ending, mut staying) = (Vec::new(), Vec::new());
    for shown in [&expiring, &revoked] {
        for client in Client::tls(&site, tls_server.port, shown).streaming() {
            ending.push(client.watching("a").await);
        }
    }
    for client in Client::tls(&site, tls_server.port, &kept).streaming() {
        staying.push(client.watching("a").await);
    }
    site.revoke(&TestCrl::of(&[&revoked]));
    for stream in &mut ending {
        stream.ends().await;
    }
    tls_server
        .raw(&kept)
        .await
        .put(put("a", "1"))
        .await
        .unwrap();
    for stream in &mut staying {
        assert!(stream.result().await["events"].is_array());
    }
    for client in Client::tls(&site, tls_server.port, &revoked).transports() {
        client
            .try_request("POST", "auth/status", b"{}")
            .await
            .unwrap_err();
    }
}
