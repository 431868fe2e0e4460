//! Header blocks in both directions.

use crate::client::*;
use holdfast_http2::{ErrorCode, HeaderBlock, Limits};

#[test]
fn a_request_can_be_cut_into_continuation_frames_anywhere() {
    let block = [POST, b"\x00\x01x\x05value"].concat();
    for cut in 0..=block.len() {
        let mut client = Client::new(Limits::default());
        let first = frame(HEADERS, END_STREAM, 1, &block[..cut]);
        assert_eq!(client.send(&[first, frame(CONTINUATION, 0, 1, &[])]), []);
        let seen = client.send(&[frame(CONTINUATION, END_HEADERS, 1, &block[cut..])]);
        assert!(matches!(seen[..], [ObservedEvent::Request(_)]));
        let fields: Vec<_> = client.head.fields().collect();
        assert_eq!(fields, [(&b"x"[..], &b"value"[..])]);
    }
}

#[test]
fn no_other_frame_may_interrupt_a_header_block() {
    for other in [frame(PING, 0, 0, &[0; 8]), frame(CONTINUATION, 0, 3, &[])] {
        let code = Client::new(Limits::default()).fail(&[frame(HEADERS, 0, 1, POST), other]);
        assert_eq!(code, ErrorCode::PROTOCOL_ERROR);
    }
}

#[test]
fn a_long_response_head_is_sent_with_continuation_frames() {
    let mut client = Client::new(Limits::default());
    let key = client.open(1, END_STREAM);
    let head = HeaderBlock::response_with(200, [(&b"x"[..], &[b'v'; 40_000][..])]);
    client.server.send_only_head(key, &head);
    let frames = client.read();
    let kinds: Vec<_> = frames.iter().map(|it| (it.kind, it.flags)).collect();
    let last = (CONTINUATION, END_HEADERS);
    assert_eq!(kinds, [(HEADERS, END_STREAM), (CONTINUATION, 0), last]);
    let block: Vec<u8> = frames.into_iter().flat_map(|it| it.payload).collect();
    assert!(block == [&b"\x88\x00\x01x\x7f\xc1\xb7\x02"[..], &[b'v'; 40_000]].concat());
}

#[test]
fn a_malformed_request_is_reset_and_still_changes_the_table() {
    let mut client = Client::new(Limits::default());
    // Adds `x: y` to the table, and then has a name in upper case, which is invalid.
    let malformed = [POST, b"\x40\x01x\x01y\x00\x01X\x00"].concat();
    assert_eq!(
        client.send(&[frame(HEADERS, END_HEADERS, 1, &malformed)]),
        []
    );
    assert_eq!(client.read(), [reset(1, ErrorCode::PROTOCOL_ERROR)]);
    client.send(&[frame(HEADERS, END_HEADERS, 3, &[POST, b"\xbe"].concat())]);
    assert_eq!(client.head.fields().next(), Some((&b"x"[..], &b"y"[..])));
}

#[test]
fn an_authority_may_be_any_text() {
    let mut client = Client::new(Limits::default());
    let block = [POST, b"\x01\x0a/a b,[c]:d"].concat();
    let seen = client.send(&[frame(HEADERS, END_HEADERS, 1, &block)]);
    assert!(matches!(seen[..], [ObservedEvent::Request(_)]));
    assert_eq!(client.head.authority().unwrap(), b"/a b,[c]:d");
}

#[test]
fn trailers_end_a_request_whose_body_has_the_announced_length() {
    let wrong = ObservedEvent::Reset(ErrorCode::PROTOCOL_ERROR);
    for (length, end) in [(2, ObservedEvent::Data(0, true)), (1, wrong)] {
        let mut client = Client::new(Limits::default());
        // The added field is `content-length: 2`.
        let head = frame(HEADERS, END_HEADERS, 1, &[POST, b"\x0f\x0d\x012"].concat());
        let trailers = frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\x00\x01x\x00");
        let seen = client.send(&[head, data(1, 0, length), trailers]);
        assert_eq!(seen[1..], [ObservedEvent::Data(length, false), end]);
    }
}

/// The blocks of head and trailers of a successful gRPC call.
fn grpc_blocks(client: &mut Client, stream: u32) -> [Vec<u8>; 2] {
    let key = client.open(stream, END_STREAM);
    let (head, trailers) = (HeaderBlock::GRPC_RESPONSE, HeaderBlock::GRPC_OK);
    assert!(client.server.try_send_whole(key, &head, b"x", &trailers));
    let frames = client.read().into_iter().filter(|it| it.kind == HEADERS);
    let blocks: Vec<_> = frames.map(|it| it.payload).collect();
    blocks.try_into().unwrap()
}

#[test]
fn the_fields_of_grpc_are_indexed_until_the_client_lowers_its_table_size() {
    let mut client = Client::new(Limits::default());
    let content_type = &b"\x0ccontent-type\x10application/grpc"[..];
    let status = &b"\x0bgrpc-status\x010"[..];
    let blocks = |head: &[u8], kind| [[head, content_type].concat(), [&[kind], status].concat()];
    // The first response adds both fields to the table (0x40), and the second refers to them.
    assert_eq!(grpc_blocks(&mut client, 1), blocks(b"\x88\x40", 0x40));
    client.send(&[setting(HEADER_TABLE_SIZE, 65_536)]);
    assert_eq!(grpc_blocks(&mut client, 3), [&b"\x88\xbf"[..], b"\xbe"]);
    // A smaller table is set to size zero (0x20), and stays unused even if it grows again.
    client.send(&[setting(HEADER_TABLE_SIZE, 4_095)]);
    assert_eq!(grpc_blocks(&mut client, 5), blocks(b"\x20\x88\x00", 0));
    client.send(&[setting(HEADER_TABLE_SIZE, 4_096)]);
    assert_eq!(grpc_blocks(&mut client, 7), blocks(b"\x88\x00", 0));
}
