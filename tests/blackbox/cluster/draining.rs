//! Draining: a member closes connections gracefully, so that their clients move to another member.
//! tonic may cancel the first request after a `GOAWAY`, so later steps use new clients.

use holdfast_harness::{
    PATIENCE, Raw, RawWatch,
    cluster::{Cluster, ClusterOptions},
    event_text, eventually, holdfast_only, refused, soon, watch_key,
    wire::{b, get, put, revision, values},
    within,
};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use std::time::Duration;
use tonic::Code;

const NO_LEADER: &str = "etcdserver: this member cannot reach a leader: connect again";
const TOO_OLD: &str = "etcdserver: the connection has reached its maximum age: connect again";

/// Reads a watch without events until it ends with the error `text`. Returns the revision of its
/// last progress notification.
async fn drained(watch: &mut RawWatch, text: &str) -> Option<i64> {
    let mut last = None;
    loop {
        match soon("the end of a watch", watch.message()).await {
            Ok(response) => {
                let response = response.unwrap();
                assert!(
                    response.events.is_empty() && !response.canceled,
                    "{response:?}"
                );
                if !response.created {
                    last = Some(revision(&response.header));
                }
            }
            ended => {
                refused(ended, Code::Unavailable, text);
                return last;
            }
        }
    }
}

/// Opens a keep-alive stream, and asserts that the server ends it with the error `text`.
async fn keep_alives_end(raw: &Raw, text: &str) {
    let mut leases = raw.lease.clone();
    let requests = tokio_stream::pending::<pb::LeaseKeepAliveRequest>();
    let mut responses = leases
        .lease_keep_alive(requests)
        .await
        .unwrap()
        .into_inner();
    refused(
        soon("the end of keep-alives", responses.message()).await,
        Code::Unavailable,
        text,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for election timeouts"]
async fn an_isolated_member_sends_clients_elsewhere_and_still_serves_an_operator() {
    holdfast_only!();
    let cluster = Cluster::start(3, ClusterOptions::new().links());
    let isolated = cluster.follower().await;
    let connect = || cluster.raw(isolated);
    // More than the client's receive window, so that the snapshot stays in flight.
    let value = "v".repeat(1 << 20);
    for key in ["a", "b", "c", "d", "e", "f"] {
        connect().put(put(key, &value)).await.unwrap();
    }
    let (mut watch, seen) = RawWatch::on(&connect(), watch_key("k")).await;
    let needs_leader = connect().with_metadata(&[("hasleader", "true")]);
    let (mut impatient, _) = RawWatch::on(&needs_leader, watch_key("k")).await;
    cluster.network().isolate(isolated);
    let ended = drained(&mut watch, NO_LEADER);
    assert_eq!(
        within(Duration::from_secs(15), "the drain", ended).await,
        Some(seen)
    );
    refused(
        soon("the end", impatient.message()).await,
        Code::Unavailable,
        "etcdserver: no leader",
    );

    // A later connection is drained, too, but its snapshot continues.
    let mut operator = connect();
    let mut watch = RawWatch::open(&operator);
    let snapshot = operator.maintenance.snapshot(pb::SnapshotRequest {}).await;
    let mut snapshot = snapshot.unwrap().into_inner();
    drained(&mut watch, NO_LEADER).await;
    let mut bytes = 0;
    while let Some(part) = soon("a part", snapshot.message()).await.unwrap() {
        bytes += part.blob.len();
    }
    assert!(bytes > 6 << 20, "{bytes}");

    keep_alives_end(&connect(), NO_LEADER).await;
    assert_eq!(connect().status().await.unwrap().leader, 0);
    let local = pb::RangeRequest {
        serializable: true,
        ..get("a")
    };
    assert_eq!(values(&connect().range(local).await.unwrap()), [value]);
    let series = r#"holdfast_connections_drained_total{reason="no_leader"}"#;
    assert!(cluster.metric(isolated, series).await >= 3.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: starts a cluster for one more case"]
async fn an_election_drains_no_connection() {
    holdfast_only!();
    let mut cluster = Cluster::start(3, ClusterOptions::new().steady());
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let raw = cluster.raw(follower);
    let (mut watch, _) = RawWatch::on(&raw, watch_key("k")).await;
    cluster.kill(leader);
    cluster.leader().await;
    raw.put(put("k", "v")).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
    let page = cluster.page(follower, "/metrics").await.unwrap();
    assert!(!page.text.contains("holdfast_connections_drained_total{"));
}

fn member_with_maximum_age() -> Cluster {
    let mut cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    // The clients that set up the tenants do not retry.
    cluster.terminate(0);
    cluster.restart_with(0, "--max-connection-age=1s");
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_watch_of_an_old_connection_resumes_after_a_compaction() {
    holdfast_only!();
    let cluster = member_with_maximum_age();
    // On a loaded machine, the connection may be drained before the writes.
    let last = eventually(PATIENCE, "progress up to the compaction", async || {
        let (mut watch, seen) = RawWatch::on(&cluster.raw(0), watch_key("k")).await;
        for _ in 0..3 {
            cluster.raw(0).put(put("other", "v")).await.unwrap();
        }
        cluster.raw(0).compact(seen + 3).await.unwrap();
        drained(&mut watch, TOO_OLD)
            .await
            .filter(|last| *last == seen + 3)
    })
    .await;
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    let start_revision = last + 1;
    let resumed = pb::WatchCreateRequest {
        start_revision,
        ..watch_key("k")
    };
    let (mut watch, _) = RawWatch::on(&cluster.raw(0), resumed).await;
    assert_eq!(
        event_text(&watch.events(1).await[0]),
        format!("+k=v@{start_revision}")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_age_of_a_connection_ends_keep_alives_but_no_waiting_call() {
    holdfast_only!();
    let cluster = member_with_maximum_age();
    for id in [1, 2] {
        cluster
            .raw(0)
            .grant(pb::LeaseGrantRequest { ttl: 600, id })
            .await
            .unwrap();
    }
    let lock = async |raw: Raw, lease: i64| {
        let request = LockRequest {
            name: b("l"),
            lease,
        };
        LockClient::new(raw.carrier).lock(request).await.unwrap();
    };
    lock(cluster.raw(0), 1).await;
    let waiter = cluster.raw(0);
    let release = async {
        keep_alives_end(&waiter, TOO_OLD).await;
        cluster.raw(0).revoke(1).await.unwrap();
    };
    tokio::join!(soon("the lock", lock(waiter.clone(), 2)), release);
}
