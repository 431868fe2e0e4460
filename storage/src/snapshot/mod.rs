//! Snapshots: all rows and state records at one log position, as a stream of bytes that is checked
//! while it is read.
//!
//! The stream (version 1, big endian) is `"HFSNAP" | version u16`, followed by blocks `length u32 |
//! crc32c u32 | payload`. Each CRC continues the previous one, over length and payload, so missing,
//! repeated or swapped blocks are detected. The joined payloads are:
//!
//! * the header: `index u64 | term u64 | cluster id u64 | tenants u32 | tenant u32 *`
//! * records: `1 | key length u32 | value length u32 | key | value` (state record), `2 | tenant u32
//!   | main i64 | sub u32 | length u32 | row record` (as in [`crate::backend`])
//! * the end: `3 | state records u64 | rows u64`. Nothing may follow.

mod decode;
mod install;
mod reader;
#[cfg(test)]
mod tests;

pub use decode::{RECORD_MAX_BYTES, SnapshotDecoder, SnapshotError, SnapshotInfo, SnapshotItem};
pub use install::{InstallError, Installer, StoreBuilder};
pub use reader::SnapshotReader;

const MAGIC: [u8; 6] = *b"HFSNAP";
const VERSION: u16 = 1;
/// Payload of one block: it fits into a message of the peer protocol and into a gRPC chunk.
const BLOCK_PAYLOAD_BYTES: usize = 256 * 1024 - BLOCK_HEAD_BYTES - 8;
const BLOCK_HEAD_BYTES: usize = 8;
const TAG_META: u8 = 1;
const TAG_ROW: u8 = 2;
const TAG_END: u8 = 3;
