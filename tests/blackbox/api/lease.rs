//! Leases (docs/internals/etcd-behaviour.md §3.8).

use etcd_client::{LeaseGrantOptions, LeaseTimeToLiveOptions, PutOptions};
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, Server, ServerOptions, SharedServer, event_text, eventually,
    holdfast_only, refused, refused_by,
    security::Site,
    soon, watch_prefix,
    wire::{IntoOp, always, everything, get, keys, put, put_leased, revision},
    within,
};
use holdfast_proto::etcdserverpb as pb;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

const NOT_FOUND: &str = "etcdserver: requested lease not found";

fn grant(ttl: i64, id: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { ttl, id }
}

#[tokio::test]
async fn a_grant_assigns_an_id_and_refuses_duplicate_ids_and_excessive_ttls() {
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    let lease = client.lease_grant(60, None).await.unwrap();
    assert!(lease.id() > 0, "a random positive id");
    assert_eq!((lease.ttl(), lease.error()), (60, ""));
    let other = client.lease_grant(60, None).await.unwrap();
    assert_ne!(lease.id(), other.id());
    let named = client
        .lease_grant(60, Some(LeaseGrantOptions::new().with_id(42)))
        .await
        .unwrap();
    assert_eq!(named.id(), 42);
    let taken = client
        .lease_grant(60, Some(LeaseGrantOptions::new().with_id(42)))
        .await;
    refused_by(
        taken,
        Code::FailedPrecondition,
        "etcdserver: lease already exists",
    );
    refused_by(
        client.lease_grant(9_000_000_001, None).await,
        Code::OutOfRange,
        "etcdserver: too large lease TTL",
    );
    let longest = client.lease_grant(9_000_000_000, None).await.unwrap();
    assert_eq!(longest.ttl(), 9_000_000_000);
    let mut listed: Vec<_> = client
        .leases()
        .await
        .unwrap()
        .leases()
        .iter()
        .map(|lease| lease.id())
        .collect();
    let mut expected = vec![lease.id(), other.id(), 42, longest.id()];
    listed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(listed, expected);
}

#[tokio::test]
async fn a_ttl_below_the_minimum_is_raised() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    for ttl in [1, 0, -1, i64::MIN] {
        assert_eq!(raw.grant(grant(ttl, 0)).await.unwrap().ttl, 2, "of {ttl}");
    }
    assert_eq!(raw.grant(grant(3, 0)).await.unwrap().ttl, 3);
}

#[tokio::test]
async fn leases_are_listed_by_remaining_time() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    for (ttl, id) in [(500, 1), (100, 2), (900, 3), (300, 4)] {
        raw.grant(grant(ttl, id)).await.unwrap();
    }
    assert_eq!(raw.leases().await.unwrap(), [2, 4, 1, 3]);
}

#[tokio::test]
async fn revoking_deletes_the_keys_in_one_revision() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.grant(grant(600, 5)).await.unwrap();
    let (mut watch, _) = RawWatch::on(&raw, watch_prefix("k/")).await;
    for key in ["k/c", "k/a", "k/b"] {
        raw.put(put_leased(key, "v", 5)).await.unwrap();
    }
    raw.put(put("k/stays", "v")).await.unwrap();
    watch.events(4).await;
    let revoked = raw.revoke(5).await.unwrap();
    assert_eq!(revision(&revoked.header), 6);
    let response = watch.next().await;
    let events: Vec<_> = response.events.iter().map(event_text).collect();
    assert_eq!(events, ["-k/a@6", "-k/b@6", "-k/c@6"]);
    assert_eq!(keys(&raw.range(everything()).await.unwrap()), ["k/stays"]);
    refused(raw.revoke(5).await, Code::NotFound, NOT_FOUND);
    refused(raw.revoke(0).await, Code::NotFound, NOT_FOUND);
    refused(
        raw.put(put_leased("k/x", "v", 5)).await,
        Code::NotFound,
        NOT_FOUND,
    );
    assert!(raw.leases().await.unwrap().is_empty());
    raw.grant(grant(600, 5)).await.unwrap();
    assert_eq!(
        raw.range(everything()).await.unwrap().count,
        1,
        "the id is free again"
    );
}

