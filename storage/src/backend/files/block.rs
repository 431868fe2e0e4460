//! The stored form of a row, or of some headers: `crc32c u32 LE | compression u8 | payload`. With a
//! keyring, everything after the checksum is encrypted. All keys and values reach a segment through
//! [`encode`], and leave it through [`decode`].

use crate::keyring::{CipherError, KeyOwner, Keyring};
use crate::types::{Revision, TenantId};
use bytes::{Buf, Bytes, BytesMut};
use crc32c::crc32c_append;
use lz4_flex::block::{compress_into, decompress_size_prepended, get_maximum_output_size};

const PLAIN: u8 = 0;
/// The payload is `length u32 LE | LZ4 block`.
const LZ4: u8 = 1;
/// Shorter blocks rarely shrink by enough to pay for the attempt.
const COMPRESSED_BYTES_MIN: usize = 512;

/// Identifies the data of a block. The address is not stored, but checksum and encryption cover it.
/// So a block that is read under another address is invalid.
#[derive(Clone, Copy)]
pub(super) enum BlockAddress {
    /// A row, which may be copied to another segment as it is.
    Row(TenantId, Revision),
    /// Headers, with the number of their segment and their offset in its file.
    Headers(TenantId, u64, u32),
}

impl BlockAddress {
    fn owner(self) -> KeyOwner {
        let (BlockAddress::Row(tenant, _) | BlockAddress::Headers(tenant, ..)) = self;
        KeyOwner::Tenant(tenant.owner())
    }

    fn bytes(self) -> [u8; 17] {
        let (kind, tenant, major, minor) = match self {
            BlockAddress::Row(tenant, revision) => (0, tenant, revision.main as u64, revision.sub),
            BlockAddress::Headers(tenant, segment, offset) => (1, tenant, segment, offset),
        };
        let address = u128::from(tenant.0) << 96 | u128::from(major) << 32 | u128::from(minor);
        let mut bytes = [kind; 17];
        bytes[1..].copy_from_slice(&address.to_le_bytes());
        bytes
    }

    fn checksum(self, body: &[u8]) -> u32 {
        let [kind, address @ ..] = self.bytes();
        crc32c_append(crc32c_append(kind.into(), &address), body)
    }
}

/// The payload of [`LZ4`], if it saves more than an eighth. The contents of `buffer` do not change.
///
/// The compressor writes behind the end of `buffer`. The library's `compress_prepend_size` would
/// allocate zeroed memory instead. jemalloc zeroes a large allocation by returning its pages to the
/// kernel, so each page of a large row would cause a page fault.
fn compress(plain: &[u8], buffer: &mut Vec<u8>) -> Option<Vec<u8>> {
    if plain.len() < COMPRESSED_BYTES_MIN {
        return None;
    }
    let (start, prefix) = (buffer.len(), (plain.len() as u32).to_le_bytes());
    buffer.resize(start + get_maximum_output_size(plain.len()), 0);
    let payload = compress_into(plain, &mut buffer[start..])
        .ok()
        .filter(|length| prefix.len() + length < plain.len() / 8 * 7)
        .map(|length| [&prefix[..], &buffer[start..start + length]].concat());
    buffer.truncate(start);
    payload
}

/// Appends the block of `plain` to `out`.
pub(super) fn encode(
    keyring: Option<&Keyring>,
    address: BlockAddress,
    plain: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), &'static str> {
    let compressed = compress(plain, out);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    let compression = [if compressed.is_some() { LZ4 } else { PLAIN }];
    let parts = [&compression[..], compressed.as_deref().unwrap_or(plain)];
    match keyring {
        Some(keyring) => keyring
            .key_of(address.owner())
            .and_then(|key| key.seal(&address.bytes(), &parts, out))
            .map_err(CipherError::reason)?,
        None => parts.iter().for_each(|part| out.extend_from_slice(part)),
    }
    let (checksum, body) = out[start..].split_at_mut(4);
    checksum.copy_from_slice(&address.checksum(body).to_le_bytes());
    Ok(())
}

