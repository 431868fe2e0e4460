//! The WebSocket protocol itself. The other modules use it as one transport among three.

use super::{
    MIB, b64,
    client::{
        Transport::WebSocket,
        json_of,
        websocket::{
            BINARY, CLOSE, CONTINUATION, FIN, PING, PONG, TEXT, frame, frame_header, next_frame,
        },
    },
    key, pair, start,
};
use holdfast_harness::{holdfast_only, refused};
use tonic::Code;

#[tokio::test]
async fn binary_and_fragmented_messages_are_requests_and_pings_are_answered() {
    let (_server, client) = start(&[]);
    let mut socket = client.over(WebSocket).duplex("lease/keepalive").await;
    let binary = frame(FIN | BINARY, br#"{"ID":1}"#);
    socket.sender.raw(&binary).await.unwrap();
    assert_eq!(socket.result().await["ID"], "1");
    // A ping between two fragments gets its pong at once.
    let begin = [frame(TEXT, br#"{"ID""#), frame(FIN | PING, b"hello")].concat();
    socket.sender.raw(&begin).await.unwrap();
    let pong = next_frame(&mut socket).await;
    assert_eq!(pong, Ok((FIN | PONG, b"hello".to_vec())));
    let end = frame(FIN | CONTINUATION, b":2}");
    socket.sender.raw(&end).await.unwrap();
    assert_eq!(socket.result().await["ID"], "2");

    // The server confirms a normal close (1000), and ends the connection.
    let close = frame(FIN | CLOSE, &1000_u16.to_be_bytes());
    socket.sender.raw(&close).await.unwrap();
    assert_eq!(next_frame(&mut socket).await.unwrap().0, FIN | CLOSE);
    next_frame(&mut socket).await.unwrap_err();
}

#[tokio::test]
async fn a_short_event_is_one_text_frame_and_is_not_compressed() {
    let (_server, client) = start(&[]);
    let offering = client.header("Sec-WebSocket-Extensions", "permessage-deflate");
    let mut socket = offering.over(WebSocket).watching("a").await;
    assert_eq!(socket.head().await.header("sec-websocket-extensions"), None);
    // Longer ones may be sent in fragments (docs/reference/gateway.md).
    for value in ["1", &"v".repeat(10_000)] {
        client.ok("kv/put", &pair("a", value)).await;
        let (first, payload) = next_frame(&mut socket).await.unwrap();
        assert_eq!((first, payload.last()), (FIN | TEXT, Some(&b'}')));
        let message = json_of(str::from_utf8(&payload).unwrap());
        assert!(message["result"]["events"][0]["kv"]["value"] == b64(value));
    }
}

#[tokio::test]
async fn a_unary_call_is_answered_and_followed_by_a_close_frame() {
    holdfast_only!();
    let (_server, client) = start(&[]);
    let client = client.over(WebSocket);
    let mut socket = client.open("kv/put", &pair("a", &"v".repeat(MIB))).await;
    assert_eq!(socket.outcome().await.unwrap()["header"]["revision"], "2");
    assert_eq!(next_frame(&mut socket).await.unwrap().0, FIN | CLOSE);

    let mut socket = client.open("/v3beta/kv/range", "{}").await;
    let no_key = "etcdserver: key is not provided";
    refused(socket.outcome().await, Code::InvalidArgument, no_key);
    assert_eq!(next_frame(&mut socket).await.unwrap().0, FIN | CLOSE);
    refused(client.call("nope", "{}").await, Code::NotFound, "Not Found");
}

#[tokio::test]
async fn an_invalid_frame_ends_the_connection_and_is_not_executed() {
    holdfast_only!();
    let (server, client) = start(&[]);
    let put = pair("a", "1").into_bytes();
    let unmasked = [&[FIN | TEXT, put.len() as u8][..], &put].concat();
    for (what, bytes) in [
        ("no mask", unmasked),
        ("a reserved bit", frame(FIN | 0x40 | TEXT, &put)),
        ("an unknown opcode", frame(FIN | 3, &put)),
        ("a continuation of nothing", frame(FIN | CONTINUATION, &put)),
        (
            "two beginnings",
            [frame(TEXT, b" "), frame(FIN | TEXT, &put)].concat(),
        ),
        ("a long ping", frame(FIN | PING, &[0; 126])),
        ("a fragmented ping", frame(PING, b"")),
        (
            "invalid UTF-8",
            frame(FIN | TEXT, b"{\"key\":\"YQ==\",\"z\":\"\xff\"}"),
        ),
        ("a gigabyte", frame_header(FIN | TEXT, 1 << 30)),
        ("the largest length", frame_header(FIN | TEXT, u64::MAX)),
    ] {
        eprintln!("{what}");
        let mut socket = client.over(WebSocket).duplex("kv/put").await;
        socket.sender.raw(&bytes).await.unwrap();
        socket.ends().await;
        assert_eq!(server.raw().await.revision().await, 1, "{what}");
    }
    client.over(WebSocket).ok("kv/range", &key("a")).await;
}
