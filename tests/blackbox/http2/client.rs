//! A client that sends any frames, and shows those of the server.

use super::frames::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, INITIAL_WINDOW_SIZE, PING,
    RST_STREAM, SETTINGS, WINDOW_UPDATE, call_headers, frame, unary,
};
use futures::FutureExt;
use holdfast_harness::{soon, wire::get};
use holdfast_proto::etcdserverpb as pb;
use prost::Message;
use std::{collections::HashMap, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const PRIORITY: u8 = 2;
pub(crate) const GOAWAY: u8 = 7;
/// A frame type without a meaning, which a server must ignore (RFC 9113, section 5.5).
pub(crate) const UNKNOWN: u8 = 0xee;

pub(crate) const HEADER_TABLE_SIZE: u16 = 1;

pub(crate) const NO_ERROR: u32 = 0;
const CANCEL: u32 = 8;
pub(crate) const ENHANCE_YOUR_CALM: u32 = 11;

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// After this time without progress, a sender assumes that the server has stopped reading. On a
/// busy machine that can be wrong, which only shortens an attack.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of each window before settings and updates (RFC 9113, section 6.9.2).
const DEFAULT_WINDOW: i64 = 65_535;

/// The identifier of a client's stream, counted from 0.
pub(crate) fn stream_id(number: u32) -> u32 {
    2 * number + 1
}

/// The headers of a call whose body follows later.
pub(crate) fn open(stream: u32, path: &str) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &call_headers(path))
}

/// A header block in a HEADERS frame and CONTINUATION frames of at most `size` bytes.
pub(crate) fn continued(stream: u32, block: &[u8], size: usize) -> Vec<u8> {
    let last = (block.len() - 1) / size;
    let frames = block.chunks(size).enumerate().map(|(number, chunk)| {
        let kind = if number == 0 { HEADERS } else { CONTINUATION };
        let flags = if number == last { END_HEADERS } else { 0 };
        frame(kind, flags, stream, chunk)
    });
    frames.collect::<Vec<_>>().concat()
}

pub(crate) fn cancel(stream: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes())
}

pub(crate) fn window_update(stream: u32, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes())
}

pub(crate) fn setting(id: u16, value: u32) -> Vec<u8> {
    let payload = [&id.to_be_bytes()[..], &value.to_be_bytes()].concat();
    frame(SETTINGS, 0, 0, &payload)
}

#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Frame {
    /// The 32-bit number at this position of the payload.
    pub(crate) fn number(&self, at: usize) -> u32 {
        u32::from_be_bytes(self.payload[at..at + 4].try_into().unwrap())
    }

    pub(crate) fn ends_stream(&self) -> bool {
        matches!(self.kind, DATA | HEADERS) && self.flags & END_STREAM != 0
    }
}

/// The message in the body of a unary response.
pub(crate) fn decoded<M: Message + Default>(body: &[u8]) -> M {
    assert!(body.len() >= 5, "the response has no message");
    let length = u32::from_be_bytes(body[1..5].try_into().unwrap());
    assert_eq!(length as usize, body.len() - 5);
    M::decode(&body[5..]).unwrap()
}

pub(crate) struct Client {
    socket: BufReader<TcpStream>,
    /// The number of calls of [`Self::barrier`], which gives each of its pings a unique payload.
    barriers: u64,
    /// The error code of the last GOAWAY that was read.
    pub(crate) goaway: Option<u32>,
    /// The server's setting for the send window of each stream.
    initial_window: i64,
    /// The server's window updates, minus the bytes of [`Self::upload`]. Stream 0 is the
    /// connection.
    window_changes: HashMap<u32, i64>,
}

impl Client {
    /// Connects, and exchanges the settings.
    pub(crate) async fn connect(port: u16, settings: &[(u16, u32)]) -> Self {
        let mut client = Self::silent(port).await;
        let own = settings
            .iter()
            .flat_map(|(id, value)| setting(*id, *value).split_off(9));
        let own = frame(SETTINGS, 0, 0, &own.collect::<Vec<_>>());
        client.send(&[PREFACE, &own].concat()).await;
        let theirs = client.next().await;
        assert_eq!(theirs.kind, SETTINGS);
        for at in (0..theirs.payload.len()).step_by(6) {
            if theirs.payload[at..at + 2] == INITIAL_WINDOW_SIZE.to_be_bytes() {
                client.initial_window = theirs.number(at + 2).into();
            }
        }
        client.send(&frame(SETTINGS, ACK, 0, &[])).await;
        client
    }

