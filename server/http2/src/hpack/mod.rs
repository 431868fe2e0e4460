//! Header compression (RFC 7541).

mod decoder;
mod encoder;
mod huffman;
mod tables;

pub(crate) use decoder::Decoder;
pub(crate) use encoder::Encoder;
pub use encoder::HeaderBlock;
pub use huffman::decode_huffman;

/// The size of both dynamic tables, unless their encoders lower it.
const TABLE_BYTES: usize = 4_096;
/// The index of the newest field in a dynamic table.
const FIRST_DYNAMIC_INDEX: usize = 62;
