//! Follows both directions of a connection as a strict client would, and checks the server's
//! frames.
//!
//! *The caller* is the application on the server's side, which passes responses to the connection.

use super::client::body;
use super::wire::{self, Decoder, Field, Frame, number};
use holdfast_http2::Limits;
use std::collections::{BTreeMap, VecDeque};

const INITIAL_WINDOW: i64 = 65_535;

#[derive(Default)]
pub(super) struct Stream {
    /// The client's window updates minus the data that the server has sent.
    credit: i64,
    /// The server's window updates minus the data that the client has sent.
    pub(super) client_credit: i64,
    /// The header blocks that the caller has passed, and that have not arrived.
    pub(super) expected_blocks: VecDeque<Vec<Field>>,
    /// Bytes of the body that the caller has passed, and those that have arrived.
    pub(super) passed: usize,
    pub(super) arrived: usize,
    /// Whether the caller has got the request, and whether it has ended the response.
    pub(super) is_accepted: bool,
    pub(super) is_ending: bool,
    has_head: bool,
    pub(super) has_ended: bool,
    pub(super) has_request_ended: bool,
    pub(super) is_reset: bool,
    /// How many frames of the client permit one more `RST_STREAM`.
    resets_permitted: usize,
}

pub(super) struct Checker {
    limits: Limits,
    pub(super) streams: BTreeMap<u32, Stream>,
    /// The highest stream id that the client has opened.
    last_stream: u32,
    /// Streams that the client has reset. Earlier frames for them may be in the unchecked output.
    resets: Vec<u32>,
    /// The connection's flow-control windows: what the server may send, and what the client may
    /// send.
    pub(super) window: i64,
    pub(super) client_window: i64,
    initial_window: i64,
    unacknowledged_settings: VecDeque<Vec<(u32, u32)>>,
    unacknowledged_pings: VecDeque<Vec<u8>>,
    decoder: Decoder,
    has_settings: bool,
    /// The last stream of the latest `GOAWAY`.
    pub(super) go_away: Option<u32>,
    pub(super) last_frame_kind: u8,
}

impl Checker {
    pub(super) fn new(limits: Limits) -> Checker {
        Checker {
            limits,
            streams: BTreeMap::new(),
            last_stream: 0,
            resets: Vec::new(),
            window: INITIAL_WINDOW,
            client_window: INITIAL_WINDOW,
            initial_window: INITIAL_WINDOW,
            unacknowledged_settings: VecDeque::new(),
            unacknowledged_pings: VecDeque::new(),
            decoder: Decoder::new(),
            has_settings: false,
            go_away: None,
            last_frame_kind: 0,
        }
    }

    pub(super) fn stream(&mut self, id: u32) -> &mut Stream {
        self.streams.entry(id).or_default()
    }

    pub(super) fn window_of(&self, stream: &Stream) -> i64 {
        self.initial_window + stream.credit
    }

    pub(super) fn has_acknowledged_all(&self) -> bool {
        self.unacknowledged_settings.is_empty() && self.unacknowledged_pings.is_empty()
    }

    /// Notes a frame that the server has taken.
    pub(super) fn client_frame(&mut self, frame: Frame<'_>) {
        let (id, length) = (frame.stream, frame.payload.len() as i64);
        let increment = i64::from(number(frame.payload) & wire::U31_MAX);
        match frame.kind {
            wire::DATA | wire::HEADERS => {
                let stream = self.stream(id);
                stream.has_request_ended |= frame.has(wire::END_STREAM);
                if frame.kind == wire::DATA {
                    stream.client_credit -= length;
                    stream.resets_permitted += 1;
                    self.client_window -= length;
                } else {
                    self.last_stream = self.last_stream.max(id);
                }
            }
            wire::RST_STREAM => self.resets.push(id),
            wire::WINDOW_UPDATE if id == 0 => self.window += increment,
            wire::WINDOW_UPDATE => self.stream(id).credit += increment,
            wire::SETTINGS if !frame.has(wire::ACK) => {
                let settings = frame.settings().collect();
                self.unacknowledged_settings.push_back(settings);
            }
            wire::PING if !frame.has(wire::ACK) => {
                self.unacknowledged_pings.push_back(frame.payload.to_vec());
            }
            _ => {}
        }
    }

    /// Checks the frames of `output` behind the first `checked` bytes.
    pub(super) fn server_frames(&mut self, output: &[u8], checked: usize) {
        let mut rest = &output[checked..];
        // A head and its data can be added in one step.
        let mut head_offset = None;
        while !rest.is_empty() {
            let offset = output.len() - rest.len();
            let frame = take(&mut rest);
            // The server's own `SETTINGS` must be its first frame, and must not occur again.
            let is_first = !std::mem::replace(&mut self.has_settings, true);
            assert_eq!(is_first, frame.kind == wire::SETTINGS && frame.flags == 0);
            // The server must add no data once its output buffer is full. Acknowledgements may fill
            // the buffer up to four times that limit.
            let step_offset = head_offset.take().unwrap_or(offset);
            if frame.kind == wire::DATA && !frame.payload.is_empty() {
                assert!(step_offset < self.limits.output_bytes, "too much output");
            }
            if matches!(frame.kind, wire::SETTINGS | wire::PING) && frame.has(wire::ACK) {
                assert!(offset < 4 * self.limits.output_bytes, "too much output");
            }
            self.last_frame_kind = frame.kind;
            if frame.stream == 0 {
                self.connection_frame(frame);
                continue;
            }
            let is_opened = frame.stream % 2 == 1 && frame.stream <= self.last_stream;
            assert!(is_opened, "a frame on an idle stream: {frame:?}");
            if frame.kind == wire::HEADERS {
                head_offset = Some(offset);
                self.header_block(frame, &mut rest);
            } else {
                self.stream_frame(frame);
            }
        }
        for id in std::mem::take(&mut self.resets) {
            self.stream(id).is_reset = true;
        }
    }

