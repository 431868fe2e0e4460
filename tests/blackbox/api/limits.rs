//! Tests that memory is bounded with many watches, connections and sockets, slow readers and large
//! ranges.
//!
//! `HOLDFAST_FULL=1` runs the full sizes. The limits also apply to debug builds: they detect
//! unbounded growth, not small differences.

use bytes::Bytes;
use holdfast_harness::{
    MIB, PATIENCE, Raw, RawWatch, Server, ServerOptions, anonymous_rss_bytes,
    assert_peak_rss_below, cpu_time, eventually, full_size, holdfast_only, http_get, is_reference,
    peak_rss_bytes, put_delay, rss_bytes, watch_key, watch_prefix,
    wire::{everything, get, put},
    within,
};
use holdfast_proto::etcdserverpb as pb;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::Code;

/// Raises the limit of file descriptors for thousands of sockets. The server inherits the limit.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    setrlimit(Resource::Nofile, raised).unwrap();
}

/// Checks the peak memory for Holdfast only; with a real etcd, the tests check the behaviour.
#[track_caller]
fn assert_peak_below(server: &Server, limit_bytes: u64) {
    if !is_reference() {
        assert_peak_rss_below(server.pid(), limit_bytes);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_watches_on_one_connection_use_bounded_memory() {
    const STREAMS: usize = 10;
    const WATCHES: usize = 1_000;
    let server = Server::start();
    let raw = server.raw().await;
    let before = rss_bytes(server.pid());
    let mut streams = Vec::new();
    for stream in 0..STREAMS {
        let mut watch = RawWatch::open(&raw);
        for index in 0..WATCHES {
            watch
                .request(watch_key(&format!("k/{stream}/{index}")))
                .await;
            // Read the responses in between, because a server does not have to buffer thousands of
            // them.
            if index % 100 == 99 {
                for _ in 0..100 {
                    assert!(watch.next().await.created);
                }
            }
        }
        streams.push(watch);
    }
    for index in [0, 1, 500, 999] {
        for (stream, watch) in streams.iter_mut().enumerate() {
            let key = format!("k/{stream}/{index}");
            raw.put(put(&key, "v")).await.unwrap();
            let response = watch.next().await;
            assert_eq!(
                (response.watch_id, response.events.len()),
                (index as i64, 1)
            );
            assert_eq!(response.events[0].kv.as_ref().unwrap().key, key);
        }
    }
    // Watches of other keys do not slow down a put.
    let cpu_before = cpu_time(server.pid());
    for _ in 0..100 {
        raw.put(put("unwatched", "v")).await.unwrap();
    }
    let cpu = cpu_time(server.pid()) - cpu_before;
    assert!(cpu < Duration::from_secs(1), "{cpu:?}");
    // 16 KiB per watch is far more than a watch needs.
    assert_peak_below(&server, before + (STREAMS * WATCHES) as u64 * 16 * 1024);
}

/// Writes `total` bytes of events with values of 64 KiB, and compacts old revisions. Returns the
/// number of writes.
async fn write_events(raw: &Raw, total: usize) -> usize {
    const VALUE: usize = 64 * 1024;
    let value = Bytes::from(vec![b'v'; VALUE]);
    let count = total / VALUE;
    for index in 0..count {
        let request = pb::PutRequest {
            value: value.clone(),
            ..put("k", "")
        };
        raw.put(request).await.unwrap();
        if index % 256 == 255 {
            // Keep fewer revisions than the watcher is behind, so that only the watcher could keep
            // old values in memory.
            raw.compact((index as i64 - 128).max(1)).await.unwrap();
        }
    }
    count
}

/// Temporary memory of the writes is freed afterwards. What remains is small: the index and some
/// buffers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends 50,000 puts"]
async fn temporary_memory_is_freed_after_many_puts() {
    const KEYS: usize = 10_000;
    const CLIENTS: usize = 50;
    let server = Server::start();
    let puts = if full_size() { 500_000 } else { 50_000 };
    let raw = server.raw().await;
    let value = "v".repeat(256);
    let clients = (0..CLIENTS).map(|client| {
        let (raw, value) = (raw.clone(), value.clone());
        tokio::spawn(async move {
            for n in 0..puts / CLIENTS {
                let key = format!("k/{:06}", (client + n * 7919) % KEYS);
                raw.put(put(&key, &value)).await.unwrap();
            }
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await.unwrap();
    }
    let (limit, used) = (40 * MIB, || anonymous_rss_bytes(server.pid()));
    let small = async || (is_reference() || used() <= limit).then_some(());
    let what = format!("at most {} MiB", limit / MIB);
    eventually(Duration::from_secs(20), &what, small).await;
    eprintln!("{} MiB after them", used() / MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: writes 64 MiB to each of two servers"]
async fn a_watcher_that_never_reads_uses_bounded_memory() {
    let total = if full_size() { 1 << 30 } else { 64 << 20 };
    // Measure the memory of the writes alone on a separate server.
    let control = Server::start();
    write_events(&control.raw().await, total).await;
    let alone = peak_rss_bytes(control.pid());
    drop(control);

    let server = Server::start();
    let raw = server.raw().await;
    let silent = server.raw().await;
    let (mut watch, _) = RawWatch::on(&silent, watch_key("k")).await;
    let (mut reader, _) = RawWatch::on(&server.raw().await, watch_key("k")).await;
    let reading = tokio::spawn(async move {
        let mut seen = 0;
        let mut last = 1;
        while let Some(response) = reader.next_within(PATIENCE).await {
            assert!(!response.canceled, "one that reads is not cancelled");
            for event in response.events {
                let at = event.kv.unwrap().mod_revision;
                assert_eq!(at, last + 1);
                last = at;
                seen += 1;
                if seen == total / (64 * 1024) {
                    return seen;
                }
            }
        }
        seen
    });
    let count = write_events(&raw, total).await;
    assert_eq!(reading.await.unwrap(), count, "others are served");
    assert_peak_below(&server, alone + 96 * MIB);
    // Once it reads, the watcher receives all events in order, or is cancelled because of the
    // compaction.
    let mut next = 2;
    while next < count as i64 + 2 {
        let response = watch.next().await;
        if response.canceled {
            assert!(response.compact_revision >= next, "{response:?}");
            break;
        }
        for event in response.events {
            assert_eq!(event.kv.unwrap().mod_revision, next);
            next += 1;
        }
    }
    raw.put(put("k", "still there")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_connections_use_bounded_memory() {
    const CONNECTIONS: usize = 1_000;
    raise_descriptor_limit();
    let server = Server::start();
    let before = rss_bytes(server.pid());
    let mut connections = Vec::new();
    for index in 0..CONNECTIONS {
        let raw = server.raw().await;
        raw.put(put(&format!("k{index}"), "v")).await.unwrap();
        connections.push(raw);
    }
    let mut reads = JoinSet::new();
    for (index, raw) in connections.iter().enumerate() {
        let raw = raw.clone();
        reads.spawn(async move { raw.range(get(&format!("k{index}"))).await.unwrap().count });
    }
    let counts = within(
        Duration::from_secs(60),
        "all are answered",
        reads.join_all(),
    )
    .await;
    assert_eq!(counts.into_iter().sum::<i64>(), CONNECTIONS as i64);
    // 128 KiB per connection for HTTP/2 windows, buffers and a stream.
    assert_peak_below(&server, before + CONNECTIONS as u64 * 128 * 1024);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads 100,000 keys seven times"]
async fn unlimited_ranges_of_a_hundred_thousand_keys_use_bounded_memory() {
    const KEYS: usize = 100_000;
    let server = Server::start_with(ServerOptions::new().flag("--unsafe-no-fsync"));
    let raw = server.raw().await;
    raw.fill("key/", KEYS, &"v".repeat(256)).await;
    let before = rss_bytes(server.pid());
    let mut size = 0;
    for _ in 0..3 {
        // `Raw::range` has a shorter timeout of its own.
        let mut kv = raw.kv.clone();
        let response = within(Duration::from_secs(60), "the range", kv.range(everything())).await;
        let response = response.unwrap().into_inner();
        assert_eq!(
            (response.kvs.len(), response.count, response.more),
            (KEYS, KEYS as i64, false)
        );
        assert!(
            response
                .kvs
                .is_sorted_by(|left, right| left.key < right.key)
        );
        size = prost::Message::encoded_len(&response) as u64;
    }
    // Four large ranges in parallel, while small requests continue.
    let mut large = JoinSet::new();
    for _ in 0..4 {
        // Without the usual timeout, because the last one may wait for all others.
        let mut kv = server.raw().await.kv;
        large.spawn(async move { kv.range(everything()).await.map(drop).unwrap() });
    }
    let small = server.raw().await;
    let large = within(9 * PATIENCE, "the ranges", large.join_all());
    let (_, delay) = put_delay(server.pid(), &small, large).await;
    assert!(delay < Duration::from_secs(1), "{delay:?}");
    // During each of the four requests, the response exists both as rows and as encoded bytes.
    assert_peak_below(&server, before + size * 16);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_sockets_do_not_lock_out_other_clients() {
    const SOCKETS: usize = 2_000;
    raise_descriptor_limit();
    // The sockets must reach the server itself, and no timeout may make room for other clients.
    let mut options = ServerOptions::etcd();
    if !is_reference() {
        options = options.flag("--tls-handshake-timeout=10m");
    }
    let server = Server::start_with(options);
    let before = rss_bytes(server.pid());
    let mut silent = Vec::new();
    for _ in 0..SOCKETS {
        // A server may refuse some of the connections, but other clients must not lose theirs.
        let connecting = TcpStream::connect(("127.0.0.1", server.port()));
        if let Ok(Ok(socket)) = tokio::time::timeout(Duration::from_secs(2), connecting).await {
            silent.push(socket);
        }
    }
    assert!(silent.len() >= SOCKETS / 2, "{} sockets", silent.len());
    for round in 0..5 {
        let raw = server.raw().await;
        raw.put(put("a", &round.to_string())).await.unwrap();
    }
    assert_eq!(http_get(server.port(), "/health").await.status, 200);
    assert_peak_below(&server, before + SOCKETS as u64 * 64 * 1024);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_watchers_of_one_prefix_all_get_everything() {
    const WATCHERS: usize = 100;
    const PUTS: usize = 200;
    let server = Server::start();
    let mut watchers = JoinSet::new();
    for _ in 0..WATCHERS {
        let raw = server.raw().await;
        let (mut watch, _) = RawWatch::on(&raw, watch_prefix("k/")).await;
        watchers.spawn(async move {
            let events = watch.events(PUTS).await;
            let revisions = events
                .iter()
                .map(|event| event.kv.as_ref().unwrap().mod_revision);
            assert!(revisions.eq(2..2 + PUTS as i64));
        });
    }
    let raw = server.raw().await;
    for index in 0..PUTS {
        raw.put(put(&format!("k/{index}"), "v")).await.unwrap();
    }
    within(Duration::from_secs(60), "all watchers", watchers.join_all()).await;
}

/// A put with `ignore_value` has only tens of bytes, but writes the whole value again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn puts_that_keep_a_large_value_are_limited_by_what_they_write() {
    const PUTS: usize = 2_000;
    holdfast_only!();
    // A request times out after two election timeouts and 5 s. The disk's speed must not matter.
    let server = Server::start_with(ServerOptions::new().flag("--election-timeout=30000"));
    let raw = server.raw().await;
    raw.put(put("k", &"v".repeat(1_400_000))).await.unwrap();
    let before = rss_bytes(server.pid());
    let mut puts = JoinSet::new();
    for _ in 0..PUTS {
        let raw = raw.clone();
        let keep = pb::PutRequest {
            ignore_value: true,
            ..put("k", "")
        };
        puts.spawn(async move { raw.put(keep).await });
    }
    // Others' short writes are not refused meanwhile, not even on the same connection.
    for _ in 0..20 {
        raw.put(put("other", "1")).await.unwrap();
    }
    let responses = within(Duration::from_secs(60), "answers", puts.join_all()).await;
    let refused = responses.into_iter().filter_map(Result::err);
    let codes: BTreeSet<_> = refused.map(|status| status.code() as i32).collect();
    assert_eq!(codes, BTreeSet::from([Code::ResourceExhausted as i32]));
    let size = raw.status().await.unwrap().db_size as u64;
    assert!(size <= 500 * MIB, "the database has {} MiB", size / MIB);
    assert_peak_below(&server, before + 500 * MIB);
}
