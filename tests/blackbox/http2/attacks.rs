//! The known attacks on HTTP/2 servers. Each costs limited memory and CPU time, the attacker is
//! stopped, and another client is served.

use super::{
    client::{
        Client, ENHANCE_YOUR_CALM, HEADER_TABLE_SIZE, PREFACE, PRIORITY, PUT, RANGE, UNKNOWN,
        WATCH, cancel, continued, open, setting, stream_id, window_update,
    },
    frames::{
        ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, INITIAL_WINDOW_SIZE,
        NEWEST_ENTRY, PING, SETTINGS, call_headers, data, field, frame, grpc, indexed_field, unary,
    },
    target::{Cost, Target},
};
use holdfast_harness::{ServerOptions, holdfast_only, soon, wire::get};
use std::time::{Duration, Instant};

/// The steps of an attack that are sent in one write.
const BATCH: u32 = 500;
/// Six times the server's budget for useless frames.
const FLOOD_STEPS: u32 = 60_000;

/// Whether an attacker reads what the server sends.
#[derive(Clone, Copy, PartialEq)]
enum Reads {
    Everything,
    Nothing,
}

/// Sends `step(0)`, `step(1)` and so on, until the server closes the connection or stops reading.
async fn flood(
    mut client: Client,
    reads: Reads,
    steps: u32,
    step: impl Fn(u32) -> Vec<u8>,
) -> Client {
    for first in (0..steps).step_by(BATCH as usize) {
        let batch: Vec<_> = (first..steps.min(first + BATCH)).map(&step).collect();
        let goes_on = match reads {
            // Unsent output is lost when a socket is closed with unread input. So this attacker
            // waits after each batch, and is sure to see a GOAWAY.
            Reads::Everything => {
                client.send(&batch.concat()).await;
                client.barrier().await.is_some()
            }
            Reads::Nothing => client.offer(&batch.concat()).await,
        };
        if !goes_on {
            break;
        }
    }
    client
}

/// Floods the server after the frames `first`, once without reading and once with. Both connections
/// must be closed, the second with `ENHANCE_YOUR_CALM`.
async fn flood_is_ended(target: &Target, cost: Cost, first: &[u8], step: impl Fn(u32) -> Vec<u8>) {
    for reads in [Reads::Nothing, Reads::Everything] {
        let mut client = Client::connect(target.port, &[]).await;
        client.send(first).await;
        let attack = flood(client, reads, FLOOD_STEPS, &step);
        let mut client = target.withstands(cost, attack).await;
        if reads == Reads::Everything {
            assert_eq!(client.goaway, Some(ENHANCE_YOUR_CALM));
        }
        client.closed().await;
    }
}

/// A PRIORITY frame that makes `stream` the only child of `parent`.
fn depends(stream: u32, parent: u32) -> Vec<u8> {
    let payload = [&(parent | 1 << 31).to_be_bytes()[..], &[255]].concat();
    frame(PRIORITY, 0, stream, &payload)
}

/// CVE-2023-44487.
#[tokio::test]
async fn rapid_reset_is_slowed_down() {
    /// The server reads 50,000 resets at once, and then 10,000 in a second.
    const CALLS: u32 = 70_000;
    holdfast_only!();
    let target = Target::start().await;
    let (headers, body) = (call_headers(RANGE), grpc(&get("k")));
    let step = |number| {
        let stream = stream_id(number);
        let headers = frame(HEADERS, END_HEADERS, stream, &headers);
        [headers, data(stream, &body, true), cancel(stream)].concat()
    };
    let client = Client::connect(target.port, &[]).await;
    let attack = flood(client, Reads::Nothing, CALLS / 4, step);
    target.withstands(Cost::CALLS, attack).await;

    let attack = async {
        let started_at = Instant::now();
        let client = Client::connect(target.port, &[]).await;
        let client = flood(client, Reads::Everything, CALLS, step).await;
        (client, started_at.elapsed())
    };
    let (mut client, took) = target.withstands(Cost::CALLS, attack).await;
    assert!(took > Duration::from_secs(1), "{took:?}");
    client.assert_served(stream_id(CALLS)).await;
}

