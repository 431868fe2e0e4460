//! Appends fields to a buffer.

use bytes::BufMut;

/// Adds varints and blobs to [`BufMut`], which already writes numbers of a fixed size.
pub trait ByteWriter: BufMut {
    /// Appends a varint.
    #[inline]
    fn put_varint(&mut self, number: u64) {
        encode_varint(number, |byte| self.put_u8(byte));
    }

    /// Appends a signed varint.
    #[inline]
    fn put_signed_varint(&mut self, number: i64) {
        self.put_varint(zigzag(number));
    }

    /// Appends a blob whose length is a varint.
    #[inline]
    fn put_blob(&mut self, bytes: &[u8]) {
        self.put_varint(bytes.len() as u64);
        self.put_slice(bytes);
    }

    /// Appends a blob whose length is a `u16`. The caller must have limited the length.
    #[inline]
    fn put_blob_u16(&mut self, bytes: &[u8]) {
        self.put_u16_le(bytes.len() as u16);
        self.put_slice(bytes);
    }

    /// Appends a blob whose length is a `u32`. The caller must have limited the length.
    #[inline]
    fn put_blob_u32(&mut self, bytes: &[u8]) {
        self.put_u32_le(bytes.len() as u32);
        self.put_slice(bytes);
    }
}

impl<B: BufMut> ByteWriter for B {}

/// Passes each byte of a varint to `put`, for a buffer that is not a [`BufMut`].
#[inline]
pub fn encode_varint(mut number: u64, mut put: impl FnMut(u8)) {
    while number >= 0x80 {
        put(number as u8 | 0x80);
        number >>= 7;
    }
    put(number as u8);
}

/// The length of a varint in bytes.
#[inline]
pub fn varint_len(number: u64) -> usize {
    (u64::BITS - (number | 1).leading_zeros()).div_ceil(7) as usize
}

/// The unsigned number that represents `number` in a signed varint.
#[inline]
pub fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}
