//! The frames for the client that are not written yet.

use crate::error::ErrorCode;
use crate::frame::{self, HEADER_BYTES, PAYLOAD_BYTES_MAX, flag, kind};
use crate::hpack::{Encoder, HeaderBlock};

/// A larger buffer is freed when it is empty, so that idle connections need little memory.
const KEPT_BYTES_MAX: usize = 32 << 10;

#[derive(Default)]
pub(crate) struct Output {
    buffer: Vec<u8>,
    /// Bytes at the start of the buffer that are written.
    written: usize,
    /// Header blocks must be encoded in the order in which they are sent.
    pub(crate) encoder: Encoder,
}

impl Output {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.buffer[self.written..]
    }

    pub(crate) fn len(&self) -> usize {
        self.buffer.len() - self.written
    }

    pub(crate) fn advance(&mut self, bytes: usize) {
        self.written += bytes.min(self.len());
        if self.len() == 0 && self.buffer.capacity() > KEPT_BYTES_MAX {
            (self.buffer, self.written) = (Vec::new(), 0);
        } else if self.written >= self.len() {
            self.buffer.drain(..std::mem::take(&mut self.written));
        }
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve(bytes);
    }

    pub(crate) fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let header = frame::header(kind, flags, stream, payload.len());
        self.buffer.extend_from_slice(&header);
        self.buffer.extend_from_slice(payload);
    }

    pub(crate) fn reset(&mut self, stream: u32, code: ErrorCode) {
        self.frame(kind::RST_STREAM, 0, stream, &code.0.to_be_bytes());
    }

    pub(crate) fn window_update(&mut self, stream: u32, increment: Option<u32>) {
        if let Some(increment) = increment {
            self.frame(kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes());
        }
    }

    pub(crate) fn go_away(&mut self, last_stream: u32, code: ErrorCode, reason: &str) {
        let payload = [
            &last_stream.to_be_bytes(),
            &code.0.to_be_bytes(),
            reason.as_bytes(),
        ];
        self.frame(kind::GOAWAY, 0, 0, &payload.concat());
    }

    /// Adds a `HEADERS` frame, and `CONTINUATION` frames if the block is too long for one. `flags`
    /// is `END_STREAM` or zero.
    pub(crate) fn headers(&mut self, stream: u32, block: &HeaderBlock, flags: u8) {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&[0; HEADER_BYTES]);
        self.encoder.encode(block, &mut self.buffer);
        let length = self.buffer.len() - start - HEADER_BYTES;
        let (length, flags, rest) = match length.checked_sub(PAYLOAD_BYTES_MAX) {
            None | Some(0) => (length, flags | flag::END_HEADERS, Vec::new()),
            Some(over) => {
                let rest = self.buffer.split_off(self.buffer.len() - over);
                (PAYLOAD_BYTES_MAX, flags, rest)
            }
        };
        let header = frame::header(kind::HEADERS, flags, stream, length);
        self.buffer[start..][..HEADER_BYTES].copy_from_slice(&header);
        let mut parts = rest.chunks(PAYLOAD_BYTES_MAX).peekable();
        while let Some(part) = parts.next() {
            let flags = parts.peek().map_or(flag::END_HEADERS, |_| 0);
            self.frame(kind::CONTINUATION, flags, stream, part);
        }
    }
}
