//! Draining: a member closes connections gracefully, so that their clients move to another member.
//! tonic may cancel the first request after a `GOAWAY`, so later steps use new clients.

use crate::moves::side::pair;
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    PATIENCE, Raw, RawWatch, access,
    cluster::{Cluster, ClusterOptions},
    event_text, eventually, holdfast_only, refused, soon, watch_key,
    wire::{b, get, put, revision, values},
    within,
};
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use std::time::{Duration, SystemTime};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

const NO_LEADER: &str = "etcdserver: this member cannot reach a leader: connect again";
const MOVES: &str = "etcdserver: the tenant moves to another cluster: connect again";
/// Well above the age in [`member_with_maximum_age`].
const BEYOND_MAXIMUM_AGE: Duration = Duration::from_secs(3);

/// Reads a stream without events until it ends with the error `text`. Returns the watch id and the
/// revision of each progress notification.
async fn drained(watch: &mut RawWatch, text: &str) -> Vec<(i64, i64)> {
    let mut notifications = Vec::new();
    loop {
        match soon("the end of a watch", watch.message()).await {
            Ok(response) => {
                let response = response.unwrap();
                assert!(
                    response.events.is_empty() && !response.created && !response.canceled,
                    "{response:?}"
                );
                notifications.push((response.watch_id, revision(&response.header)));
            }
            ended => {
                refused(ended, Code::Unavailable, text);
                return notifications;
            }
        }
    }
}

/// A watch that asks for progress notifications, as those of a Kubernetes API server do.
fn watch_with_progress(key: &str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        progress_notify: true,
        ..watch_key(key)
    }
}

