//! For `--http2-engine=h2` only.
//!
//! Accepts clients with an `:authority` that is invalid by RFC 3986: gRPC's C core with a list of
//! addresses or a unix socket, and older Go clients. The HTTP library rejects them with
//! PROTOCOL_ERROR and has no option to allow them. An invalid authority names no tenant, and a valid
//! one never decides the tenant of a connection.
//!
//! If the first request of a connection has a valid authority, later requests are not checked. If
//! not, the header is replaced in each request before the HTTP library reads it.

mod header_block;

use header_block::Found;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The longest frame that the client may send (RFC 9113, section 6.5.2).
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Bytes per read while requests are checked.
const PIECE_BYTES: usize = 8 << 10;

/// Much more than clients send before their first request.
const BEFORE_REQUEST_BYTES_MAX: usize = 16 << 10;

/// A client's stream whose `:authority` headers are valid.
pub struct WithAuthority<S> {
    stream: S,
    /// `None` once the first request had a valid authority.
    frames: Option<Box<Frames>>,
}

impl<S> WithAuthority<S> {
    /// Checks the requests that arrive on `stream`.
    pub fn new(stream: S) -> WithAuthority<S> {
        WithAuthority {
            stream,
            frames: Some(Box::default()),
        }
    }
}

impl<S: AsyncRead + Unpin> WithAuthority<S> {
    /// Waits until the client has sent a request, sent something other than HTTP/2, or closed the
    /// stream. All bytes can still be read afterwards.
    pub async fn first_request(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| {
            while let Some(frames) = &mut self.frames {
                let is_enough = frames.out.len() > BEFORE_REQUEST_BYTES_MAX;
                if frames.is_odd || matches!(frames.place, Place::Done) || is_enough {
                    break;
                }
                ready!(frames.read(&mut self.stream, context))?;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }
}

/// Parser of the frames that the client sends.
#[derive(Default)]
struct Frames {
    place: Place,
    /// The received part of a preface, frame header or HEADERS frame.
    partial: Vec<u8>,
    /// Bytes for the HTTP library; it has read the first `handed`.
    out: Vec<u8>,
    handed: usize,
    /// Whether the first request had an invalid authority.
    is_odd: bool,
}

#[derive(Default)]
enum Place {
    #[default]
    Preface,
    FrameHeader,
    /// In another frame with this many bytes left, which are passed on unchanged.
    Payload(usize),
    /// In a HEADERS frame of this many bytes, including the frame header.
    Headers(usize),
    /// No more checks: everything is passed on unchanged.
    Done,
}

impl Frames {
    /// Reads once from the client.
    fn read(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut piece = [0; PIECE_BYTES];
        let mut piece = ReadBuf::new(&mut piece);
        ready!(Pin::new(stream).poll_read(context, &mut piece))?;
        if piece.filled().is_empty() {
            self.give_up();
        } else {
            self.take(piece.filled());
        }
        Poll::Ready(Ok(()))
    }

    fn take(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let wanted = match self.place {
                Place::Preface => PREFACE.len(),
                Place::FrameHeader => FRAME_HEADER_BYTES,
                Place::Headers(length) => length,
                Place::Payload(left) => {
                    let (now, later) = bytes.split_at(left.min(bytes.len()));
                    self.out.extend_from_slice(now);
                    bytes = later;
                    self.place = match left - now.len() {
                        0 => Place::FrameHeader,
                        left => Place::Payload(left),
                    };
                    continue;
                }
                Place::Done => {
                    self.out.extend_from_slice(bytes);
                    return;
                }
            };
            let missing = wanted - self.partial.len();
            let (now, later) = bytes.split_at(missing.min(bytes.len()));
            self.partial.extend_from_slice(now);
            bytes = later;
            if now.len() == missing {
                self.complete();
            } else if let Place::Preface = self.place
                && !PREFACE.starts_with(&self.partial)
            {
                self.give_up();
            }
        }
    }

    /// Handles a complete preface, frame header or HEADERS frame.
    fn complete(&mut self) {
        match self.place {
            Place::Preface if self.partial == PREFACE => self.place = Place::FrameHeader,
            Place::FrameHeader => {
                let [a, b, c, kind, ..] = self.partial[..] else {
                    return self.give_up();
                };
                let length = u32::from_be_bytes([0, a, b, c]) as usize;
                self.place = match (kind, length) {
                    (_, 0) => Place::FrameHeader,
                    (HEADERS, ..=FRAME_BYTES_MAX) => {
                        // Buffered until the whole frame has arrived.
                        self.place = Place::Headers(FRAME_HEADER_BYTES + length);
                        return;
                    }
                    (HEADERS, _) => Place::Done,
                    _ => Place::Payload(length),
                };
            }
            Place::Headers(_) => self.request(),
            _ => self.place = Place::Done,
        }
        self.out.append(&mut self.partial);
    }

    /// Handles a complete HEADERS frame.
    fn request(&mut self) {
        self.place = Place::FrameHeader;
        let Some(block) = header_block_place(&self.partial) else {
            return;
        };
        match header_block::look(&self.partial[block.clone()]) {
            Found::Replaced(replaced) => {
                let length = self.partial.len() - FRAME_HEADER_BYTES - block.len() + replaced.len();
                if length <= FRAME_BYTES_MAX {
                    self.partial.splice(block, replaced);
                    self.partial[..3].copy_from_slice(&(length as u32).to_be_bytes()[1..]);
                }
                self.is_odd = true;
            }
            Found::Nothing if !self.is_odd => self.place = Place::Done,
            Found::Nothing => {}
        }
    }

    /// Stops the checks and passes on everything unchanged.
    fn give_up(&mut self) {
        self.place = Place::Done;
        self.out.append(&mut self.partial);
    }

    fn hand_on(&mut self, buffer: &mut ReadBuf<'_>) {
        let rest = &self.out[self.handed..];
        let now = rest.len().min(buffer.remaining());
        buffer.put_slice(&rest[..now]);
        self.handed += now;
        if self.handed == self.out.len() {
            self.out.clear();
            self.handed = 0;
        }
    }
}

/// Position of the header block in a HEADERS frame (RFC 9113, section 6.2).
fn header_block_place(frame: &[u8]) -> Option<std::ops::Range<usize>> {
    let flags = *frame.get(4)?;
    let (mut from, mut to) = (FRAME_HEADER_BYTES, frame.len());
    if flags & PADDED != 0 {
        to = to.checked_sub(usize::from(*frame.get(from)?))?;
        from += 1;
    }
    if flags & PRIORITY != 0 {
        from += 5;
    }
    (from <= to).then_some(from..to)
}

impl<S: AsyncRead + Unpin> AsyncRead for WithAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while let Some(frames) = &mut this.frames {
            if !frames.out.is_empty() {
                frames.hand_on(buffer);
                return Poll::Ready(Ok(()));
            }
            if matches!(frames.place, Place::Done) {
                this.frames = None;
                break;
            }
            ready!(frames.read(&mut this.stream, context))?;
        }
        Pin::new(&mut this.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WithAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
        frame.extend_from_slice(&[kind, flags, 0, 0, 0, 1]);
        frame.extend_from_slice(payload);
        frame
    }

