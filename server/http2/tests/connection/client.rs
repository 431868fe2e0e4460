//! A client that sends single frames to a connection.

use holdfast_http2::{
    Connection, ConnectionError, ErrorCode, Event, HeaderBlock, Limits, PREFACE, RequestHead,
    StreamKey,
};
use std::time::Duration;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 1;
pub(crate) const ACK: u8 = 1;
pub(crate) const END_HEADERS: u8 = 4;

pub(crate) const HEADER_TABLE_SIZE: u8 = 1;
pub(crate) const INITIAL_WINDOW_SIZE: u8 = 4;

/// `POST`, `http` and `/`, which count 124 bytes.
pub(crate) const POST: &[u8] = b"\x83\x86\x84";
pub(crate) const FULL_FRAME: usize = 16_384;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Frame {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let length = (self.payload.len() as u32).to_be_bytes();
        let (kind, stream) = ([self.kind, self.flags], self.stream.to_be_bytes());
        [&length[1..], &kind, &stream, &self.payload].concat()
    }
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Frame {
    Frame {
        kind,
        flags,
        stream,
        payload: payload.to_vec(),
    }
}

pub(crate) fn post(stream: u32, flags: u8) -> Frame {
    frame(HEADERS, END_HEADERS | flags, stream, POST)
}

pub(crate) fn data(stream: u32, flags: u8, length: usize) -> Frame {
    frame(DATA, flags, stream, &vec![0; length])
}

pub(crate) fn reset(stream: u32, code: ErrorCode) -> Frame {
    frame(RST_STREAM, 0, stream, &code.0.to_be_bytes())
}

pub(crate) fn window_update(stream: u32, increment: u32) -> Frame {
    frame(WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
}

pub(crate) fn setting(name: u8, value: u32) -> Frame {
    let entry = [&[0, name][..], &value.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &entry)
}

pub(crate) fn go_away(last_stream: u32) -> Frame {
    frame(GOAWAY, 0, 0, &[last_stream.to_be_bytes(), [0; 4]].concat())
}

/// An [`Event`] without its bytes.
#[derive(Debug, PartialEq)]
pub(crate) enum ObservedEvent {
    Request(StreamKey),
    /// The number of bytes, and whether they end the request.
    Data(usize, bool),
    Reset(ErrorCode),
}

pub(crate) struct Client {
    pub(crate) server: Connection,
    pub(crate) head: RequestHead,
    /// Bytes that the server has not taken.
    pub(crate) unread: Vec<u8>,
}

impl Client {
    /// A connection on which settings are exchanged.
    pub(crate) fn new(limits: Limits) -> Client {
        let mut client = Client {
            server: Connection::new(limits),
            head: RequestHead::default(),
            unread: PREFACE.to_vec(),
        };
        client.send(&[frame(SETTINGS, 0, 0, &[])]);
        client.read();
        client
    }

    pub(crate) fn try_send(
        &mut self,
        frames: &[Frame],
    ) -> Result<Vec<ObservedEvent>, ConnectionError> {
        self.unread.extend(frames.iter().flat_map(Frame::bytes));
        let (mut input, mut seen) = (&self.unread[..], Vec::new());
        while let Some(event) = self.server.receive(&mut input, &mut self.head)? {
            seen.push(match event {
                Event::Request { stream, .. } => ObservedEvent::Request(stream),
                Event::Data { bytes, is_last, .. } => ObservedEvent::Data(bytes.len(), is_last),
                Event::Reset { code, .. } => ObservedEvent::Reset(code),
            });
        }
        self.unread = input.to_vec();
        Ok(seen)
    }

    pub(crate) fn send(&mut self, frames: &[Frame]) -> Vec<ObservedEvent> {
        self.try_send(frames).unwrap()
    }

    /// Sends frames that must end the connection, and returns the code of the `GOAWAY` frame.
    pub(crate) fn fail(&mut self, frames: &[Frame]) -> ErrorCode {
        let error = self.try_send(frames).unwrap_err();
        let last = self.read().pop().unwrap();
        assert_eq!(last.kind, GOAWAY);
        assert_eq!(last.payload[4..8], error.code.0.to_be_bytes());
        error.code
    }

    pub(crate) fn open(&mut self, stream: u32, flags: u8) -> StreamKey {
        match self.send(&[post(stream, flags)])[..] {
            [ObservedEvent::Request(key)] => key,
            ref other => panic!("stream {stream} is not accepted: {other:?}"),
        }
    }

    /// Opens a stream whose request is complete, and whose response has begun.
    pub(crate) fn download(&mut self, stream: u32) -> StreamKey {
        let key = self.open(stream, END_STREAM);
        self.server.send_head(key, &HeaderBlock::response(200));
        self.read();
        key
    }

    pub(crate) fn upload(&mut self, stream: u32, bytes: usize) {
        for start in (0..bytes).step_by(FULL_FRAME) {
            self.send(&[data(stream, 0, FULL_FRAME.min(bytes - start))]);
        }
    }

    /// Takes all that the server can send.
    pub(crate) fn read(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some((header, rest)) = self.server.output().split_first_chunk::<9>() {
            let [a, b, c, kind, flags, stream @ ..] = *header;
            let payload = &rest[..u32::from_be_bytes([0, a, b, c]) as usize];
            frames.push(frame(kind, flags, u32::from_be_bytes(stream), payload));
            let length = 9 + payload.len();
            self.server.advance_output(length);
        }
        frames
    }

    /// Stream and length of each `DATA` frame that the server can send.
    pub(crate) fn read_data(&mut self) -> Vec<(u32, usize)> {
        let frames = self.read().into_iter().filter(|frame| frame.kind == DATA);
        frames.map(|it| (it.stream, it.payload.len())).collect()
    }

    /// Sets the connection's clock, and handles the deadlines that are due.
    pub(crate) fn at(&mut self, seconds: u64) -> Result<(), ConnectionError> {
        self.server.set_time(Duration::from_secs(seconds));
        self.server.check_deadline()
    }
}

/// Limits with the smallest windows.
pub(crate) fn small_windows() -> Limits {
    Limits {
        stream_window: 65_535,
        connection_window: 65_535,
        ..Limits::default()
    }
}
