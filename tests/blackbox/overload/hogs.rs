//! Clients that use a lot of resources within the protocol's limits: they do not delay other
//! clients, and their memory is limited.

use crate::http2::{
    client::{Client, RANGE, WATCH, open, stream_id},
    frames::{HEADERS, INITIAL_WINDOW_SIZE, grpc, unary},
    target::{Cost, Target},
};
use futures::StreamExt;
use holdfast_harness::{
    PATIENCE, RawWatch, Server, ServerOptions, cpu_time, eventually, holdfast_only, http_get,
    put_delay,
    security::sample,
    soon, watch_key,
    wire::{IntoOp, always, get, put, range},
};
use holdfast_proto::etcdserverpb as pb;
use std::time::Duration;

const TXN: &str = "/etcdserverpb.KV/Txn";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// A server with one worker and a memory budget of 64 MiB.
async fn small_target() -> Target {
    let options = ServerOptions::new()
        .flag("--workers=1")
        .flag("--memory-budget-bytes=67108864")
        .flag("--unsafe-no-fsync");
    Target::start_with(options).await
}

/// Snapshots that the client does not read block neither threads nor the long requests of others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_snapshots_do_not_delay_other_clients() {
    holdfast_only!();
    let server = Server::start_with(ServerOptions::new().flag("--workers=1"));
    let good = server.raw().await;
    good.fill("k", 8, &"v".repeat(1 << 20)).await;
    let mut bad = Client::connect(server.port(), &[]).await;
    for stream in (0..12).map(stream_id) {
        bad.send(&unary(stream, SNAPSHOT, &pb::SnapshotRequest {}))
            .await;
    }
    bad.next_of(HEADERS, 1).await;
    bad.barrier().await.unwrap();
    // The server abandons an unread snapshot after 30 s, which is longer than these calls wait.
    good.put(put("k", "v")).await.unwrap();
    soon("the hash", good.hash_kv(0)).await.unwrap();
}

/// A read transaction may contain 128 ranges over all keys, and must not delay other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_read_transactions_do_not_delay_other_clients() {
    const KEYS: usize = 6_000;
    holdfast_only!();
    let target = small_target().await;
    target.other.fill("k/", KEYS, &"v".repeat(1_000)).await;
    let reads = always(vec![range("k/", "k0").op(); 100]);
    let mut bad = Client::connect(target.port, &[(INITIAL_WINDOW_SIZE, 0)]).await;
    let attack = async {
        for stream in (0..4).map(stream_id) {
            bad.send(&unary(stream, TXN, &reads)).await;
        }
        while bad.next().await.kind != HEADERS {}
    };
    let attack = put_delay(target.server.pid(), &target.other, attack);
    // One response, its encoding, and the rows read for it: the others wait for the budget.
    let ((), delay) = target.withstands(Cost::mebibytes(2_100), attack).await;
    assert!(delay < Duration::from_millis(500), "{delay:?}");
}

/// The ranges of a transaction find the keys that it puts, although the index has none of them yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_reads_its_own_puts_reserves_their_memory() {
    use pb::range_request::SortTarget;
    holdfast_only!();
    // The sort target and `keys_only` of the ranges. The server reads the rows of the first kind
    // after it has applied the transaction, and the other rows while it applies it.
    let kinds = [
        (SortTarget::Key, false),
        (SortTarget::Value, false),
        (SortTarget::Key, true),
    ];
    for (sort_target, keys_only) in kinds {
        let target = small_target().await;
        let mut attacks = Vec::new();
        for prefix in 'A'..='T' {
            let write = put(&prefix.to_string().repeat(60 << 10), "");
            let read = pb::RangeRequest {
                sort_target: sort_target.into(),
                keys_only,
                ..range(&prefix.to_string(), &format!("{prefix}~"))
            };
            let mut requests = vec![always(vec![read.op(); 20]).op(); 20];
            requests.insert(0, write.op());
            let bad = Client::connect(target.port, &[(INITIAL_WINDOW_SIZE, 0)]).await;
            attacks.push((bad, unary(1, TXN, &always(requests))));
        }
        let attack = async {
            for (bad, request) in &mut attacks {
                bad.send(request).await;
            }
        };
        // All responses together have 470 MiB.
        target.withstands(Cost::mebibytes(250), attack).await;
        let written = async || {
            let found = target.other.range(range("A", "U")).await.unwrap();
            (found.count > 0).then_some(())
        };
        eventually(PATIENCE, "a transaction is accepted", written).await;
    }
}

