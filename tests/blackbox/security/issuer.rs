//! Tokens of an issuer with `keys`: which identities they can have, and forged tokens.

use holdfast_harness::security::{
    TokenKey,
    jwt::{decode_parts, message, now, sign_hs256, with},
};
use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite},
    Raw, RawWatch, ServerOptions,
    access::{binding, merging, role},
    bad_token, denied, fails, holdfast_only, password_of, soon, watch_key,
    wire::{get, put},
};
use holdfast_proto::{admin as admin_pb, etcdserverpb as pb};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

type Admin = admin_pb::admin_client::AdminClient<holdfast_harness::MetadataChannel>;

/// A server whose tenant `default` has an issuer, and the key of that issuer. The issuer's group
/// `readers` may read the key `r`, and its group `writers` may read and write the key `a`.
struct IssuerSetup {
    auth_server: AuthServer,
    /// A client without credentials.
    raw: Raw,
    key: TokenKey,
}

impl IssuerSetup {
    async fn start() -> Self {
        let key = TokenKey::generate();
        let auth_server = AuthServer::start_with(ServerOptions::platform()).await;
        let root = &auth_server.root;
        let spec = Self::spec(&[key.jwk("ext-1")]);
        root.access_apply(merging(spec)).await.unwrap();
        auth_server.add_user("alice", &[(Readwrite, "a", "")]).await;
        auth_server.add_user("boss", &[]).await;
        root.user_grant_role("boss", "root").await.unwrap();
        let raw = auth_server.anonymous();
        Self {
            auth_server,
            raw,
            key,
        }
    }

    fn spec(keys: &[Value]) -> admin_pb::AccessSpec {
        let issuer = admin_pb::IssuerSpec {
            name: "corp".to_owned(),
            url: "https://issuer.example".to_owned(),
            audience: "the store".to_owned(),
            keys: json!({ "keys": keys }).to_string(),
            groups: vec![binding("readers", "read-r"), binding("writers", "write-a")],
            ..Default::default()
        };
        admin_pb::AccessSpec {
            roles: vec![
                role("read-r", &[(Read, "r", "")]),
                role("write-a", &[(Readwrite, "a", "")]),
            ],
            users: Vec::new(),
            issuers: vec![issuer],
        }
    }

    fn header() -> Value {
        json!({ "alg": "EdDSA", "kid": "ext-1", "typ": "JWT" })
    }

    /// Valid claims for this subject, with some fields replaced.
    fn claims(subject: &str, groups: &[&str], members: Value) -> Value {
        let claims = json!({
            "iss": "https://issuer.example",
            "aud": ["somebody else", "the store"],
            "sub": subject,
            "groups": groups,
            "iat": now(),
            "exp": now() + 600,
        });
        with(&claims, members)
    }

    fn as_user(&self, subject: &str, groups: &[&str]) -> Raw {
        self.with_claims(subject, groups, json!({}))
    }

    /// A client with a token whose claims are those of [`Self::claims`].
    fn with_claims(&self, subject: &str, groups: &[&str], members: Value) -> Raw {
        let claims = Self::claims(subject, groups, members);
        self.raw
            .with_token(&self.key.sign(&Self::header(), &claims))
    }
}

/// Asserts that the stream ended at this time because its token expired.
#[track_caller]
fn ended<T: std::fmt::Debug>(response: Result<T, Status>, ends: u64) {
    bad_token(response);
    assert!((ends..=ends + 5).contains(&now()), "{} for {ends}", now());
}