#[tokio::test]
async fn time_to_live_returns_the_ttl_and_optionally_the_attached_keys() {
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    let id = client.lease_grant(600, None).await.unwrap().id();
    for key in ["b", "a"] {
        client
            .put(key, "v", Some(PutOptions::new().with_lease(id)))
            .await
            .unwrap();
    }
    let plain = client.lease_time_to_live(id, None).await.unwrap();
    assert_eq!(
        (plain.id(), plain.granted_ttl(), plain.keys().len()),
        (id, 600, 0)
    );
    assert!((540..=600).contains(&plain.ttl()), "{}", plain.ttl());
    let with_keys = Some(LeaseTimeToLiveOptions::new().with_keys());
    let full = client
        .lease_time_to_live(id, with_keys.clone())
        .await
        .unwrap();
    let mut attached = full.keys().to_vec();
    attached.sort();
    assert_eq!(attached, [b"a", b"b"]);
    client.delete("a", None).await.unwrap();
    let less = client
        .lease_time_to_live(id, with_keys.clone())
        .await
        .unwrap();
    assert_eq!(less.keys(), [b"b"], "a deleted key is not attached");
    client.put("b", "w", None).await.unwrap();
    let none = client.lease_time_to_live(id, with_keys).await.unwrap();
    assert!(none.keys().is_empty(), "a put without the lease detaches");
    let raw = server.raw().await;
    for keys in [false, true] {
        let unknown = raw
            .time_to_live(pb::LeaseTimeToLiveRequest { id: 404, keys })
            .await
            .unwrap();
        assert_eq!(
            (unknown.id, unknown.ttl, unknown.granted_ttl),
            (404, -1, 0),
            "no error"
        );
    }
}

#[tokio::test]
async fn keep_alive_responses_have_the_order_of_their_requests() {
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    raw.grant(grant(600, 1)).await.unwrap();
    raw.grant(grant(300, 2)).await.unwrap();
    let (sender, requests) = mpsc::channel(64);
    let ids = [1, 2, 404, 2, 1, 0, 1];
    for id in ids {
        sender.send(pb::LeaseKeepAliveRequest { id }).await.unwrap();
    }
    let mut responses = raw
        .lease
        .clone()
        .lease_keep_alive(ReceiverStream::new(requests))
        .await
        .unwrap()
        .into_inner();
    for id in ids {
        let response = soon("an answer", responses.message())
            .await
            .unwrap()
            .unwrap();
        let ttl = match id {
            1 => 600,
            2 => 300,
            _ => 0,
        };
        assert_eq!(
            (response.id, response.ttl),
            (id, ttl),
            "an unknown lease has TTL 0, no error"
        );
        assert!(response.header.is_some());
    }
    drop(sender);
    assert!(
        soon("the end", responses.message())
            .await
            .unwrap()
            .is_none()
    );
}

#[tokio::test]
async fn an_expired_lease_deletes_its_keys() {
    // Long enough to write the keys of the lease.
    const TTL: u64 = 5;
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    // Measured from before the grant, so that the measured time is never shorter than the TTL.
    let started = Instant::now();
    raw.grant(grant(TTL as i64, 7)).await.unwrap();
    let (mut watch, _) = RawWatch::on(&raw, watch_prefix("k/")).await;
    raw.put(put_leased("k/a", "v", 7)).await.unwrap();
    raw.put(put_leased("k/b", "v", 7)).await.unwrap();
    watch.events(2).await;
    let response = watch.next().await;
    let took = started.elapsed();
    let events: Vec<_> = response.events.iter().map(event_text).collect();
    assert_eq!(events, ["-k/a@4", "-k/b@4"]);
    assert!(took >= Duration::from_secs(TTL), "too early: {took:?}");
    let ttl = raw
        .time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: false })
        .await
        .unwrap();
    assert_eq!(ttl.ttl, -1);
    refused(raw.revoke(7).await, Code::NotFound, NOT_FOUND);
}