/// CVE-2025-8671: the client sends no RST_STREAM, but frames for which the server must send one.
/// CVE-2019-9514 does the same with invalid requests.
#[tokio::test]
async fn made_you_reset_ends_the_connection() {
    holdfast_only!();
    let target = Target::start().await;
    let (headers, body) = (call_headers(RANGE), grpc(&get("k")));
    let invalid = [headers.clone(), field("Upper-Case", "1")].concat();
    let step = |number| {
        let stream = stream_id(number);
        let call = frame(HEADERS, END_HEADERS, stream, &headers);
        // A window that overflows, a stream that depends on itself, a window update of zero, and an
        // invalid header name.
        match number % 4 {
            0 => [call, window_update(stream, i32::MAX as u32)].concat(),
            1 => [call, depends(stream, stream)].concat(),
            2 => [call, data(stream, &body, false), window_update(stream, 0)].concat(),
            _ => frame(HEADERS, END_HEADERS | END_STREAM, stream, &invalid),
        }
    };
    flood_is_ended(&target, Cost::CALLS, &[], step).await;
}

/// VU#421644.
#[tokio::test]
async fn a_continuation_flood_ends_the_connection() {
    holdfast_only!();
    let target = Target::start().await;
    let first = frame(HEADERS, 0, 1, &call_headers(RANGE));
    let long = field("x-long", &"v".repeat(1_000));
    for payload in [&long[..], &field("a", "b"), &[]] {
        let more = frame(CONTINUATION, 0, 1, payload).repeat(BATCH as usize);
        let attack = async {
            let mut client = Client::connect(target.port, &[]).await;
            client.send(&first).await;
            // A barrier is not possible: no other frame may interrupt a header block.
            for _ in 0..FLOOD_STEPS / BATCH {
                if !client.offer(&more).await {
                    break;
                }
            }
            client
        };
        let mut client = target.withstands(Cost::FRAMES, attack).await;
        client.closed().await;
    }
}

/// CVE-2016-6581: each byte of a header block refers to 4,000 bytes in the dynamic table.
/// CVE-2019-9516 refers to empty headers, which cost only their bookkeeping.
#[tokio::test]
async fn an_hpack_bomb_is_not_expanded() {
    holdfast_only!();
    let target = Target::start().await;
    for value in ["v".repeat(4_000), String::new()] {
        let entry = indexed_field("x", &value);
        // With the long value, this is 64 MB for each request.
        let block = [call_headers(PUT), entry, vec![NEWEST_ENTRY; 16_000]].concat();
        for reads in [Reads::Nothing, Reads::Everything] {
            let client = Client::connect(target.port, &[]).await;
            let step = |number| continued(stream_id(number), &block, 16_384);
            let attack = flood(client, reads, 200, step);
            target.withstands(Cost::FRAMES, attack).await;
        }
    }
}

/// CVE-2019-9515. A new initial window also changes the window of each open stream.
#[tokio::test]
async fn a_settings_flood_ends_the_connection() {
    holdfast_only!();
    let target = Target::start().await;
    flood_is_ended(&target, Cost::FRAMES, &[], |_| frame(SETTINGS, 0, 0, &[])).await;
    let streams = (0..100).flat_map(|number| open(stream_id(number), WATCH));
    let step = |number| match number % 2 {
        0 => setting(INITIAL_WINDOW_SIZE, number),
        _ => setting(HEADER_TABLE_SIZE, number % 4_096),
    };
    flood_is_ended(&target, Cost::CALLS, &streams.collect::<Vec<_>>(), step).await;
}

