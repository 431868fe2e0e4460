//! Memory that handlers keep after a request's bytes are read. An account must count it.

use super::{
    client::{Client, RANGE, open, stream_id, window_update},
    frames::{
        DATA, END_HEADERS, END_STREAM, HEADERS, INITIAL_WINDOW_SIZE, NEWEST_ENTRY, call_headers,
        data, field, frame, indexed_field,
    },
    target::{Cost, Target},
};
use holdfast_harness::{MIB, PATIENCE, ServerOptions, holdfast_only};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// A keep-alive for lease 1, with gRPC's prefix.
const RENEWAL: [u8; 7] = [0, 0, 0, 0, 2, 0x08, 1];

#[tokio::test]
async fn a_stream_keeps_no_buffer_for_requests_that_have_piled_up() {
    const PILED_UP: usize = 500;
    holdfast_only!();
    // jemalloc does not reuse a free block for much smaller ones, and keeps its pages for a second.
    // If each stream's chunks happen to merge into one block, they look like memory that is kept.
    let options = ServerOptions::new().env("_RJEM_MALLOC_CONF", "dirty_decay_ms:0");
    let target = Target::start_with(options).await;
    // `RENEWAL` with an unknown field of 3,995 bytes.
    let padded = [
        &[0, 0, 0, 0x0f, 0xa0, 0x08, 1, 0x7a, 0x9b, 0x1f],
        &[b'x'; 3_995][..],
    ]
    .concat();
    let attack = async {
        let mut client = Client::connect(target.port, &[(INITIAL_WINDOW_SIZE, 0)]).await;
        client.send(&window_update(0, 1 << 30)).await;
        for stream in (0..30).map(stream_id) {
            // The stream's handler reads no more requests while its first response cannot be sent.
            client.send(&open(stream, KEEP_ALIVE)).await;
            client.send(&data(stream, &RENEWAL, false)).await;
            client.next_of(HEADERS, stream).await;
            client.barrier().await.unwrap();
            client
                .send(&data(stream, &padded.repeat(PILED_UP), false))
                .await;
            client.send(&frame(DATA, 0, stream, &RENEWAL)).await;
            // Let the handler process the requests. The stream stays open, but must free their
            // memory.
            client.send(&window_update(stream, 1 << 20)).await;
            let mut responses = client.next_of(DATA, stream).await.payload;
            while responses.len() < PILED_UP * (5 + usize::from(responses[4])) {
                responses.extend(client.next_of(DATA, stream).await.payload);
            }
        }
        client
    };
    target.withstands(Cost::FRAMES, attack).await;
}

/// Sends `count` requests, from stream number `first` on. The first request puts a header of 4 KB
/// into HPACK's table. Each later one refers to it seven times, so seven bytes become 28 KB.
async fn send_expanding(
    client: &mut Client,
    first: u32,
    count: u32,
    request: impl Fn(u32, &[u8]) -> Vec<u8>,
) {
    let entry = indexed_field("x", &"v".repeat(4_000));
    client.send(&request(stream_id(first), &entry)).await;
    for number in first + 1..first + count {
        client
            .send(&request(stream_id(number), &[NEWEST_ENTRY; 7]))
            .await;
        if number % 100 == 0 {
            client.barrier().await.unwrap();
        }
    }
}

fn http_request(stream: u32, method: &str, path: &str, more: &[u8]) -> Vec<u8> {
    let fields = [
        (":method", method),
        (":scheme", "http"),
        (":path", path),
        (":authority", "localhost"),
    ];
    let block = fields.map(|(name, value)| field(name, value)).concat();
    let end = if method == "GET" { END_STREAM } else { 0 };
    frame(HEADERS, END_HEADERS | end, stream, &[&block, more].concat())
}

#[tokio::test]
#[ignore = "slow: sends 18,000 requests with long headers"]
async fn the_headers_of_requests_that_wait_are_counted() {
    holdfast_only!();
    let limit = Cost::mebibytes(128);
    let page = |stream, more: &[u8]| http_request(stream, "GET", "/version", more);
    let gateway = |stream, more: &[u8]| http_request(stream, "POST", "/v3/watch", more);
    let call = |stream, more: &[u8]| {
        let block = [&call_headers(KEEP_ALIVE), more].concat();
        [
            frame(HEADERS, END_HEADERS, stream, &block),
            data(stream, &RENEWAL, false),
        ]
        .concat()
    };
    type Request<'a> = &'a dyn Fn(u32, &[u8]) -> Vec<u8>;
    for (large_pages, request) in [(400, &page as Request), (0, &gateway), (0, &call)] {
        let options = ServerOptions::new().flag("--memory-budget-bytes=268435456");
        let target = Target::start_with(options).await;
        let attack = async {
            let mut client = Client::connect(target.port, &[(INITIAL_WINDOW_SIZE, 0)]).await;
            // With so many unread responses, further pages wait.
            for stream in (0..large_pages).map(stream_id) {
                client
                    .send(&http_request(stream, "GET", "/openapi.json", &[]))
                    .await;
            }
            client.barrier().await.unwrap();
            send_expanding(&mut client, large_pages, 6_000, request).await;
            client.barrier().await.unwrap();
        };
        target.withstands(limit, attack).await;
    }
}

/// Each reference to a short header is one byte on the wire, but counts as 34 bytes of the decoded
/// header list.
#[tokio::test]
async fn calls_with_many_headers_that_never_send_their_body_use_bounded_memory() {
    // One less than the maximum number of streams per connection.
    const CALLS: u32 = 19_999;
    holdfast_only!();
    let target = Target::start().await;
    let block = [
        call_headers(RANGE),
        indexed_field("a", "b"),
        vec![NEWEST_ENTRY; 899],
    ]
    .concat();
    let attack = async {
        let mut client = Client::connect(target.port, &[]).await;
        for number in 0..CALLS {
            client
                .send(&frame(HEADERS, END_HEADERS, stream_id(number), &block))
                .await;
            if number % 100 == 0 {
                client.barrier().await.unwrap();
            }
        }
        client
    };
    let limit = Cost {
        memory_bytes: 400 * MIB,
        cpu: 9 * PATIENCE,
    };
    target.withstands(limit, attack).await;
}
