//! Tokens of an external issuer: which identities they can have, and forged tokens.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_proto::{admin as admin_pb, etcdserverpb as pb};
use holdfast_tests::security::{
    TokenKey, dies,
    jwt::{message, now, sign_hs256, take_apart, with},
};
use holdfast_tests::{
    Guarded,
    Kind::{Read, Readwrite},
    PATIENCE, Raw, RawWatch, ServerOptions, bad_token, denied, holdfast_only, password_of, soon,
    watch_key,
    wire::{get, put},
};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::{fs, path::Path, time::Duration};
use tempfile::TempDir;
use tonic::Status;

type Admin = admin_pb::admin_client::AdminClient<holdfast_tests::Carrier>;

/// A server that accepts tokens of an external issuer, and the key of that issuer.
struct External {
    guarded: Guarded,
    raw: Raw,
    key: TokenKey,
    folder: TempDir,
}

impl External {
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
        let guarded = Guarded::start_with(options).await;
        let root = &guarded.root;
        root.role_add("readers").await.unwrap();
        root.role_grant("readers", (Read, "r", "")).await.unwrap();
        guarded.add_user("alice", &[(Readwrite, "a", "")]).await;
        guarded.add_user("boss", &[]).await;
        root.user_grant_role("boss", "root").await.unwrap();
        let raw = guarded.anonymous();
        Self {
            guarded,
            raw,
            key,
            folder,
        }
    }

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
async fn streams_whose_token_has_ended_cost_nothing_while_auth_is_off() {
    const LIFE: u64 = 6;
    holdfast_only!();
    let external = External::start().await;
    let server = &external.guarded.server;
    let mut streams = Vec::new();
    let end = json!({ "exp": now() + LIFE });
    let claims = External::claims("carol", &[], end);
    let token = external.key.sign(&External::header(), &claims);
    // At least one stream for each worker thread.
    for _ in 0..8 {
        let raw = server.raw().await.with_token(&token);
        let (requests, receiver) = tokio::sync::mpsc::channel::<pb::LeaseKeepAliveRequest>(1);
        let answers = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let kept = raw.lease.clone().lease_keep_alive(answers).await.unwrap();
        streams.push((requests, kept));
    }
    external.guarded.root.disable_auth().await.unwrap();
    tokio::time::sleep(Duration::from_secs(LIFE + 1)).await;
    for _ in 0..8 {
        soon("an answer", server.raw().await.put(put("a", "1")))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn an_external_token_is_its_user_and_its_roles() {
    holdfast_only!();
    let external = External::start().await;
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
        .guarded
        .root
        .role_revoke("readers", "r", "")
        .await
        .unwrap();
    let answer = watch.next().await;
    assert!(answer.canceled && answer.events.is_empty(), "{answer:?}");
    denied(carol.range(get("r")).await);
    // Tokens issued by the server itself are still valid.
    external
        .guarded
        .login("alice")
        .await
        .put(put("a", "2"))
        .await
        .unwrap();
}

#[tokio::test]
async fn an_external_token_is_never_root() {
    holdfast_only!();
    let external = External::start().await;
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
        let refused = |answer: Result<(), Status>| {
            assert!(answer.is_err(), "{subject} with {groups:?}");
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
    let external = External::start().await;
    let root = &external.guarded.root;
    // The user becomes an administrator, which no external issuer can authenticate.
    let alice = external.as_user("alice", &[]);
    let (mut of_alice, _) = RawWatch::on(&alice, watch_key("a")).await;
    root.user_grant_role("alice", "root").await.unwrap();
    let answer = of_alice.create(watch_key("secret")).await;
    assert!(answer.canceled, "{answer:?}");
    // A user is created with the name of an external caller, and has no roles yet.
    let carol = external.as_user("carol", &["readers"]);
    let (mut of_carol, _) = RawWatch::on(&carol, watch_key("r")).await;
    external.guarded.add_user("carol", &[]).await;
    root.put(put("r", "1")).await.unwrap();
    let answer = soon("an answer", of_carol.next()).await;
    assert!(answer.canceled && answer.events.is_empty(), "{answer:?}");
}

#[tokio::test]
async fn forged_external_tokens_are_refused() {
    holdfast_only!();
    let external = External::start().await;
    let header = External::header();
    let claims = External::claims("alice", &[], json!({}));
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
    let own = take_apart(&own);
    let signed = |header: &Value, claims: &Value| external.key.sign(header, claims);
    let says = |members: Value| signed(&header, &with(&claims, members));
    let headed = |members: Value| signed(&with(&header, members), &claims);
    let hs256 = with(&header, json!({ "alg": "HS256" }));
    for token in [
        says(json!({ "iss": "https://issuer.example/" })),
        says(json!({ "iss": "https://evil.example" })),
        says(json!({ "iss": null })),
        says(json!({ "aud": "somebody else" })),
        says(json!({ "aud": [] })),
        says(json!({ "aud": null })),
        says(json!({ "exp": now() - 1 })),
        says(json!({ "exp": null })),
        says(json!({ "nbf": now() + 3_600 })),
        says(json!({ "iat": now() + 3_600 })),
        says(json!({ "sub": null })),
        says(json!({ "sub": "" })),
        says(json!({ "sub": ["alice"] })),
        says(json!({ "groups": [1] })),
        headed(json!({ "alg": "none" })),
        headed(json!({ "alg": "HS256" })),
        headed(json!({ "alg": "ES256" })),
        headed(json!({ "kid": "ext-2" })),
        headed(json!({ "kid": null })),
        headed(json!({ "kid": own.0["kid"] })),
        TokenKey::generate().sign(&header, &claims),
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
async fn a_key_taken_out_of_the_set_ends_its_tokens() {
    holdfast_only!();
    let external = External::start().await;
    let alice = external.as_user("alice", &[]);
    alice.put(put("a", "1")).await.unwrap();
    let file = external.folder.path().join("keys.json");
    let server = &external.guarded.server;
    // An invalid key set file is ignored.
    let mark = server.log().len();
    fs::write(&file, "{").unwrap();
    server.signal(Signal::HUP);
    let log = server.log().clone();
    let told = tokio::task::spawn_blocking(move || {
        log.wait_after(mark, "cannot reload the token keys", PATIENCE)
    });
    soon("a line in the log", told)
        .await
        .unwrap()
        .expect("a line in the log");
    alice.put(put("a", "2")).await.unwrap();
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    External::write(&file, &[TokenKey::generate().jwk("ext-2")]);
    server.signal(Signal::HUP);
    let ended = soon(
        "the end of a watch that was opened with it",
        watch.message(),
    )
    .await;
    assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    dies(&alice, "the end of the key on an open connection").await;
    let elsewhere = server.raw().await;
    let claims = External::claims("alice", &[], json!({}));
    let token = external.key.sign(&External::header(), &claims);
    bad_token(elsewhere.with_token(&token).range(get("a")).await);
    soon("a token of our own", external.guarded.login("alice")).await;
}
