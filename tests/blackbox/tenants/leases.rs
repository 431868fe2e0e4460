//! No user and no tenant takes all leases, or delays the expiry of those of others.

use super::create;
use futures::{StreamExt, future::join_all, stream};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, eventually, full_size, refused,
    security::Site,
    watch_prefix,
    wire::{get, put, put_leased},
};
use holdfast_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use std::time::{Duration, Instant};
use tonic::{Code, Status};

const TTL: i64 = 600;

async fn grant(raw: &Raw, id: i64, ttl: i64) -> Result<(), Status> {
    raw.grant(pb::LeaseGrantRequest { id, ttl }).await.map(drop)
}

/// Grants the leases 1 to `count`.
async fn grant_many(raw: &Raw, count: i64) {
    let one = async |id| grant(raw, id, TTL).await.unwrap();
    stream::iter(1..=count).for_each_concurrent(200, one).await;
}

/// Sends 200 grants at once. Returns how many succeed.
async fn take_all(raw: &Raw) -> usize {
    let results = join_all((0..200).map(|_| grant(raw, 0, TTL))).await;
    results.iter().flatten().count()
}

#[tokio::test]
async fn no_user_and_no_tenant_takes_all_leases() {
    let site = Site::new();
    let mut server = site.strict(&["--max-leases=160"]);
    let admin = server.root().await;
    let (a, b) = (create(&admin, "a").await, create(&admin, "b").await);
    let root = a.raw(&server, "root").await;
    for user in ["alice", "bob"] {
        root.user_add_without_password(user).await.unwrap();
    }
    let alice = a.raw(&server, "alice").await;
    assert_eq!(take_all(&alice).await, 125);
    let text = "etcdserver: too many requests: user alice holds 125 of 125 leases";
    refused(grant(&alice, 0, TTL).await, Code::ResourceExhausted, text);

    // Alice's leases still count after a restart, so the other tenant gets only a part of the rest.
    server.server.terminate();
    server.server.restart();
    let other = b.raw(&server, "root").await;
    assert_eq!(take_all(&other).await, 20);
    // The share of `a` has shrunk below what alice holds. There is still room for bob.
    let text = "etcdserver: too many requests: tenant a holds 125 of 122 leases";
    let alice = a.raw(&server, "alice").await;
    refused(grant(&alice, 0, TTL).await, Code::ResourceExhausted, text);
    let bob = a.raw(&server, "bob").await;
    grant(&bob, 1, TTL).await.unwrap();
    bob.revoke(1).await.unwrap();

    // Ended leases no longer count.
    let root = a.raw(&server, "root").await;
    root.user_delete("alice").await.unwrap();
    let ended = async || root.leases().await.unwrap().is_empty().then_some(());
    eventually(PATIENCE, "the leases end with their owner", ended).await;
    assert_eq!(take_all(&other).await, 125 - 20);
}

#[tokio::test]
async fn lease_owners_take_turns_at_expiry_even_under_a_new_leader() {
    const LEASES: i64 = 3_000;
    const LOCK: i64 = LEASES + 1;
    let site = Site::new();
    let mut server = site.strict(&[]);
    let root = server.root().await;
    for user in ["alice", "bob"] {
        root.user_add_without_password(user).await.unwrap();
    }
    grant_many(&server.raw(&site.client("alice")).await, LEASES).await;
    grant(&server.raw(&site.client("bob")).await, LOCK, TTL)
        .await
        .unwrap();
    root.put(put_leased("/alice", "", LEASES / 4))
        .await
        .unwrap();
    root.put(put_leased("/bob", "", LOCK)).await.unwrap();
    // No lease is revoked during this alarm, so all are due together at its end.
    let corrupt = |action: AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: 1,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    root.alarm(corrupt(AlarmAction::Activate)).await.unwrap();
    root.user_delete("alice").await.unwrap();
    server.server.terminate();
    server.server.restart();

    let root = server.root().await;
    let request = pb::LeaseTimeToLiveRequest {
        id: LOCK,
        keys: false,
    };
    // A new leader adds two election timeouts, and nothing for the leases of others.
    let ttl = root.time_to_live(request).await.unwrap().ttl;
    assert!((1..=TTL + 2).contains(&ttl), "{ttl}");
    root.user_delete("bob").await.unwrap();
    let (mut watch, _) = RawWatch::on(&root, watch_prefix("/")).await;
    root.alarm(corrupt(AlarmAction::Deactivate)).await.unwrap();
    let events = watch.events(2).await.into_iter();
    let deleted: Vec<_> = events.map(|event| event.kv.unwrap().key).collect();
    // Bob's one lease has not waited behind the first quarter of Alice's leases.
    assert_eq!(deleted, ["/bob", "/alice"]);
}

/// A measurement that only prints its results: how long a restart takes, and how much the expiry of
/// one user's leases delays the lock and the puts of another user.
#[tokio::test]
#[ignore = "tells how long it takes; run it with --release --nocapture, also with HOLDFAST_FULL=1"]
async fn how_long_others_wait_for_very_many_leases() {
    let leases = if full_size() { 578_000 } else { 100_000 };
    let site = Site::new();
    let mut server = site.strict(&[]);
    server
        .root()
        .await
        .user_add_without_password("alice")
        .await
        .unwrap();
    grant_many(&server.raw(&site.client("alice")).await, leases).await;
    server.server.kill();
    let started_at = Instant::now();
    server.server.restart();
    eprintln!("{leases} leases: ready after {:?}", started_at.elapsed());
    let root = server.root().await;
    for phase in ["calm", "expiry"] {
        grant(&root, -1, 2).await.unwrap();
        let end = Instant::now() + Duration::from_secs(2);
        root.put(put_leased("lock", "", -1)).await.unwrap();
        if phase == "expiry" {
            root.user_delete("alice").await.unwrap();
        }
        let mut times = Vec::new();
        while root.range(get("lock")).await.unwrap().count > 0 {
            let started_at = Instant::now();
            root.put(put("k", "v")).await.unwrap();
            times.push(started_at.elapsed());
        }
        let late = end.elapsed();
        times.sort_unstable();
        let (p50, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
        eprintln!("{phase}: the lock ends {late:?} late; puts p50 {p50:?}, p99 {p99:?}");
    }
}