#[tokio::test]
async fn streams_of_an_external_token_end_with_it() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    // Late enough for all streams that are opened before.
    let ends = now() + 10;
    let carol = external.with_claims("carol", &["readers", "writers"], json!({ "exp": ends }));
    let (mut watch, _) = RawWatch::on(&carol, watch_key("r")).await;
    let (mut other, _) = RawWatch::on(&carol, watch_key("r")).await;
    let request = pb::LeaseGrantRequest { ttl: 600, id: 10 };
    carol.grant(request).await.unwrap();
    let (sender, receiver) = mpsc::channel(8);
    let request = pb::LeaseKeepAliveRequest { id: 10 };
    sender.send(request).await.unwrap();
    let requests = ReceiverStream::new(receiver);
    let response = carol.lease.clone().lease_keep_alive(requests).await;
    let mut leases = response.unwrap().into_inner();
    assert!(soon("a keep-alive", leases.message()).await.is_ok());
    let root = &external.auth_server.root;
    root.put(put("r", "before")).await.unwrap();
    assert_eq!(watch.events(1).await.len(), 1);
    assert_eq!(other.events(1).await.len(), 1);
    let renewed = external.as_user("carol", &["readers"]);
    let (mut lasting, _) = RawWatch::on(&renewed, watch_key("r")).await;
    let (watched, other, kept) = tokio::join!(
        soon("the end of the watch", watch.message()),
        soon("the end of the other watch", other.message()),
        soon("the end of the keep-alive", leases.message()),
    );
    ended(watched, ends);
    ended(other, ends);
    ended(kept, ends);
    drop(sender);
    // The watch with the renewed token continues, although it uses the same connection.
    root.put(put("r", "afterwards")).await.unwrap();
    assert_eq!(lasting.events(1).await.len(), 1);
}

/// While authentication is disabled, streams continue after their token has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_with_an_expired_token_use_no_cpu_while_auth_is_disabled() {
    const LIFE: u64 = 6;
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let server = &external.auth_server.server;
    let mut streams = Vec::new();
    let end = json!({ "exp": now() + LIFE });
    let claims = IssuerSetup::claims("carol", &["readers"], end);
    let token = external.key.sign(&IssuerSetup::header(), &claims);
    // At least one stream for each worker thread.
    for _ in 0..8 {
        let raw = server.raw().await.with_token(&token);
        let (requests, receiver) = mpsc::channel::<pb::LeaseKeepAliveRequest>(1);
        let responses = ReceiverStream::new(receiver);
        let kept = raw.lease.clone().lease_keep_alive(responses).await.unwrap();
        streams.push((requests, kept));
    }
    external.auth_server.root.disable_auth().await.unwrap();
    tokio::time::sleep(Duration::from_secs(LIFE + 1)).await;
    // A stream that spins on its expired token would keep its worker from responding.
    for _ in 0..8 {
        soon("an answer", server.raw().await.put(put("a", "1")))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn an_external_token_has_only_the_roles_that_are_bound_to_it() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    // A subject with the name of a user gets nothing from that user, and cannot set its password.
    let alice = external.as_user("alice", &["readers"]);
    alice.range(get("r")).await.unwrap();
    denied(alice.put(put("a", "1")).await);
    denied(alice.change_password("alice", "a password of theirs").await);
    // A group with the name of a role gets nothing from that role.
    let carol = external.as_user("carol", &["readers", "write-a"]);
    carol.range(get("r")).await.unwrap();
    denied(carol.put(put("r", "1")).await);
    denied(carol.range(get("a")).await);
    denied(external.as_user("carol", &[]).range(get("r")).await);
    // A change of the role takes effect immediately, on watches too.
    let (mut watch, _) = RawWatch::on(&carol, watch_key("r")).await;
    external
        .auth_server
        .root
        .role_revoke("read-r", "r", "")
        .await
        .unwrap();
    watch.loses_access().await;
    denied(carol.range(get("r")).await);
    // Tokens issued by the server itself are still valid.
    external
        .auth_server
        .login("alice")
        .await
        .put(put("a", "2"))
        .await
        .unwrap();
}

#[tokio::test]
async fn an_external_token_is_never_root() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    for (subject, groups) in [
        ("root", &[][..]),
        ("root", &["root"]),
        ("root", &["readers"]),
        ("boss", &[]),
        ("boss", &["readers", "root"]),
        ("carol", &["root"]),
        ("carol", &["readers", "root"]),
        ("carol", &["Root", "ROOT", " root", "root "]),
    ] {
        let raw = external.as_user(subject, groups);
        let refused = |response: Result<(), Status>| {
            assert!(response.is_err(), "{subject} with {groups:?}");
        };
        refused(raw.put(put("x", "1")).await.map(drop));
        refused(raw.user_list().await.map(drop));
        refused(raw.user_add("mallory", "a long password").await.map(drop));
        refused(raw.user_grant_role("carol", "root").await.map(drop));
        refused(raw.disable_auth().await.map(drop));
        let mut admin = Admin::new(raw.carrier.clone());
        let request = admin_pb::RotateTokenKeyRequest::default();
        refused(admin.rotate_token_key(request).await.map(drop));
    }
}

