//! Clients that open streams or connections without using them. They must not affect other clients.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use bytes::Bytes;
use holdfast_harness::{
    PATIENCE, Server, ServerOptions, eventually, free_port, holdfast_only, http_get, rss_bytes,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use http::HeaderValue;
use prost::Message;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const MIB: u64 = 1 << 20;

/// A message with the gRPC prefix.
fn framed(message: &impl Message) -> Bytes {
    let mut bytes = vec![0];
    bytes.extend((message.encoded_len() as u32).to_be_bytes());
    message.encode(&mut bytes).unwrap();
    bytes.into()
}

/// A request that refers to the same HPACK header repeatedly. Each reference is one byte on the
/// wire, but counts as 32 bytes of the decoded header list.
fn call(port: u16, headers: usize) -> http::Request<()> {
    let mut request = http::Request::post(format!("http://127.0.0.1:{port}/etcdserverpb.KV/Range"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .unwrap();
    for _ in 0..headers {
        let value = HeaderValue::from_static("b");
        request.headers_mut().append("a", value);
    }
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_never_send_their_body_are_bounded() {
    // One less than the maximum number of streams per connection.
    const CALLS: usize = 19_999;
    holdfast_only!();
    let server = Server::start();
    let other = server.raw().await;
    let before = rss_bytes(server.pid());
    let socket = TcpStream::connect(("127.0.0.1", server.port()))
        .await
        .unwrap();
    let mut client = h2::client::Builder::new();
    client.initial_max_send_streams(CALLS + 1);
    let (mut send, connection) = client.handshake::<_, Bytes>(socket).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut open = Vec::new();
    let request = call(server.port(), 900);
    let opened = async {
        for _ in 0..CALLS {
            let Ok(ready) = send.clone().ready().await else {
                break;
            };
            send = ready;
            let Ok(call) = send.send_request(request.clone(), false) else {
                break;
            };
            open.push(call);
        }
        // Once the server has answered a request without a body, it has accepted all streams before
        // it.
        let mut send = send.clone().ready().await.unwrap();
        let (response, _) = send.send_request(call(server.port(), 0), true).unwrap();
        response.await.unwrap();
        other.put(put("k", "v")).await.unwrap();
    };
    // Twenty thousand calls take a busy machine a while.
    tokio::time::timeout(9 * PATIENCE, opened).await.unwrap();
    let grown = rss_bytes(server.pid()).saturating_sub(before);
    println!("{} calls: {} MiB", open.len(), grown / MIB);
    assert!(grown < 400 * MIB, "{} MiB", grown / MIB);
    connection.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_to_the_metrics_listener_do_not_lock_out_clients() {
    const MAX_CONNECTIONS: usize = 20;
    holdfast_only!();
    let metrics = free_port();
    let options = ServerOptions::new()
        .flag(format!("--max-connections={MAX_CONNECTIONS}"))
        .flag(format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"));
    let server = Server::start_with(options);
    let mut idle_sockets = Vec::new();
    for _ in 0..MAX_CONNECTIONS + 10 {
        let mut socket = TcpStream::connect(("127.0.0.1", metrics)).await.unwrap();
        // The first byte of both the HTTP/2 preface and of POST.
        socket.write_all(b"P").await.unwrap();
        idle_sockets.push(socket);
    }
    let client = server.raw().await;
    client.put(put("k", "v")).await.unwrap();
    assert_eq!(http_get(metrics, "/health").await.status, 200);
    // The server closes idle connections after a timeout.
    for mut socket in idle_sockets {
        let mut response = [0; 64];
        let closed = tokio::time::timeout(Duration::from_secs(30), socket.read(&mut response));
        // The connection is closed or reset.
        let _ = closed.await.expect("the server lets go");
    }
}

/// A client that queries expired leases without reading the responses must not delay the expiry of
/// other leases.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_expire_even_if_another_client_leaves_responses_unread() {
    const TTL: i64 = 2;
    /// More leases than the server revokes in one step.
    const LEASES: i64 = 4_000;
    const QUERIED_LEASES: i64 = 200;
    const READS: usize = 40;
    holdfast_only!();
    let server = Server::start();
    let other = server.raw().await;
    other.put(put("large", &"v".repeat(1 << 20))).await.unwrap();
    let socket = TcpStream::connect(("127.0.0.1", server.port()));
    let mut client = h2::client::Builder::new();
    client
        .initial_window_size(0)
        .initial_max_send_streams(1_000);
    let client = client.handshake::<_, Bytes>(socket.await.unwrap());
    let (mut send, connection) = client.await.unwrap();
    let connection = tokio::spawn(connection);
    let mut begin = async |path: &str, message: Option<Bytes>| {
        let mut request = call(server.port(), 0);
        *request.uri_mut() = format!("http://127.0.0.1:{}{path}", server.port())
            .parse()
            .unwrap();
        send = send.clone().ready().await.unwrap();
        let (response, mut body) = send.send_request(request, false).unwrap();
        if let Some(message) = message {
            body.send_data(message, true).unwrap();
        }
        (response, body)
    };
    let mut kept = Vec::new();
    for _ in 0..QUERIED_LEASES {
        kept.push(begin("/etcdserverpb.Lease/LeaseKeepAlive", None).await);
    }
    let mut grants = JoinSet::new();
    for id in 1..=LEASES {
        let other = other.clone();
        let grant = pb::LeaseGrantRequest { ttl: TTL, id };
        grants.spawn(async move { other.grant(grant).await.unwrap() });
    }
    grants.join_all().await;
    // Wait until the leases have expired but are not revoked yet, which clients cannot observe.
    tokio::time::sleep(Duration::from_millis(TTL as u64 * 1_000 + 100)).await;
    for ((_, body), id) in kept.iter_mut().zip(LEASES - QUERIED_LEASES..) {
        let asked = framed(&pb::LeaseKeepAliveRequest { id });
        body.send_data(asked, false).unwrap();
    }
    // Large responses that are never read congest the connection of these keep-alives.
    let mut unread = Vec::new();
    for _ in 0..READS {
        let read = Some(framed(&get("large")));
        unread.push(begin("/etcdserverpb.KV/Range", read).await);
    }
    let all_ended = async || other.leases().await.unwrap().is_empty().then_some(());
    eventually(PATIENCE, "all leases end", all_ended).await;
    connection.abort();
}
