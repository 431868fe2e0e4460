//! A stream that cannot send is not polled. It must keep no thread meanwhile.

use super::{
    client::{Client, stream_id},
    frames::{HEADERS, INITIAL_WINDOW_SIZE, unary},
};
use holdfast_harness::{Server, ServerOptions, holdfast_only, soon, wire::range};

const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

#[tokio::test]
async fn streams_that_cannot_send_keep_no_thread_for_long_reads() {
    const KEYS: usize = 3_000;
    holdfast_only!();
    let server = Server::start_with(ServerOptions::new().flag("--workers=1"));
    let raw = server.raw().await;
    raw.fill("k/", KEYS, "").await;
    // Each stream reads its first page at once, and waits for a thread to read the second.
    let mut client = Client::connect(server.port(), &[(INITIAL_WINDOW_SIZE, 0)]).await;
    let all = range("k/", "k0");
    let calls = (0..50).flat_map(|number| unary(stream_id(number), RANGE_STREAM, &all));
    client.send(&calls.collect::<Vec<_>>()).await;
    client.next_of(HEADERS, stream_id(49)).await;
    client.barrier().await.unwrap();

    let read = soon("a long read", raw.range(all)).await;
    assert_eq!(read.unwrap().kvs.len(), KEYS);
}
