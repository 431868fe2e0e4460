//! Reads and writes the fields of Holdfast's binary formats (`docs/internals/formats.md`).
//!
//! Input may come from a damaged disk or from another member, so [`ByteReader`] checks each length
//! and never panics. This module must not know any particular record.
//!
//! * A *varint* is an unsigned LEB128: seven bits per byte, lowest first, and the high bit set in
//!   all bytes but the last. 300 is `AC 02`.
//! * A *signed varint* is a varint in zigzag encoding: 0, -1, 1, -2 are written as 0, 1, 2, 3.
//! * A *blob* is a length and that many bytes. The length is a varint, or a little-endian `u16` or
//!   `u32` if the method's name says so.
//!
//! The functions are `#[inline]`, because they run for each field of each request, and a release
//! build has no link-time optimisation.

mod reader;
mod writer;

pub use reader::{ByteReader, FormatError};
pub use writer::{ByteWriter, encode_varint, varint_len, zigzag};

#[cfg(test)]
mod tests;
