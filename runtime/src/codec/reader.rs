//! Removes fields from the front of a byte string.

use bytes::{Buf, Bytes};

/// Why bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The input ends within a field.
    #[error("the record is truncated")]
    Truncated,
    /// Bytes follow the last field.
    #[error("the record has trailing bytes")]
    Trailing,
    /// The named field has a value that the encoder never writes.
    #[error("the record has an invalid {0}")]
    Invalid(&'static str),
}

/// The input that is not decoded yet. Each `take_` method removes one field from its front. After
/// an error, the position in the input is unspecified.
pub trait ByteReader: Buf + AsRef<[u8]> + Sized {
    /// Takes `length` bytes, which share the memory of the input.
    fn take_bytes(&mut self, length: usize) -> Result<Self, FormatError>;

    /// Takes a copy of `N` bytes.
    #[inline]
    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let array = *self.as_ref().first_chunk().ok_or(FormatError::Truncated)?;
        self.advance(N);
        Ok(array)
    }

    /// Takes one byte.
    #[inline]
    fn take_u8(&mut self) -> Result<u8, FormatError> {
        self.take_array().map(u8::from_le_bytes)
    }

    /// Takes a little-endian `u16`.
    #[inline]
    fn take_u16_le(&mut self) -> Result<u16, FormatError> {
        self.take_array().map(u16::from_le_bytes)
    }

    /// Takes a little-endian `u32`.
    #[inline]
    fn take_u32_le(&mut self) -> Result<u32, FormatError> {
        self.take_array().map(u32::from_le_bytes)
    }

    /// Takes a little-endian `u64`.
    #[inline]
    fn take_u64_le(&mut self) -> Result<u64, FormatError> {
        self.take_array().map(u64::from_le_bytes)
    }

    /// Takes a byte that is 0 or 1. The error for any other value names `field`.
    #[inline]
    fn take_bool(&mut self, field: &'static str) -> Result<bool, FormatError> {
        match self.take_u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(FormatError::Invalid(field)),
        }
    }

    /// Takes a varint. Only the shortest encoding of a 64-bit number is valid.
    #[inline]
    fn take_varint(&mut self) -> Result<u64, FormatError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.take_u8()?;
            // Refuse bits beyond the 64th, and a last byte of 0, which would only be padding.
            if shift == 63 && byte > 1 || shift > 0 && byte == 0 {
                break;
            }
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(FormatError::Invalid("number"))
    }

    /// Takes a varint that must fit into `T`.
    #[inline]
    fn take_varint_as<T: TryFrom<u64>>(&mut self) -> Result<T, FormatError> {
        T::try_from(self.take_varint()?).map_err(|_| FormatError::Invalid("number"))
    }

    /// Takes a signed varint.
    #[inline]
    fn take_signed_varint(&mut self) -> Result<i64, FormatError> {
        let number = self.take_varint()?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    /// Takes the number of items that follow, as a varint. Each item has at least one byte, so a
    /// number above the remaining length is refused before memory is reserved for it.
    #[inline]
    fn take_count(&mut self) -> Result<usize, FormatError> {
        match self.take_varint()? {
            count if count <= self.remaining() as u64 => Ok(count as usize),
            _ => Err(FormatError::Truncated),
        }
    }

    /// Takes a blob whose length is a varint.
    #[inline]
    fn take_blob(&mut self) -> Result<Self, FormatError> {
        let length = self.take_count()?;
        self.take_bytes(length)
    }

    /// Takes a blob whose length is a `u16`.
    #[inline]
    fn take_blob_u16(&mut self) -> Result<Self, FormatError> {
        let length = self.take_u16_le()?;
        self.take_bytes(length as usize)
    }

    /// Takes a blob whose length is a `u32`.
    #[inline]
    fn take_blob_u32(&mut self) -> Result<Self, FormatError> {
        let length = self.take_u32_le()?;
        self.take_bytes(length as usize)
    }

    /// Checks that the whole input was taken.
    #[inline]
    fn check_end(&self) -> Result<(), FormatError> {
        match self.remaining() {
            0 => Ok(()),
            _ => Err(FormatError::Trailing),
        }
    }
}

impl ByteReader for &[u8] {
    #[inline]
    fn take_bytes(&mut self, length: usize) -> Result<Self, FormatError> {
        self.split_off(..length).ok_or(FormatError::Truncated)
    }
}

impl ByteReader for Bytes {
    #[inline]
    fn take_bytes(&mut self, length: usize) -> Result<Self, FormatError> {
        let bytes = (length <= self.len()).then(|| self.split_to(length));
        bytes.ok_or(FormatError::Truncated)
    }
}
