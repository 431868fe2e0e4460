//! The stored form of a row, or of some headers: `crc32c u32 LE | compression u8 | payload`.
//! All keys and values reach a segment through [`encode`], and leave it through [`decode`].

use crate::types::{Revision, TenantId};
use bytes::Bytes;
use crc32c::crc32c_append;

const PLAIN: u8 = 0;
/// The payload is `length u32 LE | LZ4 block`.
const LZ4: u8 = 1;
/// Shorter blocks rarely shrink by enough to pay for the attempt.
const COMPRESSED_BYTES_MIN: usize = 512;
/// The format of LZ4 cannot expand its input by more.
const EXPANSION_MAX: usize = 255;

/// What a block belongs to. The checksum covers it, so a block is invalid in any other place.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// A row, which may be copied to another segment as it is.
    Row(TenantId, Revision),
    /// Headers, with the number of their segment and their offset in its file.
    Headers(TenantId, u64, u32),
}

impl Place {
    fn checksum(self, body: &[u8]) -> u32 {
        let (kind, tenant, major, minor) = match self {
            Place::Row(tenant, revision) => (0, tenant, revision.main as u64, revision.sub),
            Place::Headers(tenant, segment, offset) => (1, tenant, segment, offset),
        };
        let place = u128::from(tenant.0) << 96 | u128::from(major) << 32 | u128::from(minor);
        crc32c_append(crc32c_append(kind, &place.to_le_bytes()), body)
    }
}

/// Appends the block of `plain` to `out`.
pub(super) fn encode(place: Place, plain: &[u8], out: &mut Vec<u8>) {
    let compressed = (plain.len() >= COMPRESSED_BYTES_MIN)
        .then(|| lz4_flex::compress_prepend_size(plain))
        .filter(|compressed| compressed.len() < plain.len() / 8 * 7);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.push(if compressed.is_some() { LZ4 } else { PLAIN });
    out.extend_from_slice(compressed.as_deref().unwrap_or(plain));
    let (checksum, body) = out[start..].split_at_mut(4);
    checksum.copy_from_slice(&place.checksum(body).to_le_bytes());
}

/// The contents of a block, which may share its memory. The error says what is wrong with it.
pub(super) fn decode(place: Place, block: &Bytes) -> Result<Bytes, &'static str> {
    let (checksum, body) = block.split_first_chunk().ok_or("block is truncated")?;
    if u32::from_le_bytes(*checksum) != place.checksum(body) {
        return Err("checksum does not match");
    }
    match body {
        [PLAIN, plain @ ..] => Ok(block.slice_ref(plain)),
        [LZ4, payload @ ..] => lz4_flex::block::uncompressed_size(payload)
            .ok()
            .filter(|(length, _)| length / EXPANSION_MAX <= payload.len())
            .and_then(|(length, compressed)| lz4_flex::decompress(compressed, length).ok())
            .map(Bytes::from)
            .ok_or("block cannot be decompressed"),
        _ => Err("unknown compression"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_valid_only_unchanged_and_in_its_place() {
        let row = |tenant, main| Place::Row(TenantId(tenant), Revision::first(main));
        for plain in [Vec::new(), vec![7; 100], vec![0; 1 << 20]] {
            let mut block = Vec::new();
            encode(row(1, 2), &plain, &mut block);
            assert!(block.len() < 5_000);
            assert_eq!(decode(row(1, 2), &block.clone().into()).unwrap(), plain);
            for other in [row(2, 2), row(1, 3), Place::Headers(TenantId(1), 2, 0)] {
                assert!(decode(other, &block.clone().into()).is_err());
            }
            for at in 0..block.len() {
                let mut changed = block.clone();
                changed[at] ^= 4;
                assert!(decode(row(1, 2), &changed.into()).is_err());
                assert!(decode(row(1, 2), &block[..at].to_vec().into()).is_err());
            }
        }
    }
}
