//! Rotation of token keys.

use holdfast_harness::security::jwt::decode_parts;
use holdfast_harness::{
    AuthServer,
    Kind::Readwrite,
    PATIENCE, ROOT_PASSWORD, Raw, RawWatch, Server, bad_token, eventually, holdfast_only, soon,
    watch_key,
    wire::{get, put},
};
use holdfast_proto::admin as admin_pb;
use std::{
    collections::BTreeSet,
    pin::pin,
    time::{Duration, Instant},
};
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
