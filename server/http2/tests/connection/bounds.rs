//! The table "Bounds" of the crate's documentation. Deadlines are in `lifecycle.rs`.

use crate::client::*;
use bytes::Bytes;
use holdfast_http2::{ErrorCode, HeaderBlock, Limits, Rate};
use std::sync::Arc;
use std::time::Duration;

const BURST_OF_TWENTY: Rate = Rate {
    burst: 20,
    per_second: 10,
};

fn with(change: impl FnOnce(&mut Limits)) -> Client {
    let mut limits = Limits::default();
    change(&mut limits);
    Client::new(limits)
}

/// A request whose headers count 124 bytes, and 133 for each of `fields`.
fn request_with(stream: u32, fields: usize) -> Frame {
    let block = [
        POST,
        b"\x40\x01x\x64",
        &[b'v'; 100],
        &vec![0xbe; fields - 1],
    ]
    .concat();
    frame(HEADERS, END_HEADERS, stream, &block)
}

#[test]
fn streams_beyond_the_limit_are_refused_until_one_closes() {
    let mut client = with(|limits| limits.streams = 1);
    let first = client.open(1, 0);
    assert_eq!(client.send(&[post(3, 0), data(3, 0, 1)]), []);
    assert_eq!(client.read(), [reset(3, ErrorCode::REFUSED_STREAM)]);
    let seen = client.send(&[reset(1, ErrorCode::CANCEL)]);
    assert_eq!(seen, [ObservedEvent::Reset(ErrorCode::CANCEL)]);
    assert_eq!(client.open(5, 0).index(), first.index());
    client.server.reset(first, ErrorCode::CANCEL);
    assert_eq!(client.server.open_streams(), 1, "the old key does nothing");
}

#[test]
fn large_headers_get_status_431_and_far_larger_ones_end_the_connection() {
    let mut client = with(|limits| limits.header_list_bytes = 124 + 2 * 133);
    assert_eq!(client.send(&[request_with(1, 2)]).len(), 1);
    assert_eq!(client.send(&[request_with(3, 3)]), []);
    let refusal = frame(HEADERS, END_HEADERS | END_STREAM, 3, b"\x08\x03431");
    assert_eq!(client.read(), [refusal, reset(3, ErrorCode::NO_ERROR)]);
    let code = client.fail(&[request_with(5, 11)]);
    assert_eq!(code, ErrorCode::ENHANCE_YOUR_CALM);
}

#[test]
fn a_header_block_cannot_grow_without_end() {
    let mut client = with(|limits| limits.header_list_bytes = 1_000);
    let part = frame(CONTINUATION, 0, 1, &[0; 1_000]);
    client.send(&[frame(HEADERS, 0, 1, POST), part.clone()]);
    assert_eq!(client.fail(&[part]), ErrorCode::ENHANCE_YOUR_CALM);
}

#[test]
fn data_beyond_a_window_is_an_error_of_the_stream_or_the_connection() {
    let mut client = with(|limits| limits.stream_window = 65_535);
    client.open(1, 0);
    client.upload(1, 65_535);
    let seen = client.send(&[data(1, 0, 1)]);
    assert_eq!(seen, [ObservedEvent::Reset(ErrorCode::FLOW_CONTROL_ERROR)]);

    let mut client = with(|limits| limits.connection_window = 65_535);
    client.open(1, 0);
    client.upload(1, 65_535);
    assert_eq!(client.fail(&[data(1, 0, 1)]), ErrorCode::FLOW_CONTROL_ERROR);
}

#[test]
fn a_stream_holds_one_chunk_until_it_is_sent_or_reset() {
    let mut client = with(|_| {});
    let owner: Arc<[u8]> = vec![0; 70_000].into();
    let key = client.download(1);
    client
        .server
        .send_data(key, Bytes::from_owner(owner.clone()));
    client.read();
    assert_eq!(Arc::strong_count(&owner), 2);
    client.send(&[window_update(0, 5_000), window_update(1, 5_000)]);
    client.read();
    assert_eq!(Arc::strong_count(&owner), 1);

    client
        .server
        .send_data(key, Bytes::from_owner(owner.clone()));
    client.read();
    client.server.send_data(key, "a second chunk".into());
    assert_eq!(client.read(), [reset(1, ErrorCode::INTERNAL_ERROR)]);
    assert_eq!(Arc::strong_count(&owner), 1);
}

#[test]
fn no_input_is_taken_while_the_client_does_not_read() {
    let mut client = with(|limits| limits.output_bytes = 170);
    client.send(&vec![frame(PING, 0, 0, &[0; 8]); 50]);
    assert!(!client.server.wants_input());
    // Input stops at 4 × 170 bytes of output, which is 40 acknowledgements of 17 bytes.
    assert_eq!(client.read().len(), 40);
    client.send(&[]);
    assert_eq!(client.read().len(), 10);
}

#[test]
fn resets_and_window_updates_beyond_their_budget_pause_the_input() {
    for flood in [reset(1, ErrorCode::CANCEL), window_update(0, 1)] {
        let mut client = with(|limits| limits.paced_frames = BURST_OF_TWENTY);
        client.open(1, 0);
        client.send(&vec![flood; 25]);
        assert!(!client.server.wants_input());
        // The 21st frame exceeds the budget, so four frames of 13 bytes are left.
        assert_eq!(client.unread.len(), 4 * 13);
        assert!(client.server.deadline().unwrap() < Duration::from_secs(1));
        client.at(1).unwrap();
        client.send(&[]);
        assert!(client.server.wants_input() && client.unread.is_empty());
    }
}

#[test]
fn control_frames_beyond_their_budget_end_the_connection() {
    for flood in [
        frame(PING, 0, 0, &[0; 8]),
        frame(SETTINGS, 0, 0, &[]),
        frame(PRIORITY, 0, 1, &[0; 5]),
        frame(0xee, 0, 0, &[]),
        data(1, 0, 0),
        go_away(0),
    ] {
        let mut client = with(|limits| limits.control_frames = BURST_OF_TWENTY);
        client.open(1, 0);
        // The first settings have counted too.
        client.send(&vec![flood.clone(); 19]);
        client.at(1).unwrap();
        client.send(&vec![flood.clone(); 10]);
        assert_eq!(client.fail(&[flood]), ErrorCode::ENHANCE_YOUR_CALM);
    }
}

#[test]
fn a_stream_error_counts_as_ten_control_frames() {
    let mut client = with(|limits| limits.control_frames = BURST_OF_TWENTY);
    client.open(1, 0);
    client.open(3, 0);
    let seen = client.send(&[window_update(1, 0)]);
    assert_eq!(seen, [ObservedEvent::Reset(ErrorCode::PROTOCOL_ERROR)]);
    let code = client.fail(&[window_update(3, 0)]);
    assert_eq!(code, ErrorCode::ENHANCE_YOUR_CALM);
}

#[test]
fn a_client_may_send_a_ping_and_window_updates_for_every_response() {
    let mut client = with(|limits| {
        (limits.control_frames, limits.paced_frames) = (BURST_OF_TWENTY, BURST_OF_TWENTY)
    });
    for stream in (1..200).step_by(2) {
        let key = client.open(stream, END_STREAM);
        let (head, trailers) = (HeaderBlock::GRPC_RESPONSE, HeaderBlock::GRPC_OK);
        assert!(client.server.try_send_whole(key, &head, b"ok", &trailers));
        let ping = frame(PING, 0, 0, &[0; 8]);
        client.send(&[ping, window_update(0, 2), window_update(stream, 2)]);
        assert!(client.server.wants_input());
    }
}
