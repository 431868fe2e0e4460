//! Large requests and concurrent changes must not block the cluster.

use holdfast_harness::{
    Raw,
    cluster::{Cluster, ClusterOptions, Link},
    eventually,
    wire::{get, put},
    within,
};
use std::time::Duration;
use tonic::Code;

/// Timeout for transfers of hundreds of megabytes, with all members on the same disk.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends a put again while the server applies backpressure, as clients do.
async fn put_with_retries(raw: &Raw, key: &str, value: &str) {
    while let Err(status) = raw.kv.clone().put(put(key, value)).await {
        assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn many_large_puts_at_once_succeed() {
    let cluster = Cluster::start(3, ClusterOptions::new().steady());
    let leader = cluster.leader().await;
    let value = "v".repeat(1_400_000);
    let mut tasks = tokio::task::JoinSet::new();
    for client in 0..128 {
        let (raw, value) = (cluster.raw(leader), value.clone());
        tasks.spawn(async move {
            for _ in 0..2 {
                put_with_retries(&raw, &format!("k/{client}"), &value).await;
            }
        });
    }
    within(TRANSFER_TIMEOUT, "all are taken", tasks.join_all()).await;
    // Wait until every member has applied everything and serves linearizable reads.
    cluster.wait_healthy_within(TRANSFER_TIMEOUT).await;
    for index in 0..3 {
        let raw = cluster.raw(index);
        assert_eq!(raw.range(get("k/127")).await.unwrap().count, 1);
    }
    cluster.same_hash().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_request_of_the_permitted_length_reaches_every_member() {
    let options = ClusterOptions::new()
        .steady()
        .flag("--max-request-bytes=33554432");
    let cluster = Cluster::start(3, options);
    let value = "v".repeat(20 << 20);
    for index in 0..3 {
        let raw = cluster.raw(index);
        let key = format!("k/{index}");
        within(
            TRANSFER_TIMEOUT,
            "it is taken",
            put_with_retries(&raw, &key, &value),
        )
        .await;
    }
    cluster.wait_healthy_within(TRANSFER_TIMEOUT).await;
    for index in 0..3 {
        let mut request = get("k/2");
        request.keys_only = true;
        assert_eq!(cluster.raw(index).range(request).await.unwrap().count, 1);
    }
    cluster.same_hash().await;
}

/// `--max-request-bytes` limits requests from a member's clients. Members with a lower limit must
/// still be able to follow or lead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes hundreds of megabytes"]
async fn a_request_that_only_one_member_permits_reaches_all() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    for (index, bytes) in [(0, 32 << 20), (1, 2 << 20)] {
        cluster.terminate(index);
        cluster.restart_with(index, &format!("--max-request-bytes={bytes}"));
    }
    let value = "v".repeat(20 << 20);
    for leader in [0, 1] {
        cluster.lead(leader).await;
        let key = format!("led-by-{leader}");
        let raw = cluster.raw(0);
        within(
            TRANSFER_TIMEOUT,
            "it is taken",
            put_with_retries(&raw, &key, &value),
        )
        .await;
        for index in 0..3 {
            let mut request = get(&key);
            request.keys_only = true;
            let found = within(
                TRANSFER_TIMEOUT,
                "a read",
                cluster.raw(index).range(request),
            )
            .await;
            assert_eq!(found.unwrap().count, 1, "{key} at {index}");
        }
    }
    let refused = cluster.raw(2).put(put("k", &value)).await;
    refused.expect_err("it is longer than what this member permits");
    cluster.same_hash().await;
}

/// Each of the two removals is safe alone. Together, they would leave two members, one of which is
/// down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_concurrent_removals_do_not_lose_the_quorum() {
    let mut cluster = Cluster::start(4, ClusterOptions::new().steady());
    let leader = cluster.leader().await;
    let others: Vec<_> = (0..4).filter(|index| *index != leader).collect();
    let ids = [cluster.id(others[0]).await, cluster.id(others[1]).await];
    cluster.kill(others[2]);
    let raw = cluster.admin(leader);
    // Retry until one removal would succeed alone, because members count as connected only after
    // some time.
    let (first, second) = eventually(TRANSFER_TIMEOUT, "one is removed", async || {
        let both = tokio::join!(raw.member_remove(ids[0]), raw.member_remove(ids[1]));
        (both.0.is_ok() || both.1.is_ok()).then_some(both)
    })
    .await;
    assert!(first.is_err() || second.is_err(), "both were removed");
    within(TRANSFER_TIMEOUT, "a put", raw.put(put("k", "v")))
        .await
        .unwrap();
}

/// A proposal that waits in the queue of a slow link must not be sent again because of the delay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends 6 MB over a slow link"]
async fn writes_that_queue_on_a_slow_link_succeed() {
    const CLIENTS: usize = 40;
    let cluster = Cluster::start(3, ClusterOptions::new().links());
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let slow = Link {
        bytes_per_second: Some(1_000_000),
        ..Link::default()
    };
    cluster.network().set(follower, leader, slow);
    let value = "v".repeat(50_000);
    let mut writers = tokio::task::JoinSet::new();
    for client in 0..CLIENTS {
        let (raw, value) = (cluster.raw(follower), value.clone());
        let log = cluster.member(follower).log().clone();
        let is_degraded = move || log.lines().iter().any(|it| it.contains("is degraded"));
        writers.spawn(async move {
            let mut refused = Vec::new();
            for _ in 0..3 {
                let request = put(&format!("k/{client}"), &value);
                // The link can degrade the member. It then drains its connections, and tonic may
                // cancel the first request after that without sending it.
                let result = match raw.put(request.clone()).await {
                    Err(status) if status.code() == Code::Cancelled && is_degraded() => {
                        raw.put(request).await
                    }
                    result => result,
                };
                refused.extend(result.err());
            }
            refused
        });
    }
    let refused = within(TRANSFER_TIMEOUT, "all end", writers.join_all())
        .await
        .concat();
    assert!(refused.is_empty(), "{}: {:?}", refused.len(), refused[0]);
}
