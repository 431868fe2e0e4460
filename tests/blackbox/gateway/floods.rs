//! Clients that send slowly, do not read, or send very much.

use super::{
    MIB, b64, bytes_of,
    client::{
        Client, Sender, Stream, Transport, http1, http2,
        websocket::{CONTINUATION, FIN, PING, TEXT, frame, frame_header},
    },
    key, pair, start,
    streams::wait_for_gauge,
    watch,
};
use futures::future::join_all;
use holdfast_harness::{
    PATIENCE, Server, ServerOptions, eventually, full_size, holdfast_only, peak_rss_bytes,
    rss_bytes,
    security::Dial,
    wire::{get, put},
    within,
};
use std::{
    cell::Cell,
    time::{Duration, Instant},
};
use tokio::time::timeout;

const BUDGET_BYTES: usize = 64 * MIB;
/// A server that takes no data for so long has stopped reading.
const STALL_TIME: Duration = Duration::from_secs(1);

/// Measures how much the memory of a server grows.
pub(crate) struct MemoryWatch {
    pid: u32,
    before: u64,
}

impl MemoryWatch {
    pub(crate) fn begin(server: &Server) -> Self {
        let pid = server.pid();
        let before = rss_bytes(pid);
        Self { pid, before }
    }

    /// Waits until the peak has not grown for a while.
    async fn until_steady(&self) {
        let last = Cell::new((0, Instant::now()));
        eventually(PATIENCE, "steady memory", async || {
            let peak = peak_rss_bytes(self.pid);
            if peak != last.get().0 {
                last.set((peak, Instant::now()));
            }
            (last.get().1.elapsed() > STALL_TIME).then_some(())
        })
        .await;
    }

    #[track_caller]
    pub(crate) fn assert_growth_below(&self, bytes: usize) {
        let peak = peak_rss_bytes(self.pid);
        assert!(peak > 0, "the server has exited");
        let grown = peak.saturating_sub(self.before) as usize;
        eprintln!("the server grew by {} MiB", grown / MIB);
        assert!(grown < bytes, "the server grew by {} MiB", grown / MIB);
    }
}

/// Repeats `piece` up to `limit` bytes, or until the server takes no more.
pub(crate) async fn flood(sender: &mut Sender, piece: &[u8], limit: usize) {
    let mut sent = 0;
    while sent < limit && matches!(timeout(STALL_TIME, sender.raw(piece)).await, Ok(Ok(()))) {
        sent += piece.len();
    }
}

fn start_with_budget() -> (Server, Client) {
    start(&[&format!("--memory-budget-bytes={BUDGET_BYTES}")])
}

/// Checks that a client with another address is served.
async fn assert_others_served(client: &Client) {
    for client in client.source([127, 0, 0, 2]).transports() {
        client.ok("kv/put", &pair("other", "1")).await;
    }
}

