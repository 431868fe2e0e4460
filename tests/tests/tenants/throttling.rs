//! Busy users are slowed down while they delay the writes of modest ones.

use super::create;
use super::fair_shares::{retry_after_millis, top, user};
use futures::future::join_all;
use holdfast_tests::{
    Kind, PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions, Link},
    security::{Site, sample},
    wire::{IntoOp, always, del_range, put},
};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval};
use tonic::Code;

/// Sends many puts at once. Returns how often alice was throttled in a recent second of such floods.
async fn flood(alice: &Raw, root: &Raw) -> Option<u64> {
    let value = "v".repeat(10_000);
    for result in join_all((0..100).map(|_| alice.put(put("k", &value)))).await {
        result.unwrap();
    }
    let rows = top(root).await.unwrap().accounts;
    let row = rows.into_iter().find(|row| row.name == "alice")?;
    (row.requests_per_second > 0).then_some(row.throttled_per_second)
}

/// Writes 50 times a second, for at least a minute.
pub(super) async fn write_modestly(raw: &Raw) {
    let mut ticks = interval(Duration::from_millis(20));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for _ in 0..3_000 {
        ticks.tick().await;
        raw.put(put("k", "")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_user_is_throttled_for_a_modest_one_on_another_member() {
    // No write is that fast.
    let options = ClusterOptions::new().tls().flag("--latency-target=1us");
    let cluster = Cluster::start(3, options);
    cluster.enable_auth(&[("alice", "k"), ("bob", "k")]).await;
    let [root, alice] = ["root", "alice"].map(|name| cluster.raw_as(0, name));
    let bob = cluster.raw_as(2, "bob");
    // Her own first writes are those of a modest account.
    let deadline = Instant::now() + PATIENCE;
    while flood(&alice, &root).await != Some(0) {
        assert!(Instant::now() < deadline, "alice is throttled alone");
    }
    let deadline = Instant::now() + PATIENCE;
    while flood(&alice, &root).await.unwrap_or(0) == 0 {
        assert!(Instant::now() < deadline, "alice is not throttled");
        bob.put(put("k", "")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_that_delay_others_are_spaced_and_not_refused() {
    let options = ClusterOptions::new().tls().flag("--latency-target=1us");
    let cluster = Cluster::start(3, options);
    cluster.enable_auth(&[("alice", "k"), ("bob", "k")]).await;
    let [alice, bob] = ["alice", "bob"].map(|name| cluster.raw_as(0, name));
    let value = "v".repeat(1_400_000);
    // The rate of other writes delays none for more than a second.
    let long_wait = async {
        loop {
            let begun = Instant::now();
            alice.put(put("k", &value)).await.unwrap();
            if begun.elapsed() > Duration::from_secs(2) {
                return;
            }
        }
    };
    tokio::select! {
        () = long_wait => {}
        () = write_modestly(&bob) => panic!("alice's values are not spaced"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_is_throttled_for_a_user_who_is_far_from_idle() {
    let options = ClusterOptions::new().tls().flag("--latency-target=1us");
    let cluster = Cluster::start(1, options);
    cluster.wait_healthy().await;
    cluster.enable_auth(&[("alice", "k"), ("bob", "k")]).await;
    let [root, alice, bob] = ["root", "alice", "bob"].map(|name| cluster.raw_as(0, name));
    // These puts count as an eighth of a CPU on any machine, besides the time of their transfer.
    let steady_writes = async {
        let (value, mut ticks) = ("v".repeat(250_000), interval(Duration::from_millis(50)));
        for number in 0..1_200 {
            ticks.tick().await;
            if number % 8 == 0 {
                bob.put(put("k", "")).await.unwrap();
            }
            bob.put(put("k", &value)).await.unwrap();
        }
    };
    // In the first seconds, bob has not used much yet.
    let settled_at = Instant::now() + Duration::from_secs(6);
    let throttled = async {
        while flood(&alice, &root).await.unwrap_or(0) == 0 || Instant::now() < settled_at {}
    };
    tokio::select! {
        () = throttled => {}
        () = steady_writes => panic!("alice is not throttled"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_of_many_modest_users_is_throttled_only_for_another_tenant() {
    let site = Site::new();
    let server = site.strict(&["--latency-target=1us"]);
    let platform = server.root().await;
    let (a, b) = (create(&platform, "a").await, create(&platform, "b").await);
    let bob = user(&server, &b, &b.raw(&server, "root").await, "bob").await;
    let (root, mut crowd) = (a.raw(&server, "root").await, Vec::new());
    for number in 0..60 {
        crowd.push(user(&server, &a, &root, &format!("alice-{number}")).await);
    }
    let floods = join_all(crowd.iter().map(async |alice| {
        loop {
            alice.put(put("k", "")).await.unwrap();
        }
    }));
    // More frequent handshakes would be busy themselves.
    let mut ticks = interval(Duration::from_millis(500));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_throttled = async || {
        ticks.tick().await;
        let page = server.metrics().await;
        sample(&page, "holdfast_account_throttle_millicpus").unwrap() > 0.0
    };
    let checks = async {
        // The setup may have left a limit, which ends by itself.
        let (deadline, mut free_samples) = (Instant::now() + 2 * PATIENCE, 0);
        while free_samples < 6 {
            assert!(Instant::now() < deadline, "the tenant is throttled alone");
            free_samples = if is_throttled().await {
                0
            } else {
                free_samples + 1
            };
        }
        tokio::select! {
            () = async { while !is_throttled().await {} } => {}
            () = write_modestly(&bob) => panic!("the tenant is not throttled"),
        }
    };
    tokio::select! {
        () = checks => {}
        _ = floods => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_denied_calls_does_not_hide_a_grant_from_a_member_that_lags() {
    let options = ClusterOptions::new().tls().links().steady();
    let cluster = Cluster::start(3, options.flag("--latency-target=1us"));
    cluster.enable_auth(&[("alice", "k"), ("bob", "k")]).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let root = cluster.raw_as(leader, "root");
    let [alice, bob] = ["alice", "bob"].map(|name| cluster.raw_as(follower, name));
    let lag = Link {
        delay: Duration::from_millis(200),
        ..Link::default()
    };
    cluster.network().set(leader, follower, lag);
    let denials = join_all((0..300).map(async |_| {
        loop {
            let status = alice.put(put("z", "")).await.unwrap_err();
            assert_eq!(status.code(), Code::PermissionDenied, "{status}");
        }
    }));
    let grants = async {
        for number in 0..10 {
            let key = format!("m{number}");
            let granted = root.role_grant("alice", (Kind::Readwrite, &key, "")).await;
            granted.unwrap();
            alice.put(put(&key, "")).await.unwrap();
        }
    };
    tokio::select! {
        () = grants => {}
        _ = denials => {}
        () = write_modestly(&bob) => panic!("the grants have no response"),
    }
}

#[tokio::test]
async fn deletions_that_stop_others_for_long_are_refused_after_the_second() {
    const KEYS: usize = 60_000;
    let site = Site::new();
    let server = site.strict(&[&format!("--max-deleted-keys={KEYS}")]);
    let a = create(&server.root().await, "a").await;
    let root = a.raw(&server, "root").await;
    let alice = user(&server, &a, &root, "alice").await;
    let bob = user(&server, &a, &root, "bob").await;
    for (prefix, keys) in [("p", KEYS), ("q", KEYS), ("r", 3_000)] {
        let write = |first| {
            let puts = (first..first + 125).map(|n| put(&format!("{prefix}{n}"), "").op());
            root.txn(always(puts.collect()))
        };
        for first in (0..keys).step_by(1_000) {
            for result in join_all((first..first + 1_000).step_by(125).map(write)).await {
                result.unwrap();
            }
        }
    }
    let deletions = async {
        bob.put(put("m", "")).await.unwrap();
        alice.put(put("m", "")).await.unwrap();
        alice.delete(del_range("p", "q")).await.unwrap();
        alice.delete(del_range("q", "r")).await.unwrap();
        alice.delete(del_range("r", "s")).await.unwrap_err()
    };
    let status = tokio::select! {
        status = deletions => status,
        () = write_modestly(&bob) => panic!("the deletions have no response"),
    };
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert!(status.message().contains("user alice sends"), "{status}");
    assert!((1..=26_000).contains(&retry_after_millis(&status)));
    // The debt is alice's own, and stops no short command.
    alice.put(put("m", "")).await.unwrap();
    bob.delete(del_range("r", "s")).await.unwrap();
}