#[tokio::test]
async fn a_renewed_lease_outlives_its_ttl() {
    // Long enough to write the keys, and for the delay between two renewals.
    const TTL: i64 = 5;
    let server = SharedServer::join().await;
    let mut client = server.client().await;
    // The renewed lease is the older one, so without renewals it would expire first.
    let kept = client.lease_grant(TTL, None).await.unwrap().id();
    let left = client.lease_grant(TTL, None).await.unwrap().id();
    for (key, lease) in [("kept", kept), ("left", left)] {
        client
            .put(key, "v", Some(PutOptions::new().with_lease(lease)))
            .await
            .unwrap();
    }
    let (mut keeper, mut responses) = client.lease_keep_alive(kept).await.unwrap();
    let started = Instant::now();
    let mut is_gone = false;
    while !is_gone {
        assert!(started.elapsed() < PATIENCE, "the other one never expired");
        is_gone = client.get("left", None).await.unwrap().count() == 0;
        tokio::time::sleep(Duration::from_millis(200)).await;
        keeper.keep_alive().await.unwrap();
        let response = soon("an answer", responses.message())
            .await
            .unwrap()
            .unwrap();
        assert_eq!((response.id(), response.ttl()), (kept, TTL));
    }
    assert_eq!(client.get("kept", None).await.unwrap().count(), 1);
}

#[tokio::test]
async fn leases_and_their_keys_survive_a_restart() {
    let mut server = Server::start();
    let raw = server.raw().await;
    raw.grant(grant(600, 1)).await.unwrap();
    raw.grant(grant(5, 2)).await.unwrap();
    raw.grant(grant(600, 3)).await.unwrap();
    raw.put(put_leased("long", "v", 1)).await.unwrap();
    raw.put(put_leased("short", "v", 2)).await.unwrap();
    raw.revoke(3).await.unwrap();
    server.kill();
    server.restart();
    let raw = server.raw().await;
    let mut leases = raw.leases().await.unwrap();
    leases.sort_unstable();
    assert_eq!(leases, [1, 2]);
    assert_eq!(raw.range(get("long")).await.unwrap().kvs[0].lease, 1);
    let ttl = raw
        .time_to_live(pb::LeaseTimeToLiveRequest { id: 1, keys: true })
        .await
        .unwrap();
    assert_eq!((ttl.granted_ttl, ttl.keys.len()), (600, 1));
    assert!(ttl.ttl > 540 && ttl.ttl <= 602, "{}", ttl.ttl);
    eventually(PATIENCE, "the short lease expires", || async {
        (raw.range(get("short")).await.unwrap().count == 0).then_some(())
    })
    .await;
    raw.revoke(1).await.unwrap();
    assert_eq!(raw.range(everything()).await.unwrap().count, 0);
}

#[tokio::test]
async fn many_leases_expire_together() {
    const LEASES: i64 = 300;
    let server = Server::start();
    let raw = server.raw().await;
    let mut grants = tokio::task::JoinSet::new();
    for id in 1..=LEASES {
        let raw = raw.clone();
        grants.spawn(async move {
            raw.grant(grant(2, id)).await.unwrap();
            // On a slow machine, the lease may have expired before the put. Then the key does not
            // exist either.
            let _ = raw.put(put_leased(&format!("k{id}"), "v", id)).await;
        });
    }
    grants.join_all().await;
    eventually(PATIENCE, "all are gone", || async {
        let left = raw.range(everything()).await.unwrap().count;
        (left == 0 && raw.leases().await.unwrap().is_empty()).then_some(())
    })
    .await;
}

/// Each lease is revoked in a separate log entry, so that writes can run in between.
#[tokio::test]
async fn leases_with_many_keys_that_end_together_let_others_write() {
    const LEASES: i64 = 8;
    const KEYS: usize = 1_000;
    holdfast_only!();
    // A neighbour would add entries to the log.
    let site = Site::new();
    let server = site.strict(&[]);
    let root = server.root().await;
    root.user_add_without_password("owner").await.unwrap();
    let owner = server.raw(&site.client("owner")).await;
    for id in 1..=LEASES {
        owner.grant(grant(3_600, id)).await.unwrap();
        root.fill_leased(&format!("{id}/"), KEYS, "v", id).await;
    }
    let before = root.status().await.unwrap().raft_index;
    // All leases of a deleted user expire at once.
    root.user_delete("owner").await.unwrap();
    let have_ended = async || root.leases().await.unwrap().is_empty().then_some(());
    eventually(PATIENCE, "the leases end", have_ended).await;
    let entries = root.status().await.unwrap().raft_index - before;
    assert!(entries >= LEASES as u64, "{entries} entries");
}

