//! Windows in both directions, and the turns of streams.

use crate::client::*;
use holdfast_http2::{ErrorCode, HeaderBlock, Limits};

#[test]
fn only_released_bytes_return_as_window() {
    let mut client = Client::new(small_windows());
    let key = client.open(1, 0);
    client.upload(1, 40_000);
    client.server.release(key, 100);
    assert_eq!(client.read(), [], "a small update waits");
    client.server.release(key, usize::MAX);
    let updates = [window_update(1, 40_000), window_update(0, 40_000)];
    assert_eq!(client.read(), updates);
}

#[test]
fn a_stream_goes_on_while_a_stalled_one_holds_most_of_the_window() {
    let mut client = Client::new(small_windows());
    client.open(1, 0);
    client.upload(1, 65_000);
    let key = client.open(3, 0);
    for _ in 0..200 {
        assert_eq!(
            client.send(&[data(3, 0, 535)]),
            [ObservedEvent::Data(535, false)]
        );
        client.server.release(key, 535);
        assert!(client.read().contains(&window_update(0, 535)));
    }
}

#[test]
fn the_bytes_of_a_closed_stream_return_to_the_connection() {
    let mut client = Client::new(small_windows());
    let key = client.open(1, 0);
    client.upload(1, 30_000);
    client.server.reset(key, ErrorCode::CANCEL);
    client.server.release(key, 30_000);
    client.upload(1, 2 * FULL_FRAME);
    let updates = [window_update(0, 30_000), window_update(0, 32_768)];
    assert_eq!(client.read()[1..], updates);
}

#[test]
fn padding_needs_no_release() {
    let mut client = Client::new(small_windows());
    let key = client.open(1, 0);
    // Flag 8 is `PADDED`: one byte for the length, one of data, and 255 of padding.
    let padded = frame(DATA, 8, 1, &[255; 257]);
    for _ in 0..1_000 {
        let seen = client.send(std::slice::from_ref(&padded));
        assert_eq!(seen, [ObservedEvent::Data(1, false)]);
        client.server.release(key, 1);
    }
}

#[test]
fn a_response_waits_for_both_windows_and_is_then_reported_as_writable() {
    let mut client = Client::new(Limits::default());
    let key = client.download(1);
    client.server.send_data(key, vec![0; 65_545].into());
    assert_eq!(client.read_data().last(), Some(&(1, FULL_FRAME - 1)));
    client.send(&[window_update(1, 100)]);
    assert!(!client.server.has_output());
    client.send(&[window_update(0, 4)]);
    assert_eq!(client.read_data(), [(1, 4)]);
    assert_eq!(client.server.next_writable(), None);
    client.send(&[window_update(0, 100)]);
    assert_eq!(client.read_data(), [(1, 6)]);
    assert_eq!(client.server.next_writable(), Some(key));
}

#[test]
fn a_negative_window_must_become_positive_before_data_is_sent() {
    let mut client = Client::new(Limits::default());
    let key = client.download(1);
    client.server.send_data(key, vec![0; 100].into());
    // After 100 bytes were sent, an initial window of 40 leaves the stream at -60.
    client.send(&[setting(INITIAL_WINDOW_SIZE, 40)]);
    client.read();
    client.server.send_data(key, vec![0; 30].into());
    client.server.send_trailers(key, HeaderBlock::GRPC_OK);
    client.send(&[window_update(1, 60)]);
    assert_eq!(client.read(), []);
    client.send(&[setting(INITIAL_WINDOW_SIZE, 50)]);
    assert_eq!(client.read_data(), [(1, 10)]);
    client.send(&[window_update(1, 20)]);
    let kinds: Vec<_> = client.read().iter().map(|frame| frame.kind).collect();
    assert_eq!(kinds, [DATA, HEADERS]);
    assert_eq!(client.server.open_streams(), 0);
}

#[test]
fn the_end_of_a_response_needs_no_window() {
    let mut client = Client::new(Limits::default());
    client.send(&[setting(INITIAL_WINDOW_SIZE, 0)]);
    let key = client.download(1);
    client.server.send_last_data(key, "".into());
    assert_eq!(client.read(), [data(1, END_STREAM, 0)]);
}

#[test]
fn streams_take_turns_and_a_whole_response_does_not_pass_them() {
    let mut client = Client::new(Limits::default());
    let keys = [1, 3, 5].map(|stream| client.download(stream));
    client
        .server
        .send_last_data(keys[0], vec![0; 65_535].into());
    client.read();
    for key in &keys[1..] {
        client.server.send_data(*key, vec![0; 40_000].into());
    }
    client.send(&[window_update(0, 1 << 20)]);
    let unary = client.open(7, END_STREAM);
    let (head, trailers) = (HeaderBlock::GRPC_RESPONSE, HeaderBlock::GRPC_OK);
    assert!(!client.server.try_send_whole(unary, &head, b"x", &trailers));
    let turns: Vec<_> = client.read_data().iter().map(|frame| frame.0).collect();
    assert_eq!(turns, [3, 5, 3, 5, 3, 5]);
    assert!(client.server.try_send_whole(unary, &head, b"x", &trailers));
}

#[test]
fn a_large_chunk_enters_the_output_as_the_client_reads() {
    let mut client = Client::new(Limits::default());
    let key = client.download(1);
    client.send(&[window_update(0, 1 << 20), window_update(1, 1 << 20)]);
    client.server.send_last_data(key, vec![0; 1 << 20].into());
    assert!(client.server.output().len() < Limits::default().output_bytes + FULL_FRAME + 9);
    assert_eq!(client.read_data().len(), 64);
}

#[test]
fn a_client_that_reads_only_after_its_upload_gets_the_window_for_it() {
    let mut client = Client::new(small_windows());
    client.send(&[setting(INITIAL_WINDOW_SIZE, 0)]);
    let key = client.open(1, 0);
    client.upload(1, 65_535);
    client.server.send_head(key, &HeaderBlock::response(413));
    client.server.send_last_data(key, "too large".into());
    client.server.release(key, 65_535);
    assert!(client.read().contains(&window_update(1, 65_535)));
}

#[test]
fn a_request_whose_end_is_awaited_gets_the_window_for_it() {
    let mut client = Client::new(small_windows());
    let key = client.open(1, 0);
    client.upload(1, 65_535);
    client.server.await_request_end(key);
    client
        .server
        .send_only_head(key, &HeaderBlock::response(413));
    let updates = [window_update(1, 65_535), window_update(0, 65_535)];
    assert_eq!(client.read()[1..], updates);
}
