//! Splits a gRPC stream into messages. Memory for a message is reserved before it is allocated.

use bytes::{Buf, Bytes};
use flate2::bufread::GzDecoder;
use std::io::{self, BufRead, Read};
use tonic::Status;

/// Collects the messages in a stream of bytes. The prefix of each message is a flag and a length of
/// four bytes. It keeps no buffer between two messages.
pub struct MessageSplitter {
    max_bytes: usize,
    prefix: [u8; 5],
    prefix_filled: usize,
    message: Vec<u8>,
}

/// Checks the length of a message.
///
/// # Errors
/// The message is longer than `max_bytes`. The error has the text of grpc-go.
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

impl MessageSplitter {
    /// Starts a stream whose messages have at most `max_bytes`, before and after decompression.
    pub fn new(max_bytes: usize) -> MessageSplitter {
        MessageSplitter {
            max_bytes,
            prefix: [0; 5],
            prefix_filled: 0,
            message: Vec::new(),
        }
    }

    /// Whether a message has begun and is not complete.
    pub fn is_in_message(&self) -> bool {
        self.prefix_filled > 0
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
        let new_prefix_bytes = (self.prefix.len() - self.prefix_filled).min(input.len());
        input.copy_to_slice(&mut self.prefix[self.prefix_filled..][..new_prefix_bytes]);
        self.prefix_filled += new_prefix_bytes;
        if self.prefix_filled < self.prefix.len() {
            return Ok(None);
        }
        let [flag, length @ ..] = self.prefix;
        let length = u32::from_be_bytes(length) as usize;
        // This call has completed the prefix, so the message's memory is not reserved yet.
        if new_prefix_bytes > 0 {
            check_length(length, self.max_bytes)?;
            reserve(length)?;
            self.message.reserve_exact(length);
        }
        let new_message_bytes = (length - self.message.len()).min(input.len());
        self.message.extend_from_slice(&input[..new_message_bytes]);
        input.advance(new_message_bytes);
        if self.message.len() < length {
            return Ok(None);
        }
        self.prefix_filled = 0;
        let bytes = std::mem::take(&mut self.message);
        Ok(Some(WireMessage { flag, bytes }))
    }

    /// The length of a compressed message's content; `None` if the message is not compressed.
    ///
    /// # Errors
    /// The message is invalid or too long.
    pub fn inflated_length(
        &self,
        message: &WireMessage,
        is_gzip: bool,
    ) -> Result<Option<usize>, Status> {
        match message.flag {
            0 => return Ok(None),
            1 if is_gzip => {}
            flag => {
                return Err(Status::internal(format!(
                    "grpc: invalid compression flag {flag}: expected 0, or 1 with a grpc-encoding"
                )));
            }
        }
        // gzip ends with the length of its content (RFC 1952), so a refusal costs no work.
        let length = u32::from_le_bytes(
            *message
                .bytes
                .last_chunk()
                .ok_or_else(decompression_failed)?,
        ) as usize;
        check_length(length, self.max_bytes)?;
        Ok(Some(length))
    }
}

fn decompression_failed() -> Status {
    Status::internal("grpc: failed to decompress the received message")
}

/// Compressed bytes that one step of an [`Inflater`] consumes. At worst they are 200 empty blocks,
/// for each of which the decoder builds its tables, or expand to 260 KiB. Either takes less than a
/// millisecond.
const STEP_BYTES: usize = 256;

/// Decompresses a message in short steps, so that other tasks can run in between. A limit on the
/// content would not bound the work: a message can consist of empty blocks.
pub struct Inflater {
    decoder: GzDecoder<SlicedInput>,
    /// One byte longer than announced, to detect a longer content.
    content: Vec<u8>,
    filled: usize,
}

impl Inflater {
    /// `length` is the result of [`MessageSplitter::inflated_length`]. The caller has reserved it.
    pub fn new(message: WireMessage, length: usize) -> Inflater {
        let input = SlicedInput {
            rest: message.bytes.into(),
            allowed_bytes: 0,
        };
        Inflater {
            decoder: GzDecoder::new(input),
            content: vec![0; length + 1],
            filled: 0,
        }
    }

    /// Decompresses the next bytes. The last step returns the content.
    ///
    /// # Errors
    /// The message is invalid.
    pub fn step(&mut self) -> Result<Option<Bytes>, Status> {
        self.decoder.get_mut().allowed_bytes = STEP_BYTES;
        while self.filled < self.content.len() {
            match self.decoder.read(&mut self.content[self.filled..]) {
                // The decoder has compared the length with the message's last bytes.
                Ok(0) if self.decoder.get_ref().rest.is_empty() => {
                    self.content.truncate(self.filled);
                    return Ok(Some(std::mem::take(&mut self.content).into()));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Ok(0) | Err(_) => break,
                Ok(bytes) => self.filled += bytes,
            }
        }
        Err(decompression_failed())
    }
}

/// Input that interrupts its reader with `WouldBlock` after the allowed bytes.
struct SlicedInput {
    rest: Bytes,
    allowed_bytes: usize,
}

impl BufRead for SlicedInput {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        match self.allowed_bytes {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            allowed => Ok(&self.rest[..allowed.min(self.rest.len())]),
        }
    }

    fn consume(&mut self, bytes: usize) {
        self.rest.advance(bytes);
        self.allowed_bytes -= bytes;
    }
}

impl Read for SlicedInput {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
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
        let mut messages = MessageSplitter::new(700);
        let refused = messages.take(&mut vec![0, 0, 0, 2, 188].into(), no_memory);
        assert_eq!(refused.unwrap_err().message(), "700");
        assert_eq!(messages.message.capacity(), 0);
    }

    #[test]
    fn a_message_that_is_too_long_is_refused_by_its_prefix() {
        let mut messages = MessageSplitter::new(700);
        let partial = messages.take(&mut vec![0, 0, 0, 2].into(), no_memory);
        assert_eq!(partial.unwrap(), None);
        let refused = messages.take(&mut vec![189].into(), no_memory);
        let text = "grpc: received message larger than max (701 vs. 700)";
        assert_eq!(refused.unwrap_err().message(), text);
    }

    #[test]
    fn a_step_can_end_anywhere_in_a_compressed_message() {
        for length in (0..600u64).chain([300_000]) {
            let content: Vec<u8> = (0..length).map(|n| (n * n * n % 65_521) as u8).collect();
            let mut bytes = Vec::new();
            let mut encoder = GzEncoder::new(&content[..], Compression::fast());
            encoder.read_to_end(&mut bytes).unwrap();
            let mut steps = 0..=bytes.len() / STEP_BYTES;
            let mut inflater = Inflater::new(WireMessage { flag: 1, bytes }, content.len());
            assert_eq!(
                steps.find_map(|_| inflater.step().unwrap()).unwrap(),
                content
            );
        }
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
        let messages = MessageSplitter::new(700);
        let content = |length, is_gzip| {
            let length_found = messages.inflated_length(&claiming(length), is_gzip)?;
            assert_eq!(length_found, Some(length as usize));
            Inflater::new(claiming(length), length as usize)
                .step()
                .map(Option::unwrap)
        };
        assert_eq!(content(600, true).unwrap(), [9; 600][..]);
        content(600, false).unwrap_err();
        for length in [0, 599, 601, u32::MAX] {
            content(length, true).unwrap_err();
        }
    }
}