#[tokio::test]
async fn no_binding_gives_the_role_of_an_administrator() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    for role in ["root", "holdfast:platform-admin"] {
        let mut spec = IssuerSetup::spec(&[external.key.jwk("ext-1")]);
        spec.issuers[0].subjects = vec![binding("carol", role)];
        let applied = external.auth_server.root.access_apply(merging(spec)).await;
        fails(applied, Code::InvalidArgument);
    }
}

#[tokio::test]
async fn forged_external_tokens_are_refused() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let header = IssuerSetup::header();
    let claims = IssuerSetup::claims("alice", &["writers"], json!({}));
    let good = external.key.sign(&header, &claims);
    external
        .raw
        .with_token(&good)
        .put(put("a", "1"))
        .await
        .unwrap();
    let own = external
        .raw
        .authenticate("alice", &password_of("alice"))
        .await
        .unwrap();
    // Header and claims of a token that the server itself has issued.
    let own = decode_parts(&own);
    let signed = |header: &Value, claims: &Value| external.key.sign(header, claims);
    let with_claims = |members: Value| signed(&header, &with(&claims, members));
    let headed = |members: Value| signed(&with(&header, members), &claims);
    let hs256 = with(&header, json!({ "alg": "HS256" }));
    for token in [
        with_claims(json!({ "iss": "https://issuer.example/" })),
        with_claims(json!({ "iss": "https://evil.example" })),
        with_claims(json!({ "iss": null })),
        with_claims(json!({ "aud": "somebody else" })),
        with_claims(json!({ "aud": [] })),
        with_claims(json!({ "aud": null })),
        with_claims(json!({ "exp": now() - 1 })),
        with_claims(json!({ "exp": null })),
        with_claims(json!({ "nbf": now() + 3_600 })),
        with_claims(json!({ "iat": now() + 3_600 })),
        with_claims(json!({ "sub": null })),
        with_claims(json!({ "sub": "" })),
        with_claims(json!({ "sub": ["alice"] })),
        with_claims(json!({ "groups": [1] })),
        headed(json!({ "alg": "none" })),
        headed(json!({ "alg": "HS256" })),
        headed(json!({ "alg": "ES256" })),
        headed(json!({ "kid": "ext-2" })),
        TokenKey::generate().sign(&with(&header, json!({ "kid": null })), &claims),
        headed(json!({ "kid": own.0["kid"] })),
        TokenKey::generate().sign(&header, &claims),
        // Algorithm confusion: the public key is used as an HMAC secret.
        sign_hs256(external.key.public(), &hs256, &claims),
        sign_hs256(external.key.public_pem().as_bytes(), &hs256, &claims),
        format!(
            "{}.",
            message(&with(&header, json!({ "alg": "none" })), &claims)
        ),
        // Signed with the external key, but naming this server as the issuer, with both key ids.
        signed(&own.0, &own.1),
        signed(&header, &own.1),
        signed(&header, &with(&claims, json!({ "iss": own.1["iss"] }))),
    ] {
        bad_token(external.raw.with_token(&token).put(put("a", "2")).await);
    }
    external
        .raw
        .with_token(&good)
        .put(put("a", "3"))
        .await
        .unwrap();
}

#[tokio::test]
async fn removing_a_key_from_the_key_set_invalidates_its_tokens() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let alice = external.as_user("alice", &["writers"]);
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    // A set without the key ends open streams, and invalidates the token on all connections.
    let spec = IssuerSetup::spec(&[TokenKey::generate().jwk("ext-2"), json!({ "kty": "RSA" })]);
    let root = &external.auth_server.root;
    root.access_apply(merging(spec)).await.unwrap();
    watch.loses_access().await;
    bad_token(alice.range(get("a")).await);
    let elsewhere = external.auth_server.server.raw().await;
    let claims = IssuerSetup::claims("alice", &["writers"], json!({}));
    let token = external.key.sign(&IssuerSetup::header(), &claims);
    bad_token(elsewhere.with_token(&token).range(get("a")).await);
    soon("a token of our own", external.auth_server.login("alice")).await;
}
