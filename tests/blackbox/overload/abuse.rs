//! Calls that a client cancels, leaves unfinished or does not read. The server's memory is limited,
//! and a well-behaved client is still served.

use crate::http2::{
    client::{Client, PUT, RANGE, WATCH, cancel, open, stream_id},
    frames::{Attacker, grpc, unary},
    target::{Cost, Target},
};
use holdfast_harness::{
    Server, ServerOptions, holdfast_only,
    wire::{get, put},
};
use holdfast_proto::etcdserverpb as pb;
use std::time::Duration;

/// After this time without progress, an attacker continues with its next stream.
const STALL_TIMEOUT: Duration = Duration::from_millis(200);

/// A program that cancels hundreds of calls at once looks like a rapid reset attack for a moment.
/// Its other calls use the same connection, so it must stay open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceling_hundreds_of_calls_at_once_keeps_the_connection_open() {
    const CALLS: u32 = 500;
    holdfast_only!();
    let server = Server::start();
    let mut client = Client::connect(server.port(), &[]).await;
    let streams = || (0..CALLS).map(stream_id);
    let calls = streams().flat_map(|stream| unary(stream, RANGE, &get("a")));
    let bytes: Vec<u8> = calls.chain(streams().flat_map(cancel)).collect();
    client.send(&bytes).await;
    client.assert_served(stream_id(CALLS)).await;
}

/// Requests the large value repeatedly, and reads none of the responses.
async fn never_read(path: &str, calls: u32, limit: Cost) {
    let target = Target::start_with(ServerOptions::new()).await;
    let mut client = Client::connect(target.port, &[]).await;
    let attack = async {
        for stream in (0..calls).map(stream_id) {
            if !client.offer(&unary(stream, path, &get("large"))).await {
                break;
            }
        }
    };
    target.withstands(limit, attack).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_responses_with_the_default_window_use_bounded_memory() {
    holdfast_only!();
    never_read(RANGE, 2_000, Cost::CALLS).await;
}

/// Responses that consist only of headers are not subject to flow control.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_errors_for_long_paths_use_bounded_memory() {
    holdfast_only!();
    let path = format!("/{}", "%".repeat(15_000));
    never_read(&path, 4_000, Cost::mebibytes(96)).await;
}

/// Many almost complete requests on one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: sends hundreds of megabytes"]
async fn unfinished_requests_use_bounded_memory() {
    holdfast_only!();
    let target = Target::start_with(ServerOptions::new()).await;
    let request = grpc(&put("k", &"v".repeat(1_500_000)));
    let almost = &request[..request.len() - 1];
    let mut held = Vec::new();
    let attack = async {
        for path in [PUT, WATCH] {
            let mut bad = Attacker::connect(target.port, &[]).await.paced().await;
            for stream in (0..600).map(stream_id) {
                bad.send(&open(stream, path), STALL_TIMEOUT).await;
                bad.data(stream, almost, STALL_TIMEOUT).await;
                if bad.is_closed() {
                    break;
                }
            }
            held.push(bad);
        }
    };
    // Two connections with 192 MiB each, plus allocator overhead for growing buffers.
    target.withstands(Cost::mebibytes(800), attack).await;
}

/// A stream's decoder keeps a buffer as large as its longest message. And an empty operation of a
/// transaction has two bytes on the wire, but a hundred times that when it is decoded.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_for_decoding_is_charged() {
    holdfast_only!();
    let options = ServerOptions::new().flag("--memory-budget-bytes=33554432");
    let target = Target::start_with(options).await;
    // For a watch, this is an unknown field.
    let long = grpc(&holdfast_proto::mvccpb::KeyValue {
        value: vec![7; 1_500_000].into(),
        ..Default::default()
    });
    let many = pb::TxnRequest {
        success: vec![pb::RequestOp::default(); 1_000_000],
        ..pb::TxnRequest::default()
    };
    let refused = target.other.txn(many).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    let mut bad = Attacker::connect(target.port, &[]).await.paced().await;
    let attack = async {
        for stream in (0..80).map(stream_id) {
            bad.send(&open(stream, WATCH), STALL_TIMEOUT).await;
            bad.data(stream, &long, STALL_TIMEOUT).await;
        }
    };
    target.withstands(Cost::mebibytes(64), attack).await;
}
