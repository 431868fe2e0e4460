//! Idle calls, and calls whose clients have disconnected, must not retain memory on the server.

use super::{
    MIB,
    client::{Transport, http1},
    elections::Observer,
    floods::MemoryWatch,
    locks::{grant, lock, until_exists},
    start, start_with,
    streams::wait_for_gauge,
    watch,
};
use holdfast_harness::{
    ServerOptions, cpu_time, holdfast_only, soon,
    wire::{del_range, put, put_leased},
};
use serde_json::json;
use std::time::Duration;

/// If each call kept its large value, these would take twice [`GROWTH_MAX`].
const CALLS: usize = 128;
const GROWTH_MAX: usize = 64 * MIB;

#[tokio::test]
async fn an_idle_observer_does_not_keep_the_last_value() {
    holdfast_only!();
    let (server, _) = start(&[]);
    let raw = server.raw().await;
    raw.put(put("e/1", &"v".repeat(MIB))).await.unwrap();
    let memory = MemoryWatch::begin(&server);
    let mut observers = Vec::new();
    for _ in 0..CALLS {
        let mut observer = Observer::start(&raw, "e");
        observer.next().await.unwrap();
        observers.push(observer);
    }
    memory.assert_growth_below(GROWTH_MAX);
}

#[tokio::test]
async fn a_waiter_does_not_keep_the_value_of_its_key() {
    holdfast_only!();
    let (server, client) = start_with(ServerOptions::etcd(), &[]);
    let raw = server.raw().await;
    grant(&raw, [1]).await;
    raw.put(put("m/holder", "")).await.unwrap();
    raw.put(put_leased("m/1", &"v".repeat(MIB), 1))
        .await
        .unwrap();
    let memory = MemoryWatch::begin(&server);
    let watches = r#"holdfast_account_held{class="address",resource="watches"}"#;
    for waiters in 1..=CALLS {
        let raw = raw.clone();
        tokio::spawn(async move { lock(&raw, "m", 1).await });
        if waiters % 16 == 0 {
            // Wait until all calls so far are queued. Each counts as two watches.
            wait_for_gauge(&client, watches, 2.0 * waiters as f64).await;
        }
    }
    memory.assert_growth_below(GROWTH_MAX);
}

#[tokio::test]
async fn an_idle_connection_does_not_keep_its_longest_line() {
    holdfast_only!();
    let (server, client) = start(&[]);
    let raw = server.raw().await;
    for key in ["a1", "a2", "a3"] {
        raw.put(put(key, &"v".repeat(MIB))).await.unwrap();
    }
    raw.delete(del_range("a", "b")).await.unwrap();
    // The deletion, at revision 5, gives one line with all three values: 4 MiB in base64.
    let create = json!({ "create_request": {
        "key": "YQ==", "range_end": "Yg==", "prev_kv": true, "start_revision": 5,
    } });
    let memory = MemoryWatch::begin(&server);
    let mut streams = Vec::new();
    for _ in 0..CALLS / 4 {
        let mut stream = client.open("watch", &create.to_string()).await;
        let mut received = 0;
        while received < 4 * MIB {
            let piece = soon("the events", stream.receiver.piece()).await;
            received += piece.unwrap().unwrap().len();
        }
        streams.push(stream);
    }
    memory.assert_growth_below(GROWTH_MAX);
}

/// Headers have no flow control, so a client that does not read could pile them up.
#[tokio::test]
async fn a_long_path_does_not_come_back_in_the_response() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    let long = "x".repeat(16_000);
    for client in client.versions() {
        for start in ["/v3//", "//v3/", "/v3/", "/v3?", "//v3/kv/put?"] {
            let response = client.post(&format!("{start}{long}"), "{}").await;
            assert!(
                format!("{response:?}").len() < 2_000,
                "{start}: {}",
                response.status
            );
        }
    }
}

/// A server of HTTP/1.1 that has read the beginning of a next request may stop reading, and so
/// miss the end of the connection.
#[tokio::test]
async fn a_call_ends_with_its_connection_even_after_surplus_bytes() {
    holdfast_only!();
    let (server, client) = start(&[]);
    let raw = server.raw().await;
    grant(&raw, [1]).await;
    raw.put(put("m/holder", "")).await.unwrap();
    let streams = "etcd_debugging_mvcc_watch_stream_total";
    for surplus in ["\r\n", "x"] {
        let mut connection = http1::connection(&client).await;
        connection
            .send(&(http1::request(&client, "watch", &watch("a")) + surplus))
            .await;
        wait_for_gauge(&client, streams, 1.0).await;
        drop(connection);
        wait_for_gauge(&client, streams, 0.0).await;

        let mut connection = http1::connection(&client).await;
        let request = http1::request(&client, "lock/lock", r#"{"name":"bQ==","lease":1}"#);
        connection.send(&(request + surplus)).await;
        until_exists(&raw, "m/1", true).await;
        drop(connection);
        until_exists(&raw, "m/1", false).await;
    }
}

#[tokio::test]
async fn a_websocket_does_not_decode_the_objects_after_a_unary_request() {
    holdfast_only!();
    let (server, client) = start(&[]);
    // The server's CPU time for a request that is followed by 3 MB of filling.
    let cost = async |filling: &str| {
        let before = cpu_time(server.pid());
        let message = "{}".to_owned() + &filling.repeat(1_500_000);
        let mut socket = client
            .over(Transport::WebSocket)
            .open("auth/status", &message)
            .await;
        socket.ends().await;
        cpu_time(server.pid()) - before
    };
    let (spaces, objects) = (cost("  ").await, cost("{}").await);
    assert!(
        objects < 2 * spaces + Duration::from_millis(200),
        "{objects:?}, and {spaces:?} for spaces"
    );
}
