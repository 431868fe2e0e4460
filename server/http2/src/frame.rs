//! The layout of frames (RFC 9113, sections 4.1 and 6).

use crate::error::ConnectionError;

/// The first bytes of every client (RFC 9113, section 3.4).
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(crate) const HEADER_BYTES: usize = 9;
/// The longest payload in either direction: the default of `SETTINGS_MAX_FRAME_SIZE`.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The longest frame. The caller's buffer for input must hold at least this many bytes.
pub const FRAME_BYTES_MAX: usize = HEADER_BYTES + PAYLOAD_BYTES_MAX;
/// The highest stream identifier, and the largest window.
pub(crate) const U31_MAX: u32 = (1 << 31) - 1;

pub(crate) mod kind {
    pub(crate) const DATA: u8 = 0;
    pub(crate) const HEADERS: u8 = 1;
    pub(crate) const PRIORITY: u8 = 2;
    pub(crate) const RST_STREAM: u8 = 3;
    pub(crate) const SETTINGS: u8 = 4;
    pub(crate) const PUSH_PROMISE: u8 = 5;
    pub(crate) const PING: u8 = 6;
    pub(crate) const GOAWAY: u8 = 7;
    pub(crate) const WINDOW_UPDATE: u8 = 8;
    pub(crate) const CONTINUATION: u8 = 9;
}

pub(crate) mod flag {
    pub(crate) const END_STREAM: u8 = 0x01;
    pub(crate) const ACK: u8 = 0x01;
    pub(crate) const END_HEADERS: u8 = 0x04;
    pub(crate) const PADDED: u8 = 0x08;
    pub(crate) const PRIORITY: u8 = 0x20;
}

pub(crate) mod setting {
    pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
    pub(crate) const ENABLE_PUSH: u16 = 2;
    pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
    pub(crate) const MAX_FRAME_SIZE: u16 = 5;
    pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// A complete frame of the client.
#[derive(Clone, Copy)]
pub(crate) struct Frame<'a> {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Takes the first frame of `input`; `None` if it is incomplete.
    pub(crate) fn take(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, ConnectionError> {
        let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [high, middle, low, kind, flags, stream @ ..] = *header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(ConnectionError::frame_size("a frame is longer than 16 KiB"));
        }
        let Some((payload, rest)) = rest.split_at_checked(length) else {
            return Ok(None);
        };
        *input = rest;
        Ok(Some(Frame {
            kind,
            flags,
            stream: u31(stream),
            payload,
        }))
    }

    pub(crate) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload of a `DATA` or `HEADERS` frame without its padding.
    pub(crate) fn unpadded(&self) -> Result<&'a [u8], ConnectionError> {
        if !self.has(flag::PADDED) {
            return Ok(self.payload);
        }
        let Some((padding, rest)) = self.payload.split_first() else {
            return Err(ConnectionError::frame_size("a padded frame is empty"));
        };
        let length = rest.len().checked_sub(usize::from(*padding));
        let too_long = ConnectionError::protocol("a frame's padding is longer than its payload");
        Ok(&rest[..length.ok_or(too_long)?])
    }

    /// The payload of a frame whose kind has a fixed length.
    pub(crate) fn fixed_payload<const N: usize>(&self) -> Result<[u8; N], ConnectionError> {
        let wrong = ConnectionError::frame_size("a frame has the wrong length for its type");
        self.payload.try_into().map_err(|_| wrong)
    }
}

/// A number whose highest bit is reserved.
pub(crate) fn u31(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & U31_MAX
}

/// The header of a frame with `length` bytes, at most [`PAYLOAD_BYTES_MAX`].
pub(crate) fn header(kind: u8, flags: u8, stream: u32, length: usize) -> [u8; HEADER_BYTES] {
    let [_, high, middle, low] = (length as u32).to_be_bytes();
    let [a, b, c, d] = stream.to_be_bytes();
    [high, middle, low, kind, flags, a, b, c, d]
}
