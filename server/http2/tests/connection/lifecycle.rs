//! Deadlines, keep-alive pings, the shutdown, and responses that end before their requests.

use crate::client::*;
use holdfast_http2::{Connection, ErrorCode, HeaderBlock, KeepAlive, Limits, PREFACE, RequestHead};
use std::time::Duration;

fn with_keep_alive(timeout_seconds: Option<u64>) -> Client {
    Client::new(Limits {
        output_bytes: 100,
        keep_alive: Some(KeepAlive {
            interval: Duration::from_secs(10),
            timeout: timeout_seconds.map(Duration::from_secs),
        }),
        ..Limits::default()
    })
}

/// Opens a stream, and responds before its request is complete.
fn respond_early(client: &mut Client, stream: u32) {
    let key = client.open(stream, 0);
    client.server.await_request_end(key);
    let head = HeaderBlock::response(401);
    client.server.send_only_head(key, &head);
}

#[test]
fn the_preface_and_the_first_settings_have_a_deadline() {
    for mut input in [&PREFACE[..0], &PREFACE[..5], PREFACE] {
        let (mut server, mut head) = (Connection::new(Limits::default()), RequestHead::default());
        server.set_time(Duration::from_secs(9));
        assert_eq!(server.receive(&mut input, &mut head), Ok(None));
        assert_eq!(server.check_deadline(), Ok(()));
        assert_eq!(server.deadline(), Some(Duration::from_secs(10)));
        server.set_time(Duration::from_secs(10));
        assert!(server.check_deadline().is_err());
    }
}

#[test]
fn more_bytes_do_not_extend_the_deadline_of_a_frame_or_header_block() {
    let open_block = frame(HEADERS, 0, 1, POST).bytes();
    let continuation = frame(CONTINUATION, 0, 1, &[]).bytes();
    for (first, more) in [(vec![0], vec![0]), (open_block, continuation)] {
        let mut client = Client::new(Limits::default());
        assert_eq!(client.server.deadline(), None);
        for (seconds, bytes) in [(5, first), (64, more)] {
            client.at(seconds).unwrap();
            client.unread.extend(bytes);
            client.send(&[]);
        }
        assert!(client.at(65).is_err());
        assert_eq!(client.read().pop().unwrap().kind, GOAWAY);
    }
}

#[test]
fn a_frame_that_is_completed_has_no_deadline() {
    let mut client = Client::new(Limits::default());
    for byte in post(1, 0).bytes() {
        client.unread.push(byte);
        client.send(&[]);
    }
    assert_eq!(client.server.deadline(), None);
}

#[test]
fn a_silent_client_gets_a_ping_and_must_then_send_any_frame() {
    let mut client = with_keep_alive(Some(3));
    client.at(9).unwrap();
    assert_eq!(client.read(), []);
    client.at(10).unwrap();
    assert_eq!(client.read()[0].kind, PING);
    client.at(12).unwrap();
    client.send(&[window_update(0, 1)]);
    assert_eq!(client.server.deadline(), Some(Duration::from_secs(22)));
    client.at(22).unwrap();
    assert!(client.at(25).is_err());
}

#[test]
fn without_a_timeout_pings_are_repeated_but_do_not_pile_up() {
    let mut client = with_keep_alive(None);
    for round in 1..=100 {
        client.at(10 * round).unwrap();
    }
    // Pings of 17 bytes stop when the output has 4 × `output_bytes`.
    assert_eq!(client.read().len(), 400_usize.div_ceil(17));
}

#[test]
fn a_shutdown_serves_the_requests_that_were_on_their_way() {
    let mut client = Client::new(Limits::default());
    client.server.shut_down();
    let [announcement, ping] = client.read().try_into().unwrap();
    assert_eq!(announcement, go_away(0x7fff_ffff));
    let key = client.open(1, END_STREAM);
    // Only the acknowledgement of the shutdown's own ping ends the time for new requests.
    client.send(&[frame(PING, ACK, 0, b"an other")]);
    assert_eq!(client.read(), []);
    client.send(&[frame(PING, ACK, 0, &ping.payload)]);
    assert_eq!(client.send(&[post(3, 0), data(3, END_STREAM, 1)]), []);
    assert_eq!(client.read(), [go_away(1)]);
    assert!(!client.server.is_done());
    let head = HeaderBlock::response(200);
    client.server.send_only_head(key, &head);
    assert!(!client.server.is_done(), "the response is not written");
    client.read();
    assert!(client.server.is_done());
}

#[test]
fn a_shutdown_does_not_wait_for_a_request_whose_response_was_sent() {
    let mut client = Client::new(Limits::default());
    respond_early(&mut client, 1);
    client.server.shut_down();
    let ping = client.read().pop().unwrap();
    client.send(&[frame(PING, ACK, 0, &ping.payload)]);
    client.read();
    assert!(client.server.is_done());
}

#[test]
fn an_early_response_resets_its_stream_and_late_frames_are_ignored() {
    let mut client = Client::new(Limits::default());
    let key = client.open(1, 0);
    client
        .server
        .send_only_head(key, &HeaderBlock::response(200));
    assert_eq!(client.read()[1..], [reset(1, ErrorCode::NO_ERROR)]);
    let trailers = frame(HEADERS, END_HEADERS | END_STREAM, 1, &[]);
    assert_eq!(client.send(&[data(1, 0, 5), trailers]), []);
    assert_eq!(client.read(), []);
}

#[test]
fn after_an_early_response_a_long_request_body_is_reset() {
    let mut client = Client::new(Limits::default());
    respond_early(&mut client, 1);
    respond_early(&mut client, 3);
    assert_eq!(client.read().len(), 2);
    assert_eq!(client.send(&[data(1, END_STREAM, 100)]), []);
    client.upload(3, FULL_FRAME + 1);
    assert_eq!(client.read(), [reset(3, ErrorCode::NO_ERROR)]);
    assert_eq!(client.server.open_streams(), 0);
}

#[test]
fn at_most_sixteen_streams_stay_open_after_an_early_response() {
    let mut client = Client::new(Limits::default());
    for stream in (1..=33).step_by(2) {
        respond_early(&mut client, stream);
    }
    assert_eq!(client.read()[17..], [reset(33, ErrorCode::NO_ERROR)]);
}

#[test]
fn a_ping_that_must_be_answered_is_sent_even_if_the_output_is_full() {
    let mut client = with_keep_alive(Some(3));
    let key = client.open(1, END_STREAM);
    let head = HeaderBlock::response_with(200, [(&b"x"[..], &[b'v'; 400][..])]);
    client.server.send_head(key, &head);
    client.at(10).unwrap();
    assert_eq!(client.read().pop().unwrap().kind, PING);
}
