//! A client that makes calls, and takes no data of their responses.

use super::attacks::{Attack, Front};
use crate::http2::client::{PREFACE, continued, setting, stream_id};
use crate::http2::frames::{
    ACK, DATA, END_STREAM, HEADERS, INITIAL_WINDOW_SIZE, PING, SETTINGS, WINDOW_UPDATE, field,
    frame,
};
use holdfast_harness::security::{Dial, Io};
use holdfast_harness::soon;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};

/// After this time without progress, the client assumes that the server has stopped reading. On a
/// busy machine that can be wrong, which only shortens an attack.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);
const FRAME_BYTES: usize = 16 << 10;
/// `:status: 200` in HPACK's static table.
const STATUS_OK: u8 = 0x88;

pub(super) struct Caller {
    pub(super) name: &'static str,
    pub(super) http2: Dial,
    pub(super) http1: Dial,
}

/// A connection with its calls.
pub(super) struct Calls {
    io: BufStream<Io>,
    /// The connection's send window. That of a stream suffices for any request.
    window: usize,
    /// Whether a successful response has begun.
    has_success: bool,
}

impl Caller {
    /// Makes calls on a new connection, as far as the server takes them. A WebSocket is one call.
    /// `None` if the connection is refused.
    pub(super) async fn call(&self, attack: &Attack, count: u32) -> Option<Calls> {
        let is_socket = attack.front == Front::WebSocket;
        let dial = if is_socket { &self.http1 } else { &self.http2 };
        let mut calls = Calls {
            io: BufStream::new(soon("a handshake", dial.open()).await.ok()?),
            window: 65_535,
            has_success: false,
        };
        if !is_socket {
            soon("the settings", calls.exchange_settings()).await.ok()?;
        }
        // The server may close the connection, or stop reading.
        let _ = match is_socket {
            true => calls.upgrade(attack).await,
            false => calls.open_streams(attack, count).await,
        };
        Some(calls)
    }

    /// Makes a few calls on each of as many connections as the server accepts.
    pub(super) async fn call_on_all_connections(&self, attack: &Attack) -> Vec<Calls> {
        let mut open = Vec::new();
        while let Some(calls) = self.call(attack, 4).await {
            open.push(calls);
        }
        open
    }
}

impl Calls {
    /// Waits until a response begins that is no error.
    pub(super) async fn succeeds(&mut self, front: Front) {
        if front == Front::WebSocket {
            let mut start = [0; 24];
            self.io.read_exact(&mut start).await.unwrap();
            let start = start.escape_ascii().to_string();
            return assert!(start.contains("header"), "{start}");
        }
        while !self.has_success {
            self.read_frame().await.unwrap();
        }
    }

    async fn upgrade(&mut self, attack: &Attack) -> io::Result<()> {
        let header = attack.header.as_ref();
        let head = format!(
            "GET {} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{}\r\n",
            attack.path,
            header.map_or(String::new(), |(name, value)| format!(
                "{name}: {value}\r\n"
            ))
        );
        self.io.write_all(head.as_bytes()).await?;
        self.io.flush().await?;
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(soon("an upgrade", self.io.read_u8()).await?);
        }
        if response.starts_with(b"HTTP/1.1 101") {
            unless_stalled(self.io.write_all(&attack.body)).await?;
        }
        unless_stalled(self.io.flush()).await
    }

    async fn exchange_settings(&mut self) -> io::Result<()> {
        self.io.write_all(PREFACE).await?;
        // With a window of zero, the server must keep the body of every response.
        self.io.write_all(&setting(INITIAL_WINDOW_SIZE, 0)).await?;
        self.read_until(SETTINGS).await?;
        self.io.write_all(&frame(SETTINGS, ACK, 0, &[])).await
    }

    async fn open_streams(&mut self, attack: &Attack, count: u32) -> io::Result<()> {
        let head = head(attack);
        for stream in (0..count).map(stream_id) {
            let mut frames = continued(stream, &head, FRAME_BYTES);
            for chunk in attack.body.chunks(FRAME_BYTES) {
                while self.window < chunk.len() {
                    unless_stalled(self.read_until(WINDOW_UPDATE)).await?;
                }
                self.window -= chunk.len();
                frames.extend(frame(DATA, 0, stream, chunk));
                unless_stalled(self.io.write_all(&frames)).await?;
                frames.clear();
            }
            if attack.ends {
                frames.extend(frame(DATA, END_STREAM, stream, &[]));
            }
            unless_stalled(self.io.write_all(&frames)).await?;
        }
        // The response to a ping shows that the server has read all earlier frames.
        unless_stalled(self.io.write_all(&frame(PING, 0, 0, &[0; 8]))).await?;
        soon("the server reads the calls", self.read_until(PING)).await
    }

    async fn read_until(&mut self, kind: u8) -> io::Result<()> {
        unless_stalled(self.io.flush()).await?;
        while self.read_frame().await? != kind {}
        Ok(())
    }

    /// Returns the type of the next frame.
    async fn read_frame(&mut self) -> io::Result<u8> {
        let mut head = [0; 9];
        self.io.read_exact(&mut head).await?;
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.io.read_exact(&mut payload).await?;
        self.has_success |=
            kind == HEADERS && flags & END_STREAM == 0 && payload.contains(&STATUS_OK);
        if kind == WINDOW_UPDATE && stream == [0; 4] {
            self.window += u32::from_be_bytes(payload.try_into().unwrap()) as usize;
        }
        Ok(kind)
    }
}

async fn unless_stalled(work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    tokio::time::timeout(STALL_TIMEOUT, work).await?
}

fn head(attack: &Attack) -> Vec<u8> {
    let (method, content) = match attack.front {
        Front::Grpc => ("POST", "application/grpc"),
        Front::Gateway => ("POST", "application/json"),
        Front::Page | Front::WebSocket => ("GET", "text/plain"),
    };
    let mut fields = vec![
        field(":method", method),
        field(":scheme", "https"),
        field(":path", &attack.path),
        field(":authority", "localhost"),
        field("content-type", content),
    ];
    fields.extend(attack.header.iter().map(|(name, value)| field(name, value)));
    fields.concat()
}
