//! Checks that a connection behaves the same, however its input is split into reads.

use super::client::body;
use bytes::Bytes;
use holdfast_http2::{Connection, Event, HeaderBlock, Limits, RequestHead};
use std::time::Duration;

pub(super) fn check(limits: Limits, bytes: &[u8], cut_bytes: usize) {
    // Long inputs get longer pieces, so that each run is short.
    let cut = transcript(limits, bytes, cut_bytes + bytes.len() / 512);
    assert!(cut == transcript(limits, bytes, bytes.len()));
}

/// The events and the output of a server that responds to each request when it is complete.
fn transcript(limits: Limits, bytes: &[u8], cut_bytes: usize) -> Vec<u8> {
    let (mut connection, mut head) = (Connection::new(limits), RequestHead::default());
    let (mut log, mut now) = (Vec::new(), Duration::ZERO);
    let (mut taken, mut arrived) = (0, 0);
    loop {
        let mut input = &bytes[taken..arrived];
        let received = connection.receive(&mut input, &mut head);
        taken = arrived - input.len();
        let (stream, is_complete) = match received {
            Ok(Some(Event::Request {
                stream,
                is_complete,
            })) => {
                log.extend([head.method(), head.path()].concat());
                log.extend(head.size().to_be_bytes());
                (stream, is_complete)
            }
            Ok(Some(Event::Data {
                stream,
                bytes,
                is_last,
            })) => {
                log.extend_from_slice(bytes);
                connection.release(stream, bytes.len());
                (stream, is_last)
            }
            Ok(Some(Event::Reset { stream, code })) => {
                log.extend(code.0.to_be_bytes());
                (stream, false)
            }
            // The connection applies backpressure. Take its output, and let time pass.
            Ok(None) if !connection.wants_input() => {
                log.extend_from_slice(connection.output());
                connection.advance_output(usize::MAX);
                now += Duration::from_millis(20);
                connection.set_time(now);
                continue;
            }
            Ok(None) if arrived < bytes.len() => {
                arrived = bytes.len().min(arrived + cut_bytes);
                continue;
            }
            Ok(None) | Err(_) => break,
        };
        log.extend(stream.id().to_be_bytes());
        if is_complete {
            connection.send_head(stream, &HeaderBlock::GRPC_RESPONSE);
            connection.send_last_data(stream, Bytes::from_static(body(0, 20)));
        }
    }
    log.extend_from_slice(connection.output());
    log
}
