//! Rotation of token keys, and expiry of tokens from external issuers.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_harness::security::{
    TokenKey,
    jwt::{decode_parts, now},
};
use holdfast_harness::{
    AuthServer,
    Kind::Readwrite,
    PATIENCE, ROOT_PASSWORD, Raw, RawWatch, Server, ServerOptions, bad_token, denied, eventually,
    holdfast_only, password_of, soon, watch_key,
    wire::{get, put},
};
use holdfast_proto::{admin as admin_pb, etcdserverpb as pb};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs,
    pin::pin,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

type Admin = admin_pb::admin_client::AdminClient<holdfast_harness::MetadataChannel>;

const YEAR_SECONDS: i64 = 365 * 24 * 60 * 60;

/// Replaces the key that signs tokens. The old key's tokens stay valid for `overlap_seconds`.
async fn rotate(by: &Raw, overlap_seconds: i64) -> Result<(), Status> {
    let request = admin_pb::RotateTokenKeyRequest { overlap_seconds };
    let mut admin = Admin::new(by.carrier.clone());
    admin.rotate_token_key(request).await.map(drop)
}

#[tokio::test]
async fn a_member_restarts_after_more_rotations_than_it_keeps_keys() {
    holdfast_only!();
    let mut auth_server = AuthServer::platform().await;
    let raw = auth_server.anonymous();
    let mut by = auth_server.root.clone();
    let mut refusals = Vec::new();
    let mut older = String::new();
    for turn in 0..70 {
        if turn % 10 == 0 {
            // The oldest keys are removed during the rotations.
            older = raw.authenticate("root", ROOT_PASSWORD).await.unwrap();
            by = raw.with_token(&older);
        }
        // Each key expires later than the previous ones, even with several rotations per second.
        refusals.extend(rotate(&by, YEAR_SECONDS - 100 + turn).await.err());
    }
    let newest = raw.authenticate("root", ROOT_PASSWORD).await.unwrap();
    let works = async |server: &Server| {
        let raw = server.raw().await;
        for token in [&newest, &older] {
            raw.with_token(token).put(put("a", "1")).await.unwrap();
        }
        let fresh = raw.login("root", ROOT_PASSWORD).await.unwrap();
        fresh.put(put("a", "2")).await.unwrap();
    };
    works(&auth_server.server).await;
    auth_server.server.terminate();
    auth_server.server.restart();
    works(&auth_server.server).await;
    auth_server.server.kill();
    auth_server.server.restart();
    works(&auth_server.server).await;
    // A leaked key can be replaced at any time.
    assert!(refusals.is_empty(), "{refusals:?}");
}

/// Sends a request and cancels it after this time, with microsecond precision. Returns whether it
/// completed before that.
async fn cancel_after<F: Future>(after: Duration, call: F) -> bool {
    let started_at = Instant::now();
    let mut call = pin!(call);
    while started_at.elapsed() < after {
        tokio::select! {
            biased;
            _ = &mut call => return true,
            () = tokio::task::yield_now() => {}
        }
    }
    false
}

/// Logs in with a key that is not about to expire. Returns the client and the id of the key.
async fn lasting_login(raw: &Raw, what: &str) -> (Raw, String) {
    let login = || async {
        let token = raw.authenticate("root", ROOT_PASSWORD).await.unwrap();
        let key = decode_parts(&token).0["kid"].as_str().unwrap().to_owned();
        let fresh = raw.with_token(&token);
        // A cancelled rotation may still complete, and the key may expire in the same second.
        fresh.put(put("a", "1")).await.ok()?;
        let mut admin = Admin::new(fresh.carrier.clone());
        let listed = admin.list_token_keys(admin_pb::ListTokenKeysRequest {});
        let listed = listed.await.ok()?.into_inner();
        let of_it = listed.keys.iter().find(|listed| listed.key_id == key);
        (of_it?.retires_at_unix == 0).then_some((fresh, key))
    };
    eventually(PATIENCE, what, login).await
}

#[tokio::test]
async fn logins_work_after_a_canceled_rotation() {
    holdfast_only!();
    let mut auth_server = AuthServer::platform().await;
    let raw = auth_server.anonymous();
    let started_at = Instant::now();
    for _ in 0..4 {
        rotate(&auth_server.root, 600).await.unwrap();
    }
    // A tenth of the duration of one rotation.
    let step = started_at.elapsed() / 40;
    let mut after = step;
    let mut keys = BTreeSet::new();
    let mut given_up = 0;
    for turn in 0..60 {
        let (root, key) = lasting_login(&raw, &format!("a login before rotation {turn}")).await;
        keys.insert(key);
        let overlap_seconds = if turn < 55 { 600 } else { 1 };
        let rotation = rotate(&root, overlap_seconds);
        // Adjust the cancellation time: later each time, until the rotation completes before it.
        if cancel_after(after, rotation).await {
            after = after * 3 / 5;
        } else {
            given_up += 1;
            after += step;
        }
    }
    eprintln!(
        "{given_up} given up, {} keys, the last after {after:?}",
        keys.len()
    );
    assert!(given_up > 0 && keys.len() > 1);
    // Wait in real time until the last overlap has ended.
    tokio::time::sleep(Duration::from_millis(2_200)).await;
    let (root, _) = lasting_login(&raw, "a login after the last rotation").await;
    // The key of this login must outlast a further overlap of one second.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    root.put(put("a", "1")).await.unwrap();
    auth_server.server.kill();
    auth_server.server.restart();
    lasting_login(&auth_server.server.raw().await, "a login after a restart").await;
}