/// How many watch streams the first member has counted with this code.
async fn ended_watches(cluster: &Cluster, code: &str) -> f64 {
    let watch = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    let series = format!(r#"grpc_server_handled_total{{grpc_code="{code}",{watch}}}"#);
    cluster.metric(0, &series).await
}

async fn wait_for_drain(cluster: &Cluster, reason: &str) {
    let series = format!(r#"holdfast_connections_drained_total{{reason="{reason}"}}"#);
    eventually(PATIENCE, "the drain", async || {
        let page = cluster.page(0, "/metrics").await.unwrap();
        page.text.contains(&series).then_some(())
    })
    .await;
}

/// Asserts that the stream ends, without another event.
async fn ends(watch: &mut RawWatch) {
    while let Ok(Some(response)) = within(3 * PATIENCE, "the end", watch.message()).await {
        assert!(response.canceled, "{response:?}");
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
    let (mut api_server, _) = RawWatch::on(&needs_leader, watch_with_progress("k")).await;
    cluster.network().isolate(isolated);
    let ended = drained(&mut watch, NO_LEADER);
    assert_eq!(
        within(Duration::from_secs(15), "the drain", ended).await,
        []
    );
    let no_leader = "etcdserver: no leader";
    assert_eq!(drained(&mut impatient, no_leader).await, []);
    assert_eq!(drained(&mut api_server, no_leader).await, [(0, seen)]);

    // A later connection is drained, too, but its snapshot continues.
    let mut operator = connect();
    let mut watch = RawWatch::open(&operator);
    let mut request = tonic::Request::new(pb::SnapshotRequest {});
    let headers = request.metadata_mut();
    headers.insert(holdfast_proto::ALLOW_STALE_HEADER, "true".parse().unwrap());
    let snapshot = operator.maintenance.snapshot(request).await;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_notifies_only_watches_that_asked_and_counts_no_failure() {
    holdfast_only!();
    let (source, target) = pair(1).await;
    let root = source.root();
    let (mut plain, _) = RawWatch::on(&root, watch_key("k")).await;
    // On this stream, only watch 2 has asked and is still open.
    let (mut mixed, seen) = RawWatch::on(&root, watch_with_progress("k")).await;
    let rejected = pb::WatchCreateRequest {
        watch_id: -5,
        ..watch_with_progress("k")
    };
    assert!(mixed.create(rejected).await.canceled);
    mixed.create(watch_key("k")).await;
    mixed.create(watch_with_progress("k")).await;
    mixed.cancel(0).await;
    assert!(mixed.next().await.canceled);
    for _ in 0..3 {
        root.put(put("other", "v")).await.unwrap();
    }
    root.compact(seen + 3).await.unwrap();

    source.move_to(&target).await;
    assert_eq!(drained(&mut plain, MOVES).await, []);
    assert_eq!(drained(&mut mixed, MOVES).await, [(2, seen + 3)]);
    eventually(PATIENCE, "both streams are counted", async || {
        (ended_watches(&source.cluster, "Canceled").await >= 2.0).then_some(())
    })
    .await;
    assert!(ended_watches(&source.cluster, "Unavailable").await < 1.0);

    let start_revision = seen + 4;
    let resumed = pb::WatchCreateRequest {
        start_revision,
        ..watch_with_progress("k")
    };
    let (mut watch, _) = RawWatch::on(&target.root(), resumed).await;
    let written = target.root().put(put("k", "v")).await.unwrap();
    assert_eq!(
        event_text(&watch.events(1).await[0]),
        format!("+k=v@{}", revision(&written.header))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_notifies_only_watches_that_asked() {
    holdfast_only!();
    let mut cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    let raw = cluster.raw(0);
    let (mut watch, seen) = RawWatch::on(&raw, watch_key("k")).await;
    watch.create(watch_with_progress("k")).await;
    raw.put(put("other", "v")).await.unwrap();
    cluster.terminate(0);
    let stopped = "etcdserver: server stopped";
    assert_eq!(drained(&mut watch, stopped).await, [(1, seen + 1)]);
}

fn member_with_maximum_age() -> Cluster {
    let mut cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    // The clients that set up the tenants do not retry.
    cluster.terminate(0);
    cluster.restart_with(0, "--max-connection-age=1s");
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_keep_alives_and_locks_continue_beyond_the_maximum_age() {
    holdfast_only!();
    let cluster = member_with_maximum_age();
    for id in [1, 2] {
        cluster
            .raw(0)
            .grant(pb::LeaseGrantRequest { ttl: 600, id })
            .await
            .unwrap();
    }
    let lock = async |lease: i64| {
        let request = LockRequest {
            name: b("l"),
            lease,
        };
        let mut locks = LockClient::new(cluster.raw(0).carrier);
        locks.lock(request).await.unwrap();
    };
    lock(1).await;
    let (mut watch, _) = RawWatch::on(&cluster.raw(0), watch_key("k")).await;
    let (renewals, requests) = mpsc::channel(1);
    let mut leases = cluster.raw(0).lease;
    let renewed = leases.lease_keep_alive(ReceiverStream::new(requests)).await;
    let mut renewed = renewed.unwrap().into_inner();
    let release = async {
        assert_eq!(watch.next_within(BEYOND_MAXIMUM_AGE).await, None);
        wait_for_drain(&cluster, "age").await;
        cluster.raw(0).revoke(1).await.unwrap();
    };
    tokio::join!(within(3 * PATIENCE, "the lock", lock(2)), release);

    cluster.raw(0).put(put("k", "v")).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
    let renewal = pb::LeaseKeepAliveRequest { id: 2 };
    renewals.send(renewal).await.unwrap();
    let response = soon("the renewal", renewed.message()).await.unwrap();
    assert_eq!(response.unwrap().ttl, 600);
    assert!(ended_watches(&cluster, "Unavailable").await < 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_ends_a_watch_beyond_the_maximum_age() {
    holdfast_only!();
    let cluster = member_with_maximum_age();
    let certificates = cluster.certificates();
    let stolen = certificates.issue_inside("stolen", &TestLeaf::client("root"));
    let (mut watch, _) = RawWatch::on(&cluster.raw_as(0, "stolen"), watch_key("k")).await;
    assert_eq!(watch.next_within(BEYOND_MAXIMUM_AGE).await, None);
    wait_for_drain(&cluster, "age").await;
    let serials = vec![access::serial(&stolen.serial_hex)];
    cluster.raw(0).revoke_credentials(serials).await.unwrap();
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    ends(&mut watch).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits until a certificate expires"]
async fn a_watch_continues_in_the_notice_period_of_its_certificate_and_ends_at_the_expiry() {
    holdfast_only!();
    let cluster = Cluster::start(1, ClusterOptions::new().idle_neighbour());
    // The notice period is the last 12 s, which begin in 6 s.
    let now = SystemTime::now();
    let short = TestLeaf {
        not_before: now - Duration::from_secs(42),
        not_after: now + Duration::from_secs(18),
        ..TestLeaf::client("root")
    };
    cluster.certificates().issue_inside("short", &short);
    let (mut watch, _) = RawWatch::on(&cluster.raw_as(0, "short"), watch_key("k")).await;
    wait_for_drain(&cluster, "certificate").await;
    assert_eq!(watch.next_within(Duration::from_secs(1)).await, None);
    cluster.raw(0).put(put("k", "v")).await.unwrap();
    assert_eq!(watch.next().await.events.len(), 1);
    ends(&mut watch).await;
}
