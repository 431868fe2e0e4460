//! Distinguishes HTTP/2 from HTTP/1 by a client's first bytes.

use holdfast_http2::PREFACE;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// Bytes that are read at once. A longer first line is not examined.
const PEEK_BYTES: usize = 64;

/// A client's first request must begin within this many bytes to be found.
const BEFORE_REQUEST_BYTES_MAX: usize = 1024;
/// The length of a frame's header, and the frame type `HEADERS` (RFC 9113 §4.1 and §6.2).
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME_TYPE: u8 = 1;

/// A stream whose first bytes can be examined, and are then read again.
pub struct PeekedStream<S> {
    stream: S,
    peeked: Vec<u8>,
}

impl<S: AsyncRead + Unpin> PeekedStream<S> {
    /// Wraps `stream`, without reading from it yet.
    pub fn new(stream: S) -> PeekedStream<S> {
        let peeked = Vec::new();
        PeekedStream { stream, peeked }
    }

    /// Waits until it is known whether the stream begins with the preface of HTTP/2.
    ///
    /// # Errors
    /// The stream has broken, or begins with a line of text that names no version of HTTP. That may
    /// be an invalid preface, after which a response of HTTP/1 would be read as a frame.
    pub async fn has_preface(&mut self) -> io::Result<bool> {
        let mut buffer = [0; PEEK_BYTES];
        while self.peeked.len() < PREFACE.len() && PREFACE.starts_with(&self.peeked) {
            match self.stream.read(&mut buffer).await? {
                0 => break,
                read => self.peeked.extend(&buffer[..read]),
            }
        }
        if is_non_http_text(&self.peeked) {
            let text = "the first line is of neither HTTP/1 nor HTTP/2";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(self.peeked.starts_with(PREFACE))
    }

    /// Waits until a client of HTTP/2 begins a request. Returns `false` if the stream ends first,
    /// or the request is too far into it. Cancelling the future loses no bytes.
    ///
    /// # Errors
    /// The stream has broken.
    pub async fn has_request(&mut self) -> io::Result<bool> {
        let (mut buffer, mut frame_offset) = ([0; PEEK_BYTES], PREFACE.len());
        while frame_offset < BEFORE_REQUEST_BYTES_MAX {
            match self.peeked.get(frame_offset..) {
                Some([_, _, _, HEADERS_FRAME_TYPE, ..]) => return Ok(true),
                Some(&[high, middle, low, _, ..]) => {
                    frame_offset +=
                        FRAME_HEADER_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
                }
                _ => match self.stream.read(&mut buffer).await? {
                    0 => break,
                    read => self.peeked.extend(&buffer[..read]),
                },
            }
        }
        Ok(false)
    }
}

/// Whether the bytes begin with a line of text that names no version of HTTP.
///
/// Binary data, such as a TLS handshake, does not count: it goes to HTTP/1, whose status 400 tells
/// the sender what is wrong. Nor does an empty line, with which HTTP/1 requests may begin.
fn is_non_http_text(peeked: &[u8]) -> bool {
    let is_text = |byte: &&u8| byte.is_ascii_graphic() || **byte == b' ';
    let (line, rest) = peeked.split_at(peeked.iter().take_while(is_text).count());
    let names_http = line.windows(6).any(|part| part == b" HTTP/");
    !line.is_empty() && rest.starts_with(b"\r\n") && !names_http
}

impl<S: AsyncRead + Unpin> AsyncRead for PeekedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.peeked.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let length = self.peeked.len().min(buffer.remaining());
        buffer.put_slice(self.peeked.drain(..length).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PeekedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
