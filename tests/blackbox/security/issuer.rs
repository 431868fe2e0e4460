//! Tokens of an external issuer: which identities they can have, and forged tokens.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_harness::security::{
    TokenKey,
    jwt::{decode_parts, message, now, sign_hs256, with},
    wait_until_rejected,
};
use holdfast_harness::{
    AuthServer,
    Kind::{Read, Readwrite},
    PATIENCE, Raw, RawWatch, ServerOptions, bad_token, denied, holdfast_only, password_of, soon,
    watch_key,
    wire::{get, put},
};
use holdfast_proto::{admin as admin_pb, etcdserverpb as pb};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::{fs, path::Path, time::Duration};
use tempfile::TempDir;
use tonic::Status;

type Admin = admin_pb::admin_client::AdminClient<holdfast_harness::MetadataChannel>;

/// A server that accepts tokens of an external issuer, and the key of that issuer.
struct IssuerSetup {
    auth_server: AuthServer,
    /// A client without credentials.
    raw: Raw,
    key: TokenKey,
    folder: TempDir,
}

impl IssuerSetup {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let key = TokenKey::generate();
        let file = folder.path().join("keys.json");
        let external = Self::write(&file, &[key.jwk("ext-1")]);
        let options = ServerOptions::platform()
            .flag(external)
            .flag("--auth-jwt-issuer=https://issuer.example")
            .flag("--auth-jwt-audience=the store")
            .flag("--auth-jwt-roles-claim=groups");
        let auth_server = AuthServer::start_with(options).await;
        let root = &auth_server.root;
        root.role_add("readers").await.unwrap();
        root.role_grant("readers", (Read, "r", "")).await.unwrap();
        auth_server.add_user("alice", &[(Readwrite, "a", "")]).await;
        auth_server.add_user("boss", &[]).await;
        root.user_grant_role("boss", "root").await.unwrap();
        let raw = auth_server.anonymous();
        Self {
            auth_server,
            raw,
            key,
            folder,
        }
    }

    /// Replaces the key set file atomically, and returns the flag that names it.
    fn write(file: &Path, keys: &[Value]) -> String {
        let beside = file.with_extension("new");
        fs::write(&beside, json!({ "keys": keys }).to_string()).unwrap();
        fs::rename(&beside, file).unwrap();
        format!("--auth-jwks-file={}", file.display())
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
        let claims = Self::claims(subject, groups, json!({}));
        self.raw
            .with_token(&self.key.sign(&Self::header(), &claims))
    }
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
    let claims = IssuerSetup::claims("carol", &[], end);
    let token = external.key.sign(&IssuerSetup::header(), &claims);
    // At least one stream for each worker thread.
    for _ in 0..8 {
        let raw = server.raw().await.with_token(&token);
        let (requests, receiver) = tokio::sync::mpsc::channel::<pb::LeaseKeepAliveRequest>(1);
        let responses = tokio_stream::wrappers::ReceiverStream::new(receiver);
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
async fn an_external_token_has_the_roles_of_its_local_user_or_of_its_claims() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    // A user that exists on the server has its own roles, whatever the token says.
    let alice = external.as_user("alice", &["readers"]);
    alice.put(put("a", "1")).await.unwrap();
    denied(alice.range(get("r")).await);
    // Other users have the roles in the token, if they exist.
    let carol = external.as_user("carol", &["readers", "nothing of ours"]);
    carol.range(get("r")).await.unwrap();
    denied(carol.put(put("r", "1")).await);
    denied(carol.range(get("a")).await);
    denied(external.as_user("carol", &[]).range(get("r")).await);
    denied(external.as_user("carol", &["alice2"]).range(get("a")).await);
    // A change of the role takes effect immediately, on watches too.
    let (mut watch, _) = RawWatch::on(&carol, watch_key("r")).await;
    external
        .auth_server
        .root
        .role_revoke("readers", "r", "")
        .await
        .unwrap();
    let response = watch.next().await;
    assert!(
        response.canceled && response.events.is_empty(),
        "{response:?}"
    );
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
        ("boss", &["root"]),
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

/// A stream must not give an external caller more than a new request would.
#[tokio::test]
async fn a_stream_of_an_external_caller_follows_its_user() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let root = &external.auth_server.root;
    // The user becomes an administrator, which no external issuer can authenticate.
    let alice = external.as_user("alice", &[]);
    let (mut of_alice, _) = RawWatch::on(&alice, watch_key("a")).await;
    root.user_grant_role("alice", "root").await.unwrap();
    let response = of_alice.create(watch_key("secret")).await;
    assert!(response.canceled, "{response:?}");
    // A user is created with the name of an external caller, and has no roles yet.
    let carol = external.as_user("carol", &["readers"]);
    let (mut of_carol, _) = RawWatch::on(&carol, watch_key("r")).await;
    external.auth_server.add_user("carol", &[]).await;
    root.put(put("r", "1")).await.unwrap();
    let response = soon("an answer", of_carol.next()).await;
    assert!(
        response.canceled && response.events.is_empty(),
        "{response:?}"
    );
}

#[tokio::test]
async fn forged_external_tokens_are_refused() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let header = IssuerSetup::header();
    let claims = IssuerSetup::claims("alice", &[], json!({}));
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
    let alice = external.as_user("alice", &[]);
    alice.put(put("a", "1")).await.unwrap();
    let file = external.folder.path().join("keys.json");
    let server = &external.auth_server.server;
    // An invalid key set file is ignored.
    let mark = server.log().len();
    fs::write(&file, "{").unwrap();
    server.signal(Signal::HUP);
    let log = server.log().clone();
    let logged = tokio::task::spawn_blocking(move || {
        log.wait_after(mark, "cannot reload the token keys", PATIENCE)
    });
    soon("a line in the log", logged)
        .await
        .unwrap()
        .expect("a line in the log");
    alice.put(put("a", "2")).await.unwrap();
    // A valid set without the key ends open streams, and invalidates the token on all connections.
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    IssuerSetup::write(
        &file,
        &[TokenKey::generate().jwk("ext-2"), json!({ "kty": "RSA" })],
    );
    server.signal(Signal::HUP);
    let ended = soon(
        "the end of a watch that was opened with it",
        watch.message(),
    )
    .await;
    assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    wait_until_rejected(&alice, "the end of the key on an open connection").await;
    let elsewhere = server.raw().await;
    let claims = IssuerSetup::claims("alice", &[], json!({}));
    let token = external.key.sign(&IssuerSetup::header(), &claims);
    bad_token(elsewhere.with_token(&token).range(get("a")).await);
    soon("a token of our own", external.auth_server.login("alice")).await;
}