    /// Returns what the server reads when `sent` arrives in pieces of `step` bytes.
    async fn read(sent: &[u8], step: usize) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(step);
        let sent = sent.to_vec();
        let sending = tokio::spawn(async move { client.write_all(&sent).await });
        let mut received = Vec::new();
        let mut stream = WithAuthority::new(server);
        stream.read_to_end(&mut received).await.expect("received");
        sending.await.expect("sent").expect("sent");
        received
    }

    const SETTINGS: u8 = 4;
    const DATA: u8 = 0;

    #[tokio::test]
    async fn odd_authorities_are_replaced_in_every_request() {
        let odd = b"\x83\x41\x03a b\x86";
        let good = b"\x83\x41\x03xxx\x86";
        let padded = |block: &[u8]| [&[2, 0, 0, 0, 0, 9][..], block, &[0, 0]].concat();
        let connection = |block: &[u8]| {
            [
                PREFACE.to_vec(),
                frame(SETTINGS, 0, &[]),
                frame(HEADERS, 4, block),
                frame(DATA, 1, &[7; 40_000]),
                frame(HEADERS, 4 | PADDED | PRIORITY, &padded(block)),
                frame(SETTINGS, 1, &[]),
            ]
            .concat()
        };
        for step in [1, 7, 1_000, 100_000] {
            assert!(read(&connection(odd), step).await == connection(good));
        }
    }

    #[tokio::test]
    async fn everything_else_stays_as_it_is() {
        let begun = |rest: &[u8]| [PREFACE, rest].concat();
        let good_first = [
            frame(HEADERS, 4, b"\x41\x01a"),
            // Not checked any more.
            frame(HEADERS, 4, b"\x41\x03a b"),
        ];
        for sent in [
            b"GET /health HTTP/1.1\r\nHost: a,b\r\n\r\n".to_vec(),
            b"PRI * HTTP/1.1\r\n".to_vec(),
            Vec::new(),
            PREFACE[..9].to_vec(),
            begun(&frame(SETTINGS, 0, &[1; 12])[..13]),
            begun(&frame(HEADERS, 4, b"\x41\x03a b")[..12]),
            begun(&[0xff; 60]),
            begun(&frame(HEADERS, PADDED, &[200])),
            begun(&frame(HEADERS, 4, &[])),
            begun(&good_first.concat()),
        ] {
            for step in [1, 7, 1_000] {
                assert!(read(&sent, step).await == sent, "{sent:?}");
            }
        }
    }
}