    fn connection_frame(&mut self, frame: Frame<'_>) {
        match (frame.kind, frame.flags, frame.payload.len()) {
            (wire::SETTINGS, 0, 18) | (wire::PING, 0, 8) => {}
            (wire::SETTINGS, wire::ACK, 0) => {
                let settings = self.unacknowledged_settings.pop_front();
                for (name, value) in settings.expect("settings to acknowledge") {
                    let table = &mut self.decoder.capacity_max;
                    // 1 is `SETTINGS_HEADER_TABLE_SIZE`, and 4 is `SETTINGS_INITIAL_WINDOW_SIZE`.
                    match name {
                        1 => *table = (*table).min(value as usize),
                        4 => self.initial_window = value.into(),
                        _ => {}
                    }
                }
            }
            (wire::PING, wire::ACK, 8) => {
                let ping = self.unacknowledged_pings.pop_front();
                assert_eq!(ping.as_deref(), Some(frame.payload));
            }
            (wire::GOAWAY, 0, 8..) => {
                // The last stream id must never rise, and must cover all accepted requests.
                let last = number(frame.payload);
                assert!(last <= self.go_away.unwrap_or(wire::U31_MAX));
                let mut later = self.streams.range(last + 1..);
                assert!(later.all(|(_, stream)| !stream.is_accepted));
                self.go_away = Some(last);
            }
            (wire::WINDOW_UPDATE, 0, 4) => self.client_window += increment(frame),
            _ => panic!("an invalid frame: {frame:?}"),
        }
    }

    fn stream_frame(&mut self, frame: Frame<'_>) {
        let length = frame.payload.len();
        let stream = self.streams.entry(frame.stream).or_default();
        let is_closed = stream.is_reset;
        match (frame.kind, frame.flags, length) {
            (wire::RST_STREAM, 0, 4) => {
                // RFC 9113, section 5.1: only a response to DATA is permitted on a closed stream.
                if is_closed {
                    assert_eq!(number(frame.payload), 5, "a second reset");
                    let left = stream.resets_permitted.checked_sub(1);
                    stream.resets_permitted = left.expect("a reason for a second reset");
                }
                stream.is_reset = true;
                return;
            }
            (wire::WINDOW_UPDATE, 0, 4) => stream.client_credit += increment(frame),
            (wire::DATA, 0 | wire::END_STREAM, _) => {
                assert!(stream.has_head && !stream.has_ended, "{frame:?}");
                let window = self.window.min(self.initial_window + stream.credit);
                assert!(length == 0 || length as i64 <= window, "beyond a window");
                assert!(frame.payload == body(stream.arrived, length), "wrong data");
                stream.arrived += length;
                assert!(stream.arrived <= stream.passed);
                stream.credit -= length as i64;
                self.window -= length as i64;
                stream.end_if(frame);
            }
            _ => panic!("an invalid frame: {frame:?}"),
        }
        assert!(!is_closed, "a frame on a closed stream: {frame:?}");
    }

    fn header_block(&mut self, first: Frame<'_>, rest: &mut &[u8]) {
        assert_eq!(first.flags & !(wire::END_STREAM | wire::END_HEADERS), 0);
        let (mut block, mut last) = (first.payload.to_vec(), first);
        while !last.has(wire::END_HEADERS) {
            last = take(rest);
            assert_eq!((last.kind, last.stream), (wire::CONTINUATION, first.stream));
            assert_eq!(last.flags & !wire::END_HEADERS, 0);
            block.extend(last.payload);
        }
        let mut fields = Vec::new();
        let decoded = self.decoder.decode(&block, &mut fields);
        decoded.expect("a valid header block");
        let stream = self.stream(first.stream);
        assert!(!stream.is_reset && !stream.has_ended, "{first:?}");
        // The connection itself responds only to headers that are too large. All other header
        // blocks must be those of the caller, in order.
        if !stream.is_accepted {
            assert_eq!(fields, [(b":status".into(), b"431".into())]);
            stream.is_ending = true;
        } else {
            assert!(Some(fields) == stream.expected_blocks.pop_front());
        }
        // A second header block has the trailers, which must end the stream.
        assert!(!stream.has_head || first.has(wire::END_STREAM));
        stream.has_head = true;
        stream.end_if(first);
    }
}

impl Stream {
    fn end_if(&mut self, frame: Frame<'_>) {
        if frame.has(wire::END_STREAM) {
            let is_whole = self.arrived == self.passed && self.expected_blocks.is_empty();
            assert!(self.is_ending && is_whole, "a response ends too early");
            self.has_ended = true;
        }
    }
}

fn take<'a>(output: &mut &'a [u8]) -> Frame<'a> {
    let frame = Frame::take(output).expect("a whole frame");
    assert!(frame.payload.len() <= wire::PAYLOAD_BYTES_MAX);
    frame
}

fn increment(frame: Frame<'_>) -> i64 {
    let increment = number(frame.payload);
    assert!((1..=wire::U31_MAX).contains(&increment));
    increment.into()
}
