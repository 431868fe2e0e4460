//! Valid requests in forms that few clients send, and the limits of headers.

use super::{
    client::{
        Client, HEADER_TABLE_SIZE, PREFACE, PUT, RANGE, WATCH, cancel, continued, decoded, open,
        setting, stream_id, window_update,
    },
    frames::{
        CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, INITIAL_WINDOW_SIZE, call_headers,
        data, field, frame, grpc, unary,
    },
};
use bytes::Bytes;
use holdfast_harness::{
    RawWatch, Server, holdfast_only, soon, watch_key,
    wire::{get, put, range, values},
};
use holdfast_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use std::time::Duration;
use tokio::{net::TcpStream, task::JoinSet};

const PADDED: u8 = 0x08;
const HAS_PRIORITY: u8 = 0x20;

/// A server whose key `k` has this value.
async fn server_with(value: &str) -> Server {
    let server = Server::start();
    server.raw().await.put(put("k", value)).await.unwrap();
    server
}

async fn assert_value(client: &mut Client, stream: u32, value: &str) {
    assert_eq!(values(&decoded(&client.body(stream).await)), [value]);
}

fn padded(payload: &[u8], padding: u8) -> Vec<u8> {
    [&[padding], payload, &vec![0; padding.into()]].concat()
}

/// The message that creates a watch of the key `k`.
fn watch_request() -> Vec<u8> {
    grpc(&pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(watch_key("k"))),
    })
}

/// The next response of a watch, which must be short enough for one frame.
async fn watch_response(client: &mut Client, stream: u32) -> pb::WatchResponse {
    decoded(&client.next_of(DATA, stream).await.payload)
}

#[tokio::test]
async fn a_message_may_be_split_into_frames_at_any_byte() {
    let server = server_with("v").await;
    let mut client = Client::connect(server.port(), &[]).await;
    let message = grpc(&get("k"));
    for cut in 0..=message.len() {
        let stream = stream_id(cut as u32);
        let frames = [
            open(stream, RANGE),
            frame(DATA, 0, stream, &message[..cut]),
            frame(DATA, END_STREAM, stream, &message[cut..]),
        ];
        client.send(&frames.concat()).await;
        assert_value(&mut client, stream, "v").await;
    }
    client.send(&open(101, WATCH)).await;
    for byte in watch_request() {
        client.send(&frame(DATA, 0, 101, &[byte])).await;
    }
    assert!(watch_response(&mut client, 101).await.created);
}

#[tokio::test]
async fn the_bytes_of_a_connection_may_be_cut_anywhere() {
    /// Lets the server read the first part alone. The test also passes if it is too busy for that.
    const PAUSE: Duration = Duration::from_millis(2);
    let server = server_with("v").await;
    let block = call_headers(RANGE);
    let bytes = [
        PREFACE,
        &setting(INITIAL_WINDOW_SIZE, 1_000),
        &frame(HEADERS, PADDED, 1, &padded(&block[..20], 3)),
        &frame(CONTINUATION, END_HEADERS, 1, &block[20..]),
        &frame(DATA, PADDED | END_STREAM, 1, &padded(&grpc(&get("k")), 3)),
    ]
    .concat();
    let in_two = (1..bytes.len()).map(|cut| vec![&bytes[..cut], &bytes[cut..]]);
    for parts in in_two.chain([bytes.chunks(1).collect()]) {
        let mut client = Client::silent(server.port()).await;
        for part in parts {
            tokio::time::sleep(PAUSE).await;
            client.send(part).await;
        }
        assert_value(&mut client, 1, "v").await;
    }
}

#[tokio::test]
async fn padding_and_priorities_are_ignored() {
    let server = server_with("v").await;
    let mut client = Client::connect(server.port(), &[]).await;
    let block = [vec![0, 0, 0, 0, 15], call_headers(RANGE)].concat();
    for (stream, padding) in [(1, 0), (3, 1), (5, 255)] {
        let flags = END_HEADERS | PADDED | HAS_PRIORITY;
        let frames = [
            frame(HEADERS, flags, stream, &padded(&block, padding)),
            frame(DATA, PADDED, stream, &padded(&grpc(&get("k")), padding)),
            frame(DATA, PADDED | END_STREAM, stream, &padded(&[], padding)),
        ];
        client.send(&frames.concat()).await;
        assert_value(&mut client, stream, "v").await;
    }
}

#[tokio::test]
async fn a_request_may_end_with_trailers() {
    holdfast_only!();
    let server = Server::start();
    let mut client = Client::connect(server.port(), &[]).await;
    let trailers = field("x-checksum", "1");
    let call = |stream, path, message: Vec<u8>| {
        let end = frame(HEADERS, END_HEADERS | END_STREAM, stream, &trailers);
        [open(stream, path), data(stream, &message, false), end].concat()
    };
    client.send(&call(1, PUT, grpc(&put("k", "v")))).await;
    decoded::<pb::PutResponse>(&client.body(1).await);
    client.send(&call(3, RANGE, grpc(&get("k")))).await;
    assert_value(&mut client, 3, "v").await;
    client.send(&call(5, WATCH, watch_request())).await;
    assert!(watch_response(&mut client, 5).await.created);
}

