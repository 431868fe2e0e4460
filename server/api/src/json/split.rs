//! Finds the JSON objects in a stream of bytes.

use crate::json::InvalidJson;
use bytes::{Buf, Bytes, BytesMut};

/// The deepest nesting of objects and arrays. It is that of Go's decoder, and matters only for
/// unknown fields: the decoder allows much less for the others.
const DEPTH_MAX: usize = 10_000;

/// Collects bytes until they are a whole JSON object. It does not validate the object.
#[derive(Default)]
pub struct Splitter {
    buffer: BytesMut,
    /// Bytes at the start of the buffer that do not complete an object.
    scanned: usize,
    depth: usize,
    is_in_string: bool,
}

impl Splitter {
    /// Adds the next bytes of the stream. The caller must limit [`Splitter::buffered`].
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The number of bytes that wait for the rest of their object, or for the next call.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the next object, if it is complete.
    ///
    /// # Errors
    /// The next value is no object, or is nested too deeply.
    pub fn next_object(&mut self) -> Result<Option<Bytes>, InvalidJson> {
        if self.scanned == 0 {
            let is_blank = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
            self.buffer
                .advance(self.buffer.iter().take_while(is_blank).count());
            match self.buffer.first() {
                Some(b'{') => {}
                Some(_) => return Err(InvalidJson::no_object(&self.buffer)),
                None => {
                    self.buffer = BytesMut::new();
                    return Ok(None);
                }
            }
        }
        while let Some(&byte) = self.buffer.get(self.scanned) {
            self.scanned += 1;
            match (self.is_in_string, byte) {
                (_, b'"') => self.is_in_string = !self.is_in_string,
                (true, b'\\') => self.scanned += 1,
                (true, _) => {
                    let rest = self.buffer[self.scanned..].iter();
                    self.scanned += rest
                        .take_while(|byte| !matches!(byte, b'"' | b'\\'))
                        .count();
                }
                (false, b'{' | b'[') if self.depth == DEPTH_MAX => {
                    return Err(InvalidJson::too_deep());
                }
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') if self.depth > 1 => self.depth -= 1,
                (false, b'}' | b']') => return Ok(Some(self.take_object())),
                (false, _) => {}
            }
        }
        Ok(None)
    }

    fn take_object(&mut self) -> Bytes {
        let object = self.buffer.split_to(self.scanned).freeze();
        (self.scanned, self.depth) = (0, 0);
        if self.buffer.len() < object.len() {
            // A short rest must not keep the memory of a long object.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        object
    }

    /// Checks the end of the stream, after [`Splitter::next_object`] has returned `None`.
    ///
    /// # Errors
    /// The stream ends inside an object.
    pub fn finish(&self) -> Result<(), InvalidJson> {
        match self.buffer.is_empty() {
            true => Ok(()),
            false => Err(InvalidJson::incomplete()),
        }
    }
}