    /// Connects, and sends nothing.
    pub(crate) async fn silent(port: u16) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self {
            socket: BufReader::new(socket),
            barriers: 0,
            goaway: None,
            initial_window: DEFAULT_WINDOW,
            window_changes: HashMap::new(),
        }
    }

    /// Sends the bytes. If the connection is closed, the next read shows it.
    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        let _ = soon("the server reads", self.socket.write_all(bytes)).await;
    }

    /// Returns `false` if the server has closed the connection, or does not read all bytes.
    pub(crate) async fn offer(&mut self, bytes: &[u8]) -> bool {
        let sent = tokio::time::timeout(STALL_TIMEOUT, self.socket.write_all(bytes));
        matches!(sent.await, Ok(Ok(())))
    }

    /// Sends bytes of a stream within the server's windows, and discards the server's frames.
    /// Returns `false` if the server ends the stream or the connection, or gives no window for
    /// `stall_timeout`.
    pub(crate) async fn upload(
        &mut self,
        stream: u32,
        mut bytes: &[u8],
        stall_timeout: Duration,
    ) -> bool {
        while !bytes.is_empty() {
            let change = |stream| self.window_changes.get(&stream).copied().unwrap_or(0);
            let window = (DEFAULT_WINDOW + change(0)).min(self.initial_window + change(stream));
            if window <= 0 || self.socket.fill_buf().now_or_never().is_some() {
                // Unlike `read`, `fill_buf` loses no bytes when it is canceled.
                let input = tokio::time::timeout(stall_timeout, self.socket.fill_buf());
                let ends = |frame: Frame| {
                    frame.stream == stream && (frame.kind == RST_STREAM || frame.ends_stream())
                };
                if input.await.is_err() || self.read().await.is_none_or(ends) {
                    return false;
                }
                continue;
            }
            let (now, later) = bytes.split_at(bytes.len().min(window as usize).min(16_384));
            for stream in [0, stream] {
                *self.window_changes.entry(stream).or_default() -= now.len() as i64;
            }
            if !self.offer(&frame(DATA, 0, stream, now)).await {
                return false;
            }
            bytes = later;
        }
        true
    }

    /// The next frame, or `None` at the end of the connection.
    pub(crate) async fn read(&mut self) -> Option<Frame> {
        let read = async {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head).await.ok()?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.socket.read_exact(&mut payload).await.ok()?;
            Some(Frame {
                kind: head[3],
                flags: head[4],
                stream: u32::from_be_bytes(head[5..].try_into().unwrap()),
                payload,
            })
        };
        let frame = soon("a frame or the end of the connection", read).await?;
        if frame.kind == GOAWAY {
            self.goaway = Some(frame.number(4));
        } else if frame.kind == WINDOW_UPDATE {
            *self.window_changes.entry(frame.stream).or_default() += i64::from(frame.number(0));
        }
        Some(frame)
    }

    /// The next frame, which must come.
    pub(crate) async fn next(&mut self) -> Frame {
        let frame = self.read().await;
        frame.unwrap_or_else(|| panic!("the connection ended, with GOAWAY {:?}", self.goaway))
    }

    /// The next frame of this type on this stream. Others are discarded.
    pub(crate) async fn next_of(&mut self, kind: u8, stream: u32) -> Frame {
        loop {
            let frame = self.next().await;
            if frame.stream == stream {
                if frame.kind == kind {
                    return frame;
                }
                let has_ended = frame.kind == RST_STREAM || frame.ends_stream();
                assert!(!has_ended, "the stream has ended: {frame:?}");
            }
        }
    }

    /// Reads until the server closes the connection.
    pub(crate) async fn closed(&mut self) {
        let all = async { while self.read().await.is_some() {} };
        soon("the server closes the connection", all).await;
    }

    /// Waits until the server has read all that was sent, and returns its frames until then.
    /// `None` if it closes the connection instead.
    pub(crate) async fn barrier(&mut self) -> Option<Vec<Frame>> {
        self.barriers += 1;
        let mark = self.barriers.to_be_bytes();
        self.send(&frame(PING, 0, 0, &mark)).await;
        let mut frames = Vec::new();
        loop {
            let frame = self.read().await?;
            if frame.kind == PING && frame.flags == ACK && frame.payload == mark {
                return Some(frames);
            }
            frames.push(frame);
        }
    }

    /// The body of a stream's response, which must fit into the windows and end with trailers.
    pub(crate) async fn body(&mut self, stream: u32) -> Vec<u8> {
        let mut body = Vec::new();
        loop {
            let frame = self.next().await;
            if frame.stream != stream {
                continue;
            }
            assert_ne!(frame.kind, RST_STREAM, "{frame:?}");
            if frame.kind == DATA {
                body.extend(&frame.payload);
            }
            if frame.ends_stream() {
                assert_eq!(frame.kind, HEADERS, "the response has no trailers");
                return body;
            }
        }
    }

    /// Shows that the connection still works, with a call on this new stream.
    pub(crate) async fn assert_served(&mut self, stream: u32) {
        // Earlier responses may have used up the connection's window.
        self.send(&window_update(0, 1 << 30)).await;
        self.send(&unary(stream, RANGE, &get("missing"))).await;
        let response: pb::RangeResponse = decoded(&self.body(stream).await);
        assert!(response.header.is_some());
    }
}
