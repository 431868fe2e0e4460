//! Keep-alive pings, and the end of a connection at shutdown.

use super::{
    client::{Client, Frame, GOAWAY, NO_ERROR, RANGE, WATCH, open},
    frames::{ACK, HEADERS, PING, data, frame, grpc},
};
use holdfast_harness::{PATIENCE, Server, ServerOptions, holdfast_only, wire::get};
use rustix::process::Signal;
use std::time::{Duration, Instant};

const PING_INTERVAL: Duration = Duration::from_secs(1);

fn server_that_pings(timeout: Duration) -> Server {
    let flag = |name, time: Duration| format!("--grpc-keepalive-{name}={}s", time.as_secs());
    let options = ServerOptions::new()
        .flag(flag("interval", PING_INTERVAL))
        .flag(flag("timeout", timeout));
    Server::start_with(options)
}

#[tokio::test]
async fn an_idle_client_that_answers_pings_stays_connected() {
    const PINGS: u32 = 4;
    holdfast_only!();
    // Shorter than the test, so that a timeout which a response does not stop is noticed.
    let server = server_that_pings(3 * PING_INTERVAL);
    let started_at = Instant::now();
    let mut client = Client::connect(server.port(), &[]).await;
    for _ in 0..=PINGS {
        let ping = client.next_of(PING, 0).await;
        assert_eq!(ping.flags, 0);
        client.send(&frame(PING, ACK, 0, &ping.payload)).await;
    }
    assert!(started_at.elapsed() >= PINGS * PING_INTERVAL);
    client.assert_served(1).await;
}

#[tokio::test]
async fn a_client_that_answers_no_ping_is_disconnected() {
    const TIMEOUT: Duration = Duration::from_secs(1);
    holdfast_only!();
    let server = server_that_pings(TIMEOUT);
    let started_at = Instant::now();
    let mut idle = Client::connect(server.port(), &[]).await;
    let mut watching = Client::connect(server.port(), &[]).await;
    watching.send(&open(1, WATCH)).await;
    for client in [&mut idle, &mut watching] {
        client.next_of(PING, 0).await;
        client.closed().await;
        assert!(started_at.elapsed() >= PING_INTERVAL + TIMEOUT);
    }
}

/// RFC 9113, section 6.8: one GOAWAY stops new calls, and a second one names the last call.
#[tokio::test]
async fn shutdown_announces_itself_and_finishes_open_calls() {
    holdfast_only!();
    let mut server = Server::start();
    let mut client = Client::connect(server.port(), &[]).await;
    client.send(&open(1, RANGE)).await;
    client.barrier().await.unwrap();
    server.signal(Signal::TERM);
    let first = client.next_of(GOAWAY, 0).await;
    assert_eq!(first.number(0), i32::MAX as u32);
    assert_eq!(first.number(4), NO_ERROR);
    let ping = client.next_of(PING, 0).await;
    let response = frame(PING, ACK, 0, &ping.payload);
    let request = data(1, &grpc(&get("k")), true);
    client.send(&[response, request].concat()).await;
    let mut frames = Vec::new();
    while let Some(frame) = client.read().await {
        frames.push(frame);
    }
    let last = frames.iter().find(|frame| frame.kind == GOAWAY);
    let last = last.expect("a second GOAWAY");
    assert_eq!((last.number(0), last.number(4)), (1, NO_ERROR));
    let is_trailers = |frame: &&Frame| frame.kind == HEADERS && frame.ends_stream();
    assert_eq!(frames.iter().filter(is_trailers).count(), 1, "{frames:?}");
    assert!(server.wait_exit(PATIENCE).unwrap().success());
}