/// A frame of 16 KiB has room for 2,730 changes of the initial window, each for all open streams.
#[tokio::test]
async fn settings_do_not_cost_time_for_each_open_stream() {
    holdfast_only!();
    let target = Target::start().await;
    let changes = (0..2_730).flat_map(|size| setting(INITIAL_WINDOW_SIZE, size).split_off(9));
    let long = frame(SETTINGS, 0, 0, &changes.collect::<Vec<_>>());
    let attack = async {
        let client = Client::connect(target.port, &[]).await;
        let step = |number| open(stream_id(number), PUT);
        let client = flood(client, Reads::Everything, 10_000, step).await;
        let client = flood(client, Reads::Everything, 200, |_| long.clone()).await;
        let step = |number| setting(INITIAL_WINDOW_SIZE, number % 2);
        flood(client, Reads::Everything, FLOOD_STEPS, step).await
    };
    target.withstands(Cost::CALLS, attack).await;
}

/// CVE-2019-9512.
#[tokio::test]
async fn a_ping_flood_ends_the_connection() {
    holdfast_only!();
    let target = Target::start().await;
    for flags in [0, ACK] {
        flood_is_ended(&target, Cost::FRAMES, &[], |_| {
            frame(PING, flags, 0, &[9; 8])
        })
        .await;
    }
}

/// CVE-2019-9518.
#[tokio::test]
async fn a_flood_of_empty_frames_ends_the_connection() {
    holdfast_only!();
    let target = Target::start().await;
    for (path, kind) in [(PUT, DATA), (WATCH, DATA), (PUT, UNKNOWN)] {
        let step = |_| frame(kind, 0, 1, &[]);
        flood_is_ended(&target, Cost::FRAMES, &open(1, path), step).await;
    }
}

/// CVE-2019-9513, with open streams and with ever new idle ones.
#[tokio::test]
async fn priority_churn_ends_the_connection() {
    const OPEN: u32 = 100;
    holdfast_only!();
    let target = Target::start().await;
    let streams: Vec<_> = (0..OPEN).map(|n| open(stream_id(n), WATCH)).collect();
    for among in [OPEN, FLOOD_STEPS] {
        let step = |n| depends(stream_id(n % among), stream_id((n + 7) % among));
        flood_is_ended(&target, Cost::FRAMES, &streams.concat(), step).await;
    }
}

/// Streams that depend on each other must not wait for each other.
#[tokio::test]
async fn streams_in_a_dependency_loop_are_served() {
    const STREAMS: u32 = 500;
    holdfast_only!();
    let target = Target::start().await;
    let attack = async {
        let mut client = Client::connect(target.port, &[]).await;
        let streams = || (0..STREAMS).map(stream_id);
        let mut frames: Vec<_> = streams().map(|stream| open(stream, RANGE)).collect();
        // One loop through all streams, then loops of two.
        for distance in [1, STREAMS / 2] {
            let parent = |n| stream_id((n + distance) % STREAMS);
            frames.extend((0..STREAMS).map(|n| depends(stream_id(n), parent(n))));
        }
        frames.extend(streams().map(|stream| data(stream, &grpc(&get("missing")), true)));
        client.send(&frames.concat()).await;
        let mut completed = 0;
        while completed < STREAMS {
            completed += u32::from(client.next().await.ends_stream());
        }
        client.assert_served(stream_id(STREAMS)).await;
        client
    };
    target.withstands(Cost::FRAMES, attack).await;
}

/// The client asks for 2 GiB, and permits no byte, or only the default window. In CVE-2019-9517 it
/// permits all, and reads none.
#[tokio::test]
async fn responses_behind_closed_windows_use_bounded_memory() {
    holdfast_only!();
    let open_window = i32::MAX as u32;
    for (window, more_for_connection, reads) in [
        (0, open_window - 65_535, Reads::Everything),
        (65_535, 1, Reads::Nothing),
        (open_window, open_window - 65_535, Reads::Nothing),
    ] {
        let target = Target::start().await;
        let mut client = Client::connect(target.port, &[(INITIAL_WINDOW_SIZE, window)]).await;
        client.send(&window_update(0, more_for_connection)).await;
        let step = |number| unary(stream_id(number), RANGE, &get("large"));
        let attack = flood(client, reads, 2_000, step);
        target.withstands(Cost::CALLS, attack).await;
    }
}