#[tokio::test]
#[ignore = "slow: waits 15 s for a lease checkpoint"]
async fn the_remaining_time_survives_a_restart() {
    // etcd restarts the full TTL after a restart, unless a feature gate is enabled.
    holdfast_only!();
    let mut server = Server::start();
    let raw = server.raw().await;
    raw.grant(grant(60, 1)).await.unwrap();
    let remaining = |raw: Raw| async move {
        let request = pb::LeaseTimeToLiveRequest { id: 1, keys: false };
        raw.time_to_live(request).await.unwrap().ttl
    };
    // Checkpoints are written at intervals of some seconds.
    eventually(Duration::from_secs(30), "15 seconds pass", || async {
        (remaining(raw.clone()).await <= 45).then_some(())
    })
    .await;
    server.kill();
    server.restart();
    let after = remaining(server.raw().await).await;
    assert!((30..=56).contains(&after), "{after} seconds of 60 remain");
}

/// A client that learns of the expiry registers again under the same keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_reported_as_expired_only_after_its_keys_are_deleted() {
    // Long enough to write the key of the lease.
    const TTL: i64 = 5;
    let server = SharedServer::join().await;
    let raw = server.raw().await;
    // Start at different times within the interval of half a second between two expiry checks.
    let mut services = tokio::task::JoinSet::new();
    for number in 1..8 {
        let raw = raw.clone();
        services.spawn(async move {
            let key = format!("service/{number}");
            raw.grant(grant(TTL, number)).await.unwrap();
            raw.put(put_leased(&key, "v", number)).await.unwrap();
            let late = Duration::from_millis(TTL as u64 * 1_000 + 60 * number as u64);
            tokio::time::sleep(late).await;
            assert_eq!(raw.keep_alive(number).await.unwrap(), 0);
            assert_eq!(raw.range(get(&key)).await.unwrap().kvs, []);
        });
    }
    services.join_all().await;
}

/// Sends all requests at once, and returns how many succeeded.
async fn count_successes(
    calls: impl Iterator<Item = impl Future<Output = bool> + Send + 'static>,
) -> usize {
    let calls: tokio::task::JoinSet<bool> = calls.collect();
    let results = within(PATIENCE, "all answers", calls.join_all()).await;
    results.into_iter().filter(|is_ok| *is_ok).count()
}

/// Each put fits the limit alone, and none is applied yet when the others arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_puts_cannot_exceed_the_key_limit_of_a_lease() {
    const LIMIT: usize = 1_000;
    const KEYS: usize = 100;
    holdfast_only!();
    let limit = format!("--max-deleted-keys={LIMIT}");
    let server = Server::start_with(ServerOptions::new().flag(limit));
    let raw = server.raw().await;
    raw.grant(grant(600, 1)).await.unwrap();
    let keys = |txn: usize| (0..KEYS).map(move |key| format!("{txn}/{key}"));
    let attach = |txn: usize| {
        let puts = keys(txn).map(|key| put_leased(&key, "v", 1).op());
        let (raw, txn) = (raw.clone(), always(puts.collect()));
        async move { raw.txn(txn).await.is_ok() }
    };
    assert_eq!(count_successes((0..40).map(attach)).await, LIMIT / KEYS);
    let attached = raw.range(everything()).await.unwrap().kvs;
    assert_eq!(attached.len(), LIMIT);
    // A full lease does not prevent changes of its keys.
    let known = std::str::from_utf8(&attached[0].key).unwrap();
    raw.put(put_leased(known, "w", 1)).await.unwrap();
    let new = raw.put(put_leased("new", "v", 1)).await;
    assert_eq!(new.unwrap_err().code(), Code::ResourceExhausted);
    // Nothing stays reserved.
    raw.revoke(1).await.unwrap();
    raw.grant(grant(600, 1)).await.unwrap();
    assert_eq!(count_successes((0..10).map(attach)).await, LIMIT / KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_grants_cannot_exceed_the_lease_limit() {
    const LIMIT: usize = 10;
    holdfast_only!();
    // The server keeps one lease free for another tenant.
    let limit = format!("--max-leases={}", LIMIT + 1);
    let server = Server::start_with(ServerOptions::etcd().flag(limit));
    let raw = server.raw().await;
    for _ in 0..2 {
        let grants = (0..200).map(|_| {
            let raw = raw.clone();
            async move { raw.grant(grant(600, 0)).await.is_ok() }
        });
        let granted = count_successes(grants).await;
        assert_eq!(granted, LIMIT);
        for id in raw.leases().await.unwrap() {
            raw.revoke(id).await.unwrap();
        }
    }
}
