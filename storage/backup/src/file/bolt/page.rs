//! The layout of pages. All numbers are little endian, and nothing is aligned.

use bytes::{Buf, BufMut};

/// `id u64 | flags u16 | elements u16 | further pages u32`.
pub(super) const HEADER_BYTES: usize = 16;
/// In a leaf: `flags u32 | key offset u32 | key length u32 | value length u32`. In a branch:
/// `key offset u32 | key length u32 | child u64`. The offset counts from the element itself.
pub(super) const ELEMENT_BYTES: usize = 16;
/// The value of a bucket: `root page u64 | sequence u64`. With root 0, its only leaf follows.
pub(super) const BUCKET_BYTES: usize = 16;
/// A meta page without its padding.
pub(super) const META_BYTES: usize = HEADER_BYTES + CHECKED_BYTES + 8;
const CHECKED_BYTES: usize = 56;

/// Flags of pages.
pub(super) const BRANCH: u16 = 1;
pub(super) const LEAF: u16 = 2;
const META: u16 = 4;
/// The flag of a leaf's element whose value is a bucket.
pub(super) const IS_BUCKET: u32 = 1;

/// The first page with data. The two pages before it are meta pages.
pub(super) const FIRST_PAGE: u64 = 2;
pub(super) const KEY_BYTES_MAX: usize = 32_768;
pub(super) const VALUE_BYTES_MAX: usize = i32::MAX as usize - 1;

pub(super) const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// Marks a file without a free list. bbolt then regards all unreachable pages as free.
const NO_FREELIST: u64 = u64::MAX;

pub(super) struct Header {
    pub(super) id: u64,
    pub(super) flags: u16,
    pub(super) elements: u16,
    /// The number of further pages that continue this one, without headers.
    pub(super) overflow: u32,
}

impl Header {
    pub(super) fn encode(&self, out: &mut impl BufMut) {
        out.put_u64_le(self.id);
        out.put_u16_le(self.flags);
        out.put_u16_le(self.elements);
        out.put_u32_le(self.overflow);
    }

    pub(super) fn decode(page: &[u8]) -> Option<Header> {
        let mut fields = page.get(..HEADER_BYTES)?;
        Some(Header {
            id: fields.get_u64_le(),
            flags: fields.get_u16_le(),
            elements: fields.get_u16_le(),
            overflow: fields.get_u32_le(),
        })
    }
}

/// The contents of a meta page. Of the two, the valid one with the higher transaction counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meta {
    pub(super) page_bytes: u32,
    /// The root of the tree whose values are the buckets.
    pub(super) root: u64,
    /// The first page that was never used.
    pub(super) pages: u64,
    pub(super) transaction: u64,
}

impl Meta {
    pub(super) fn encode(&self, id: u64, out: &mut Vec<u8>) {
        let header = Header {
            id,
            flags: META,
            elements: 0,
            overflow: 0,
        };
        header.encode(out);
        let start = out.len();
        for field in [MAGIC, VERSION, self.page_bytes, 0] {
            out.put_u32_le(field);
        }
        for field in [self.root, 0, NO_FREELIST, self.pages, self.transaction] {
            out.put_u64_le(field);
        }
        out.put_u64_le(fnv1a(&out[start..]));
    }

    /// `None` if magic number, version or checksum are wrong.
    pub(super) fn decode(page: &[u8; META_BYTES]) -> Option<Meta> {
        let (mut fields, mut checksum) = page[HEADER_BYTES..].split_at(CHECKED_BYTES);
        if checksum.get_u64_le() != fnv1a(fields) {
            return None;
        }
        let [magic, version, page_bytes, _flags] = [(); 4].map(|()| fields.get_u32_le());
        let [root, _sequence, _freelist, pages, transaction] =
            [(); 5].map(|()| fields.get_u64_le());
        (magic == MAGIC && version == VERSION).then_some(Meta {
            page_bytes,
            root,
            pages,
            transaction,
        })
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}