/// A client creates watches with long keys as fast as possible and does not read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends hundreds of megabytes"]
async fn a_flood_of_watch_creations_uses_bounded_memory() {
    use pb::watch_request::RequestUnion;
    holdfast_only!();
    let target = Target::start().await;
    target.other.fill("k", 50, &"v".repeat(1 << 10)).await;
    let create = |key: Vec<u8>| {
        grpc(&pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: key.into(),
                range_end: "l".into(),
                start_revision: 1,
                prev_kv: true,
                ..pb::WatchCreateRequest::default()
            })),
        })
    };
    let progress = grpc(&pb::WatchRequest {
        request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
    });
    let cancel = grpc(&pb::WatchRequest {
        request_union: Some(RequestUnion::CancelRequest(pb::WatchCancelRequest {
            watch_id: i64::MIN,
        })),
    });
    let mut held = Vec::new();
    for storm in [
        create(b"k".to_vec()).repeat(200),
        create(vec![b'k'; 1_400_000]),
        progress.repeat(2_000),
        cancel.repeat(1_000),
    ] {
        let mut bad = Client::connect(target.port, &[]).await;
        bad.send(&open(1, WATCH)).await;
        let attack = async {
            for _ in 0..600 {
                if !bad.upload(1, &storm, Duration::from_millis(300)).await {
                    break;
                }
            }
        };
        // The limit for all watches together is 512 MiB.
        target.withstands(Cost::mebibytes(640), attack).await;
        held.push(bad);
    }
}

/// Many watches of one key end at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ending_many_watches_at_once_does_not_delay_other_clients() {
    use pb::watch_request::RequestUnion;
    const WATCHES: usize = 100_000;
    holdfast_only!();
    let server = Server::platform();
    let good = server.raw().await;
    let (mut mine, _) = RawWatch::on(&good, watch_key("mine")).await;
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(watch_key("theirs"))),
    };
    let mut bad = server.raw().await;
    let many = futures::stream::repeat(create).take(WATCHES);
    // The requests must end, or the client library keeps the stream open after the drop.
    let many = bad.watch.watch(many);
    let mut many = soon("the stream", many).await.unwrap().into_inner();
    for _ in 0..WATCHES {
        let response = soon("a watch", many.message()).await.unwrap().unwrap();
        assert!(response.created && !response.canceled, "{response:?}");
    }
    let before = cpu_time(server.pid());
    drop((many, bad));
    eventually(PATIENCE, "the watches end", async || {
        let page = http_get(server.port(), "/metrics").await.body;
        (sample(&page, "etcd_debugging_mvcc_watcher_total")? < 2.0).then_some(())
    })
    .await;
    good.put(put("mine", "v")).await.unwrap();
    mine.events(1).await;
    let cpu = cpu_time(server.pid()) - before;
    assert!(cpu < Duration::from_secs(1), "{cpu:?}");
}

/// A slowly read stream returns a single revision, however old it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slowly_read_range_stream_returns_one_revision() {
    const KEYS: usize = 600;
    holdfast_only!();
    let server = Server::start();
    let good = server.raw().await;
    good.fill("k", KEYS, &"a".repeat(8_000)).await;
    let revision = good.revision().await;
    let mut stream = good.range_stream(range("k", "l")).await.unwrap();
    good.fill("k", KEYS, &"b".repeat(8_000)).await;
    // These keys lie ahead of the stream.
    good.fill("k9", KEYS, "b").await;
    // Longer than the server keeps its first snapshot.
    tokio::time::sleep(Duration::from_millis(5_500)).await;
    let mut keys = 0;
    while let Some(page) = soon("a page", stream.message()).await.unwrap() {
        let page = page.range_response.unwrap();
        keys += page.kvs.len();
        assert!(page.kvs.iter().all(|kv| kv.value[0] == b'a'));
        if let Some(header) = page.header {
            assert_eq!((header.revision, page.count), (revision, KEYS as i64));
        }
    }
    assert_eq!(keys, KEYS);
}

/// Endless streams and clients that do not read must not delay shutdown
/// (docs/internals/etcd-behaviour.md §6.1).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_does_not_wait_for_clients_that_do_not_read() {
    holdfast_only!();
    let mut server = Server::start();
    let good = server.raw().await;
    good.put(put("large", &"v".repeat(1 << 20))).await.unwrap();
    let mut bad = Client::connect(server.port(), &[]).await;
    for (call, path) in [
        WATCH,
        "/etcdserverpb.Lease/LeaseKeepAlive",
        SNAPSHOT,
        "/etcdserverpb.KV/RangeStream",
        "/grpc.health.v1.Health/Watch",
        RANGE,
    ]
    .into_iter()
    .enumerate()
    {
        bad.send(&unary(stream_id(call as u32), path, &get("large")))
            .await;
    }
    bad.barrier().await.unwrap();
    // The client never reads or disconnects, so a server that waits for it does not exit.
    let exit = server.terminate();
    assert!(exit.status.is_some_and(|it| it.success()), "{exit:?}");
}