#[tokio::test]
async fn a_client_needs_no_dynamic_table() {
    /// RFC 7541, section 4.2 requires this first. nghttp2 closes the connection otherwise.
    const TABLE_SIZE_UPDATE_TO_0: u8 = 0x20;
    let server = server_with("v").await;
    let mut client = Client::connect(server.port(), &[(HEADER_TABLE_SIZE, 0)]).await;
    client.send(&unary(1, RANGE, &get("k"))).await;
    let headers = client.next_of(HEADERS, 1).await;
    assert_eq!(headers.payload[0], TABLE_SIZE_UPDATE_TO_0);

    // A real decoder notices if later responses refer to the table.
    let socket = TcpStream::connect(("127.0.0.1", server.port()));
    let mut builder = h2::client::Builder::new();
    let handshake = builder
        .header_table_size(0)
        .handshake(socket.await.unwrap());
    let (send, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    for _ in 0..3 {
        let request = http::Request::post(server.endpoint() + RANGE)
            .header("content-type", "application/grpc")
            .body(());
        let mut send = send.clone().ready().await.unwrap();
        let (response, mut body) = send.send_request(request.unwrap(), false).unwrap();
        body.send_data(Bytes::from(grpc(&get("k"))), true).unwrap();
        let mut response = soon("the response", response).await.unwrap();
        assert_eq!(response.headers()["content-type"], "application/grpc");
        while response.body_mut().data().await.is_some() {}
        let trailers = response.body_mut().trailers().await.unwrap().unwrap();
        assert_eq!(trailers["grpc-status"], "0");
    }
}

#[tokio::test]
async fn a_response_passes_through_tiny_windows() {
    let value = "v".repeat(300);
    let server = server_with(&value).await;
    for window in [1, 7] {
        let mut client = Client::connect(server.port(), &[(INITIAL_WINDOW_SIZE, window)]).await;
        client.send(&unary(1, RANGE, &get("k"))).await;
        let mut body = Vec::new();
        loop {
            let frame = client.next().await;
            if frame.kind == DATA {
                let length = frame.payload.len() as u32;
                assert!((1..=window).contains(&length), "{frame:?}");
                client.send(&window_update(1, length)).await;
                body.extend(frame.payload);
            } else if frame.ends_stream() {
                break;
            }
        }
        assert_eq!(values(&decoded(&body)), [&*value]);
    }
}

#[tokio::test]
async fn a_stream_with_a_closed_window_does_not_block_others() {
    let server = server_with("v").await;
    let mut client = Client::connect(server.port(), &[(INITIAL_WINDOW_SIZE, 0)]).await;
    client.send(&unary(1, RANGE, &get("k"))).await;
    client.send(&unary(3, RANGE, &get("k"))).await;
    client.send(&window_update(3, 1_000)).await;
    assert_value(&mut client, 3, "v").await;
    client.send(&window_update(1, 1_000)).await;
    assert_value(&mut client, 1, "v").await;
}

#[tokio::test]
async fn headers_over_32_kib_get_status_431() {
    /// `431` as a string of HPACK, without and with the Huffman code.
    const STATUS: [&[u8]; 2] = [b"\x03431", b"\x83\x69\x90\xff"];
    holdfast_only!();
    let server = server_with("v").await;
    let mut client = Client::connect(server.port(), &[]).await;
    let headers = |stream, bytes: usize| {
        let more = field("x-long", &"v".repeat(1_000)).repeat(bytes / 1_000);
        continued(stream, &[call_headers(RANGE), more].concat(), 16_384)
    };
    client.send(&headers(1, 30_000)).await;
    client.send(&data(1, &grpc(&get("k")), true)).await;
    assert_value(&mut client, 1, "v").await;

    client.send(&headers(3, 34_000)).await;
    let response = client.next_of(HEADERS, 3).await;
    let mut strings = response.payload.windows(4);
    assert!(strings.any(|text| STATUS.contains(&text)), "{response:?}");
    client.assert_served(5).await;

    // Far larger headers end the whole connection.
    client.send(&headers(7, 1_000_000)).await;
    client.closed().await;
}

#[tokio::test]
async fn a_client_that_cancels_thousands_of_calls_keeps_its_others() {
    const CALLS: u32 = 5_000;
    holdfast_only!();
    let server = Server::start();
    let mut client = Client::connect(server.port(), &[]).await;
    client.send(&window_update(0, 1 << 20)).await;
    client.send(&open(1, WATCH)).await;
    client.send(&data(1, &watch_request(), false)).await;
    assert!(watch_response(&mut client, 1).await.created);
    let streams = || (1..=CALLS).map(stream_id);
    let calls = streams().map(|stream| match stream % 3 {
        0 => unary(stream, RANGE, &get("k")),
        1 => unary(stream, PUT, &put("other", "v")),
        _ => [open(stream, WATCH), data(stream, &[0], false)].concat(),
    });
    let frames: Vec<_> = calls.chain(streams().map(cancel)).collect();
    client.send(&frames.concat()).await;
    client.assert_served(stream_id(CALLS + 1)).await;
    server.raw().await.put(put("k", "v")).await.unwrap();
    assert_eq!(watch_response(&mut client, 1).await.events.len(), 1);
}

/// The checks that `tests/clients/run` makes with other libraries.
#[tokio::test]
async fn tonic_mixes_large_streaming_and_canceled_calls_on_one_connection() {
    let large = "v".repeat(1 << 20);
    let server = Server::start();
    let raw = server.raw().await;
    let (mut watch, _) = RawWatch::on(&raw, watch_key("k")).await;
    for number in 0..8 {
        let key = format!("large/{number}");
        raw.put(put(&key, &large)).await.unwrap();
    }
    let mut calls = JoinSet::new();
    for _ in 0..200 {
        let raw = raw.clone();
        calls.spawn(async move { raw.range(get("large/0")).await.unwrap() });
    }
    calls.join_next().await.unwrap().unwrap();
    calls.shutdown().await;
    let all = raw.range(range("large/", "large0")).await.unwrap();
    assert!(values(&all) == [&*large; 8]);
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 1 };
    raw.grant(grant).await.unwrap();
    assert_eq!(raw.keep_alive(1).await.unwrap(), 60);
    raw.put(put("k", &large)).await.unwrap();
    assert!(watch.events(1).await[0].kv.as_ref().unwrap().value == large);
}
