//! Splits a gRPC stream into messages. Memory for a message is reserved before it is allocated.

use bytes::{Buf, Bytes};
use flate2::bufread::GzDecoder;
use std::io::Read;
use tonic::Status;

/// Collects the messages in a stream of bytes. The prefix of each message is a flag and a length of
/// four bytes. It keeps no buffer between two messages.
pub struct Messages {
    max_bytes: usize,
    prefix: [u8; 5],
    prefix_have: usize,
    message: Vec<u8>,
}

/// Checks the length of a message.
///
/// # Errors
/// It is longer than the server accepts. The text is that of grpc-go.
pub fn check_length(length: usize, max_bytes: usize) -> Result<(), Status> {
    if length > max_bytes {
        return Err(Status::resource_exhausted(format!(
            "grpc: received message larger than max ({length} vs. {max_bytes})"
        )));
    }
    Ok(())
}

/// A message as the client has sent it.
#[derive(Debug, PartialEq, Eq)]
pub struct WireMessage {
    /// 1 if it is compressed, 0 if not.
    pub flag: u8,
    /// The bytes after the prefix.
    pub bytes: Vec<u8>,
}

impl Messages {
    /// Starts a stream whose messages have at most `max_bytes`, compressed and not.
    pub fn new(max_bytes: usize) -> Messages {
        Messages {
            max_bytes,
            prefix: [0; 5],
            prefix_have: 0,
            message: Vec::new(),
        }
    }

    /// Whether a message has begun and is not complete.
    pub fn is_in_message(&self) -> bool {
        self.prefix_have > 0
    }

    /// Takes bytes from `input` until a message is complete. `reserve` gets the length that a
    /// message announces.
    ///
    /// # Errors
    /// The message is too long, or `reserve` has failed. The caller must not read any further.
    pub fn take(
        &mut self,
        input: &mut Bytes,
        reserve: impl FnOnce(usize) -> Result<(), Status>,
    ) -> Result<Option<WireMessage>, Status> {
        let of_prefix = (self.prefix.len() - self.prefix_have).min(input.len());
        input.copy_to_slice(&mut self.prefix[self.prefix_have..][..of_prefix]);
        self.prefix_have += of_prefix;
        if self.prefix_have < self.prefix.len() {
            return Ok(None);
        }
        let [flag, length @ ..] = self.prefix;
        let length = u32::from_be_bytes(length) as usize;
        if of_prefix > 0 {
            check_length(length, self.max_bytes)?;
            reserve(length)?;
            self.message.reserve_exact(length);
        }
        let of_message = (length - self.message.len()).min(input.len());
        self.message.extend_from_slice(&input[..of_message]);
        input.advance(of_message);
        if self.message.len() < length {
            return Ok(None);
        }
        self.prefix_have = 0;
        let bytes = std::mem::take(&mut self.message);
        Ok(Some(WireMessage { flag, bytes }))
    }

    /// The content of a message. `reserve` gets the length of a compressed one's content.
    ///
    /// # Errors
    /// The message is invalid or too long, or `reserve` has failed.
    pub fn decompress(
        &self,
        message: WireMessage,
        is_gzip: bool,
        reserve: impl FnOnce(usize) -> Result<(), Status>,
    ) -> Result<Bytes, Status> {
        match message.flag {
            0 => return Ok(message.bytes.into()),
            1 if is_gzip => {}
            flag => {
                return Err(Status::internal(format!(
                    "grpc: invalid compression flag {flag}: expected 0, or 1 with a grpc-encoding"
                )));
            }
        }
        let invalid = || Status::internal("grpc: failed to decompress the received message");
        // gzip ends with the length of its content (RFC 1952), so a refusal costs no work.
        let length = u32::from_le_bytes(*message.bytes.last_chunk().ok_or_else(invalid)?) as usize;
        check_length(length, self.max_bytes)?;
        reserve(length)?;
        let (mut content, mut decoder) = (vec![0; length], GzDecoder::new(&message.bytes[..]));
        decoder.read_exact(&mut content).map_err(|_| invalid())?;
        match decoder.read(&mut [0]) {
            Ok(0) if decoder.get_ref().is_empty() => Ok(content.into()),
            _ => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, bufread::GzEncoder};

    fn no_memory(bytes: usize) -> Result<(), Status> {
        Err(Status::resource_exhausted(bytes.to_string()))
    }

    #[test]
    fn memory_is_reserved_for_the_announced_length_before_it_is_allocated() {
        let mut messages = Messages::new(700);
        let refused = messages.take(&mut vec![0, 0, 0, 2, 188].into(), no_memory);
        assert_eq!(refused.unwrap_err().message(), "700");
        assert_eq!(messages.message.capacity(), 0);
    }

    #[test]
    fn a_message_that_is_too_long_is_refused_by_its_prefix() {
        let mut messages = Messages::new(700);
        let begun = messages.take(&mut vec![0, 0, 0, 2].into(), no_memory);
        assert_eq!(begun.unwrap(), None);
        let refused = messages.take(&mut vec![189].into(), no_memory);
        let text = "grpc: received message larger than max (701 vs. 700)";
        assert_eq!(refused.unwrap_err().message(), text);
    }

    #[test]
    fn a_compressed_message_gets_only_the_memory_that_is_reserved_for_it() {
        let claiming = |length: u32| {
            let mut bytes = Vec::new();
            let mut encoder = GzEncoder::new(&[9; 600][..], Compression::fast());
            encoder.read_to_end(&mut bytes).unwrap();
            *bytes.last_chunk_mut().unwrap() = length.to_le_bytes();
            WireMessage { flag: 1, bytes }
        };
        let messages = Messages::new(700);
        let refused = messages.decompress(claiming(600), true, no_memory);
        assert_eq!(refused.unwrap_err().message(), "600");
        let content = |length, is_gzip| messages.decompress(claiming(length), is_gzip, |_| Ok(()));
        assert_eq!(content(600, true).unwrap(), [9; 600][..]);
        content(600, false).unwrap_err();
        for length in [0, 599, 601, u32::MAX] {
            content(length, true).unwrap_err();
        }
    }
}