/// CVE-2019-9511: the client takes large responses byte by byte.
#[tokio::test]
async fn window_updates_of_one_byte_are_slowed_down() {
    const STREAMS: u32 = 4;
    /// The server reads 50,000 updates at once, and then 10,000 in a second.
    const UPDATES: u32 = 70_000;
    holdfast_only!();
    let target = Target::start().await;
    for reads in [Reads::Nothing, Reads::Everything] {
        let attack = async {
            let started_at = Instant::now();
            let mut client = Client::connect(target.port, &[(INITIAL_WINDOW_SIZE, 0)]).await;
            client.send(&window_update(0, UPDATES)).await;
            for stream in (0..STREAMS).map(stream_id) {
                client.send(&unary(stream, RANGE, &get("large"))).await;
            }
            let step = |number| window_update(stream_id(number % STREAMS), 1);
            (
                flood(client, reads, UPDATES, step).await,
                started_at.elapsed(),
            )
        };
        let (mut client, took) = target.withstands(Cost::FRAMES, attack).await;
        if reads == Reads::Everything {
            assert!(took > Duration::from_secs(1), "{took:?}");
            assert!(client.barrier().await.is_some(), "{:?}", client.goaway);
        }
    }
}

/// Responses without a body are not subject to flow control. Only backpressure limits them.
#[tokio::test]
async fn the_server_stops_reading_from_a_client_that_reads_no_responses() {
    /// The requests, and the errors that name their path, are far more than socket buffers hold.
    const CALLS: u32 = 40_000;
    holdfast_only!();
    let target = Target::start().await;
    let headers = call_headers(&format!("/etcdserverpb.KV/{}", "%".repeat(2_000)));
    let attack = async {
        let mut client = Client::connect(target.port, &[]).await;
        for number in 0..CALLS {
            let call = frame(
                HEADERS,
                END_HEADERS | END_STREAM,
                stream_id(number),
                &headers,
            );
            if !client.offer(&call).await {
                return (client, number);
            }
        }
        panic!("the server has read all calls");
    };
    // Once the client reads, it gets a response to every call that it has sent completely.
    let (mut client, mut pending) = target.withstands(Cost::FRAMES, attack).await;
    while pending > 0 {
        pending -= u32::from(client.next().await.ends_stream());
    }
}

#[tokio::test]
async fn a_slow_preface_ends_at_the_handshake_timeout() {
    const DRIP_INTERVAL: Duration = Duration::from_millis(100);
    holdfast_only!();
    let target = Target::start_with(ServerOptions::etcd().flag("--tls-handshake-timeout=2s")).await;
    // Unknown settings. At one byte in each `DRIP_INTERVAL`, they take ten minutes.
    let greeting = [PREFACE, &frame(SETTINGS, 0, 0, &[0xee; 6_000])].concat();
    // These clients stop around the ends of the preface (24 bytes) and of the frame's header (33).
    let lengths = [0, 1, 23, 24, 25, 33, 100];
    let stopping = async {
        let mut clients = Vec::new();
        for &length in lengths.iter().cycle().take(100) {
            let mut client = Client::silent(target.port).await;
            client.send(&greeting[..length]).await;
            clients.push(client);
        }
        for client in &mut clients {
            client.closed().await;
        }
    };
    let dripping = async {
        let mut client = Client::silent(target.port).await;
        client.send(PREFACE).await;
        let mut rest = greeting[PREFACE.len()..].chunks(1);
        while client.offer(rest.next().unwrap()).await {
            tokio::time::sleep(DRIP_INTERVAL).await;
        }
    };
    let attack = async { tokio::join!(stopping, soon("the slow sender is closed", dripping)) };
    target.withstands(Cost::FRAMES, attack).await;
}