/// Begins a request and sends all but the end of about `length` bytes.
async fn unfinished(client: Client, path: &str, length: usize) -> Stream {
    let mut stream = client.duplex(path).await;
    let text = format!(r#"{{"key":"YQ==","value":"{}"#, "A".repeat(length));
    let bytes = match client.transport {
        // The frame announces more than is sent and never ends, so its payload needs no masking.
        Transport::WebSocket => [frame_header(FIN | TEXT, 2 * MIB as u64), text.into()].concat(),
        _ => stream.sender.framed(text.as_bytes()),
    };
    flood(&mut stream.sender, &bytes, 1).await;
    stream
}

#[tokio::test]
#[ignore = "slow: sends hundreds of megabytes"]
async fn unfinished_bodies_use_bounded_memory_and_delay_no_other_client() {
    holdfast_only!();
    for transport in [Transport::Http1, Transport::Http2, Transport::WebSocket] {
        eprintln!("{transport:?}");
        // Without users, each address has its own account.
        let options = ServerOptions::new().without_users();
        let server =
            Server::start_with(options.flag(format!("--memory-budget-bytes={BUDGET_BYTES}")));
        let client = Client::plain(server.port());
        let memory = MemoryWatch::begin(&server);
        let mut streams = Vec::new();
        for _ in 0..10 {
            let paths = ["kv/put", "watch"].repeat(8).into_iter();
            let begin = |path| unfinished(client.over(transport), path, 3 * MIB / 2);
            streams.extend(join_all(paths.map(begin)).await);
        }
        assert_others_served(&client).await;
        memory.assert_growth_below(2 * BUDGET_BYTES);
    }
}

#[tokio::test]
#[ignore = "slow: waits for the 60 s timeout"]
async fn a_body_that_trickles_in_is_cut_off_after_a_minute() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    // Sends a byte per second until the server ends the request. With `is_in_frame`, the bytes
    // belong to one unfinished WebSocket frame.
    let trickle = async |client: Client, path: &str, is_in_frame: bool| {
        let mut idle = client.watching("a").await;
        let mut stream = client.duplex(path).await;
        let mut byte = stream.sender.framed(b"A");
        if is_in_frame {
            (stream, byte) = (unfinished(client.clone(), path, 10).await, b"A".to_vec());
        } else {
            stream.send(r#"{"key":""#).await;
        }
        let what = format!("the end of {path} over {:?}", client.transport);
        within(Duration::from_secs(90), &what, async {
            while timeout(STALL_TIME, stream.receiver.piece()).await.is_err() {
                let _ = stream.sender.raw(&byte).await;
            }
        })
        .await;
        // A stream that waits between two messages is not slow.
        client.ok("kv/put", &pair("a", "1")).await;
        idle.result().await;
    };
    let mut cases = Vec::new();
    for path in ["kv/put", "watch"] {
        let clients = client.streaming().into_iter();
        cases.extend(clients.map(|client| trickle(client, path, false)));
        cases.push(trickle(client.over(Transport::WebSocket), path, true));
    }
    join_all(cases).await;
}

#[tokio::test]
async fn large_responses_that_nobody_reads_use_bounded_memory() {
    holdfast_only!();
    for transport in [Transport::Http1, Transport::Http2, Transport::WebSocket] {
        eprintln!("{transport:?}");
        let (server, client) = start_with_budget();
        let raw = server.raw().await;
        raw.put(put("a", &"v".repeat(MIB))).await.unwrap();
        let memory = MemoryWatch::begin(&server);
        // Each response has 11 MB.
        let reads = vec![format!(r#"{{"request_range":{}}}"#, key("a")); 8].join(",");
        let txn = format!(r#"{{"success":[{reads}]}}"#);
        let reader = client.over(transport);
        let streams = join_all((0..40).map(|_| reader.open("kv/txn", &txn))).await;
        memory.until_steady().await;
        assert_others_served(&client).await;
        memory.assert_growth_below(2 * BUDGET_BYTES);
        drop(streams);
        let response = reader.ok("kv/txn", &txn).await;
        assert_eq!(response["responses"].as_array().unwrap().len(), 8);
    }
}

#[tokio::test]
async fn watchers_that_do_not_read_use_bounded_memory_and_miss_no_event() {
    holdfast_only!();
    const EVENTS: usize = 40;
    let (server, client) = start_with_budget();
    // The writer has an account of its own, because the watchers use up theirs.
    let writer = Dial::plain(server.port()).from([127, 0, 0, 3]);
    let raw = writer.raw().await.unwrap();
    let mut streams = Vec::new();
    for client in client.streaming() {
        for _ in 0..6 {
            streams.push(client.watching("a").await);
        }
    }
    let memory = MemoryWatch::begin(&server);
    let value = "v".repeat(MIB / 2);
    for _ in 0..EVENTS {
        raw.put(put("a", &value)).await.unwrap();
    }
    assert_others_served(&client).await;
    // Keep one stream of each transport, and read all its events.
    let mut readers: Vec<_> = streams.into_iter().step_by(6).collect();
    let read_all = async |stream: &mut Stream| {
        let mut version = 0;
        while version < EVENTS {
            for event in stream.result().await["events"].as_array().unwrap() {
                version += 1;
                assert_eq!(event["kv"]["version"], version.to_string());
                assert_eq!(bytes_of(&event["kv"]["value"]).len(), value.len());
            }
        }
    };
    join_all(readers.iter_mut().map(read_all)).await;
    // Together, the events have 500 MB. The store needs some memory for the values, too.
    memory.assert_growth_below(3 * BUDGET_BYTES);
}

#[tokio::test]
async fn a_client_that_only_sends_is_slowed_or_disconnected() {
    holdfast_only!();
    let (server, client) = start_with_budget();
    let raw = server.raw().await;
    raw.put(put("a", &"v".repeat(10_000))).await.unwrap();
    let memory = MemoryWatch::begin(&server);
    // Each flood is a stream and the bytes to repeat: pipelined requests, renewals, pings, and
    // fragments of an endless message.
    let pipelined = http1::request(&client, "kv/range", &key("a")).into_bytes();
    let mut floods = vec![(http1::connection(&client).await, pipelined)];
    for client in client.streaming() {
        let stream = client.duplex("lease/keepalive").await;
        let renewal = stream.sender.framed(br#"{"ID":1}"#);
        floods.push((stream, renewal));
    }
    let socket = client.over(Transport::WebSocket);
    floods.push((socket.duplex("watch").await, frame(FIN | PING, &[0; 125])));
    let mut fragmented = socket.duplex("watch").await;
    fragmented.sender.raw(&frame(TEXT, b"{")).await.unwrap();
    floods.push((fragmented, frame(CONTINUATION, &[b' '; 100])));
    let send = async |(stream, message): &mut (Stream, Vec<u8>)| {
        let limit = if full_size() { 128 * MIB } else { 16 * MIB };
        flood(&mut stream.sender, &message.repeat(500), limit).await;
    };
    within(
        3 * PATIENCE,
        "the floods",
        join_all(floods.iter_mut().map(send)),
    )
    .await;
    assert_others_served(&client).await;
    memory.assert_growth_below(BUDGET_BYTES);
}

#[tokio::test]
async fn streams_that_are_reset_at_once_leave_nothing_behind() {
    holdfast_only!();
    let (server, client) = start_with_budget();
    let memory = MemoryWatch::begin(&server);
    for _ in 0..10 {
        let connection = http2::Connection::open(&client).await.unwrap();
        for _ in 0..300 {
            // The server may close a connection that does this.
            if let Ok(mut stream) = connection.begin("POST", "watch").await {
                let _ = stream.sender.send(watch("a").as_bytes()).await;
                tokio::task::yield_now().await;
            }
        }
    }
    assert_others_served(&client).await;
    wait_for_gauge(&client, "etcd_debugging_mvcc_watch_stream_total", 0.0).await;
    memory.assert_growth_below(BUDGET_BYTES);
}

#[tokio::test]
async fn a_million_small_requests_on_one_connection_leak_nothing() {
    holdfast_only!();
    const BATCH: usize = 100;
    let batches = if full_size() { 1_000_000 } else { 5_000 } / BATCH;
    let (server, client) = start(&[]);
    let raw = server.raw().await;
    raw.put(put("a", "1")).await.unwrap();
    let (read, value) = (key("a"), b64("1"));
    let mut old = http1::connection(&client).await;
    let pipelined = http1::request(&client, "kv/range", &read).repeat(BATCH);
    let new = http2::Connection::open(&client).await.unwrap();
    let mut socket = client
        .over(Transport::WebSocket)
        .duplex("lease/keepalive")
        .await;
    let renewals = socket.sender.framed(br#"{"ID":1}"#).repeat(BATCH);
    let memory = MemoryWatch::begin(&server);
    for _ in 0..batches {
        old.send(&pipelined).await;
        socket.sender.raw(&renewals).await.unwrap();
        for response in join_all((0..BATCH).map(|_| new.post("kv/range", &read))).await {
            assert!(response.body.contains(&value), "{response:?}");
            assert_eq!(
                http1::next_response(&mut old.receiver).await.body,
                response.body
            );
            assert_eq!(socket.result().await["ID"], "1");
        }
    }
    // A leak of 32 bytes for each request of one transport would be noticed.
    memory.assert_growth_below(30 * MIB);
    assert_eq!(raw.range(get("a")).await.unwrap().count, 1);
}
