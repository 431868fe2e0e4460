//! Calls that a client leaves unfinished. The server's memory is limited, and a well-behaved client
//! is still served.

use crate::http2::{
    client::{Client, PUT, WATCH, open, stream_id},
    frames::grpc,
    target::{Cost, Target},
};
use holdfast_harness::{ServerOptions, holdfast_only, wire::put};
use holdfast_proto::etcdserverpb as pb;
use std::time::Duration;

/// After this time without progress, an attacker continues with its next stream.
const STALL_TIMEOUT: Duration = Duration::from_millis(200);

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
            let mut bad = Client::connect(target.port, &[]).await;
            for stream in (0..600).map(stream_id) {
                if !bad.offer(&open(stream, path)).await {
                    break;
                }
                bad.upload(stream, almost, STALL_TIMEOUT).await;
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
    let mut bad = Client::connect(target.port, &[]).await;
    let attack = async {
        for stream in (0..80).map(stream_id) {
            bad.offer(&open(stream, WATCH)).await;
            bad.upload(stream, &long, STALL_TIMEOUT).await;
        }
    };
    target.withstands(Cost::mebibytes(64), attack).await;
}