/// With a stolen `token-key`, an attacker can create tokens for any user. Streams opened with them
/// end when the key is rotated.
#[tokio::test]
async fn a_stream_ends_when_the_key_of_its_token_is_retired() {
    holdfast_only!();
    let auth_server = AuthServer::platform().await;
    auth_server.add_user("alice", &[(Readwrite, "a", "")]).await;
    let alice = auth_server.login("alice").await;
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    rotate(&auth_server.root, 1).await.unwrap();
    let ended = soon("the end of the watch", watch.message()).await;
    // Clients log in again and resume.
    assert_eq!(ended.unwrap_err().code(), Code::Unavailable);
    bad_token(alice.range(get("a")).await);
    let alice = auth_server.login("alice").await;
    let (mut watch, _) = RawWatch::on(&alice, watch_key("a")).await;
    alice.put(put("a", "1")).await.unwrap();
    assert_eq!(watch.events(1).await.len(), 1);
}

/// A server that accepts tokens of an external issuer, and the key of that issuer.
struct IssuerSetup {
    auth_server: AuthServer,
    raw: Raw,
    key: TokenKey,
    _folder: TempDir,
}

impl IssuerSetup {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let key = TokenKey::generate();
        let file = folder.path().join("keys.json");
        let keys = json!({ "keys": [key.jwk("ext-1")] });
        fs::write(&file, keys.to_string()).unwrap();
        let options = ServerOptions::platform()
            .flag(format!("--auth-jwks-file={}", file.display()))
            .flag("--auth-jwt-issuer=https://issuer.example")
            .flag("--auth-jwt-audience=the store")
            .flag("--auth-jwt-roles-claim=groups");
        let auth_server = AuthServer::start_with(options).await;
        let root = &auth_server.root;
        root.role_add("r").await.unwrap();
        root.role_grant("r", (Readwrite, "r", "")).await.unwrap();
        let raw = auth_server.anonymous();
        Self {
            auth_server,
            raw,
            key,
            _folder: folder,
        }
    }

    /// A client with a token of the issuer that expires at the Unix time `ends`.
    fn as_user(&self, subject: &str, groups: Value, ends: u64) -> Raw {
        let header = json!({ "alg": "EdDSA", "kid": "ext-1", "typ": "JWT" });
        let claims = json!({
            "iss": "https://issuer.example",
            "aud": "the store",
            "sub": subject,
            "groups": groups,
            "iat": now(),
            "exp": ends,
        });
        self.raw.with_token(&self.key.sign(&header, &claims))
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
    let carol = external.as_user("carol", json!(["r"]), ends);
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
    let renewed = external.as_user("carol", json!(["r"]), now() + 600);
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

#[tokio::test]
async fn an_external_caller_changes_no_password() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let auth_server = &external.auth_server;
    auth_server.add_user("erin", &[(Readwrite, "e", "")]).await;
    let erin = external.as_user("erin", json!([]), now() + 600);
    erin.put(put("e", "1")).await.unwrap();
    denied(erin.change_password("erin", "a password of theirs").await);
    let carol = external.as_user("carol", json!(["r"]), now() + 600);
    denied(carol.change_password("erin", "a password of theirs").await);
    let theirs = external.raw.login("erin", "a password of theirs").await;
    assert!(theirs.is_err());
    let erin = auth_server.login("erin").await;
    // The user may change its own password.
    let own = erin.change_password("erin", "another password").await;
    own.unwrap();
    assert!(
        external
            .raw
            .login("erin", &password_of("erin"))
            .await
            .is_err()
    );
}

#[tokio::test]
async fn a_null_roles_claim_grants_no_roles() {
    holdfast_only!();
    let external = IssuerSetup::start().await;
    let carol = external.as_user("carol", Value::Null, now() + 600);
    denied(carol.range(get("r")).await);
    denied(carol.put(put("r", "1")).await);
    assert!(carol.auth_status().await.is_ok());
    // Add a local user with the same name, whose own roles apply.
    let auth_server = &external.auth_server;
    auth_server.add_user("erin", &[(Readwrite, "e", "")]).await;
    let erin = external.as_user("erin", Value::Null, now() + 600);
    erin.put(put("e", "1")).await.unwrap();
    denied(erin.range(get("r")).await);
}
