//! Finds the payload lengths that a client's WebSocket frames announce. tungstenite allocates the
//! announced length at once, without reporting it. So the gateway parses the headers too, to charge
//! that memory to the client.

use std::io::Cursor;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;

/// The longest header of a frame (RFC 6455, section 5.2).
const HEADER_BYTES_MAX: usize = 14;

/// Follows the frames in the bytes of a connection.
#[derive(Default)]
pub(super) struct FrameLengths {
    header: Vec<u8>,
    /// Bytes of the current payload that have not arrived.
    missing_payload_bytes: usize,
}

impl FrameLengths {
    /// Returns the longest payload that the next bytes announce.
    pub(super) fn longest_in(&mut self, mut bytes: &[u8]) -> usize {
        let mut longest = 0;
        // After an invalid header, the library closes the connection.
        while self.header.len() < HEADER_BYTES_MAX {
            let skipped = self.missing_payload_bytes.min(bytes.len());
            self.missing_payload_bytes -= skipped;
            let Some((byte, rest)) = bytes[skipped..].split_first() else {
                break;
            };
            bytes = rest;
            self.header.push(*byte);
            if let Ok(Some((_, length))) = FrameHeader::parse(&mut Cursor::new(&self.header)) {
                self.header.clear();
                self.missing_payload_bytes = usize::try_from(length).unwrap_or(usize::MAX);
                longest = longest.max(self.missing_payload_bytes);
            }
        }
        longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_is_known_before_its_payload_arrives() {
        let short = [0x81, 0x82, 0, 0, 0, 0, 0xff, 0xff];
        let long = [0x81, 0xff, 0, 0, 0, 0, 0, 0x20, 0, 0, 1, 2, 3, 4];
        let bytes = [&short[..], &long].concat();
        for size in 1..=bytes.len() {
            let mut lengths = FrameLengths::default();
            let found = bytes.chunks(size).map(|chunk| lengths.longest_in(chunk));
            assert_eq!(found.max(), Some(2 << 20));
        }
    }
}