/// The contents of a block. They take the beginning of `room` if they fit there, and a new
/// allocation otherwise. The error says what is wrong with the block.
pub(super) fn decode(
    keyring: Option<&Keyring>,
    address: BlockAddress,
    block: &[u8],
    room: &mut BytesMut,
) -> Result<Bytes, &'static str> {
    let (checksum, body) = block.split_first_chunk().ok_or("block is truncated")?;
    if u32::from_le_bytes(*checksum) != address.checksum(body) {
        return Err("checksum does not match");
    }
    room.clear();
    match keyring {
        Some(keyring) => keyring
            .open_into(address.owner(), &address.bytes(), body, room)
            .map_err(CipherError::reason)?,
        None => room.extend_from_slice(body),
    }
    match &room[..] {
        [PLAIN, ..] => {
            room.advance(1);
            Ok(room.split().freeze())
        }
        // The library refuses a length that the payload cannot expand to, before it allocates.
        [LZ4, payload @ ..] => decompress_size_prepended(payload)
            .map(Bytes::from)
            .map_err(|_| "block cannot be decompressed"),
        _ => Err("unknown compression"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(
        keyring: Option<&Keyring>,
        address: BlockAddress,
        block: &Bytes,
    ) -> Result<Bytes, &'static str> {
        super::decode(keyring, address, block, &mut BytesMut::new())
    }

    #[test]
    fn a_repaired_checksum_does_not_hide_a_changed_moved_or_plain_block() {
        let keyring = crate::keyring::for_test();
        keyring.add_tenants([1, 2].map(TenantId)).unwrap();
        let row = |tenant, main| BlockAddress::Row(TenantId(tenant), Revision::first(main));
        let repaired = |address: BlockAddress, body: &[u8]| {
            let block = [&address.checksum(body).to_le_bytes()[..], body].concat();
            decode(Some(&*keyring), address, &block.into())
        };
        let mut block = Vec::new();
        encode(Some(&*keyring), row(1, 2), &[7; 5_000], &mut block).unwrap();
        let body = &block[4..];
        assert!(body.len() < 200);
        assert_eq!(repaired(row(1, 2), body).unwrap(), vec![7_u8; 5_000]);
        for other in [
            row(2, 2),
            row(1, 3),
            row(1 | TenantId::STAGING_BIT, 2),
            BlockAddress::Headers(TenantId(1), 2, 0),
        ] {
            assert_eq!(
                repaired(other, body),
                Err(CipherError::NotAuthentic.reason())
            );
        }
        for at in 0..body.len() {
            let mut changed = body.to_vec();
            changed[at] ^= 4;
            assert!(repaired(row(1, 2), &changed).is_err());
        }
        assert!(repaired(row(1, 2), &[PLAIN; 100]).is_err());
    }

    #[test]
    fn compression_gives_the_payload_of_the_library_and_keeps_the_buffer() {
        let (plain, mut buffer) = (b"holdfast".repeat(1_000), b"earlier rows".to_vec());
        let expected = lz4_flex::block::compress_prepend_size(&plain);
        assert_eq!(compress(&plain, &mut buffer), Some(expected));
        assert_eq!(buffer, b"earlier rows");
    }

    #[test]
    fn a_block_is_valid_only_unchanged_and_at_its_address() {
        let row = |tenant, main| BlockAddress::Row(TenantId(tenant), Revision::first(main));
        for plain in [Vec::new(), vec![7; 100], vec![0; 1 << 20]] {
            let mut block = Vec::new();
            encode(None, row(1, 2), &plain, &mut block).unwrap();
            assert!(block.len() < 5_000);
            assert_eq!(
                decode(None, row(1, 2), &block.clone().into()).unwrap(),
                plain
            );
            for other in [
                row(2, 2),
                row(1, 3),
                BlockAddress::Headers(TenantId(1), 2, 0),
            ] {
                assert!(decode(None, other, &block.clone().into()).is_err());
            }
            for at in 0..block.len() {
                let mut changed = block.clone();
                changed[at] ^= 4;
                assert!(decode(None, row(1, 2), &changed.into()).is_err());
                assert!(decode(None, row(1, 2), &block[..at].to_vec().into()).is_err());
            }
        }
    }
}
