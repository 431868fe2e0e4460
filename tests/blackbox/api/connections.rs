//! Clients that open streams or connections without using them. They must not affect other clients.

use crate::http2::{
    client::{Client, RANGE, open, stream_id},
    frames::{INITIAL_WINDOW_SIZE, data, grpc, unary},
};
use holdfast_harness::{
    PATIENCE, Server, ServerOptions, eventually, free_port, holdfast_only, http_get,
    wire::{get, put},
};
use holdfast_proto::{Rpc, etcdserverpb as pb};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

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
    const QUERIED_LEASES: u32 = 200;
    const READS: u32 = 40;
    holdfast_only!();
    let server = Server::start();
    let other = server.raw().await;
    other.put(put("large", &"v".repeat(1 << 20))).await.unwrap();
    let mut client = Client::connect(server.port(), &[(INITIAL_WINDOW_SIZE, 0)]).await;
    let keep_alives = || (0..QUERIED_LEASES).map(stream_id);
    for stream in keep_alives() {
        client
            .send(&open(stream, Rpc::LeaseKeepAlive.row().path))
            .await;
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
    for (stream, id) in keep_alives().zip(LEASES - i64::from(QUERIED_LEASES)..) {
        let asked = grpc(&pb::LeaseKeepAliveRequest { id });
        client.send(&data(stream, &asked, false)).await;
    }
    // Large responses that are never read congest the connection of these keep-alives.
    for stream in (QUERIED_LEASES..QUERIED_LEASES + READS).map(stream_id) {
        client.send(&unary(stream, RANGE, &get("large"))).await;
    }
    let all_ended = async || other.leases().await.unwrap().is_empty().then_some(());
    eventually(PATIENCE, "all leases end", all_ended).await;
}
