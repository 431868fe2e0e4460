//! The stored form of a row: `version u8 | flags u8 | create varint | version varint | lease zigzag
//! | key len varint | value len varint | [writer varint] | key | value`.
//!
//! The header comes first, so that an index rebuild never reads values. Blocks
//! have their own checksums. The checks here find records that are intact, but were not written by
//! this program.

use crate::types::{Revision, Row};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError, varint_len, zigzag};

const RECORD_VERSION: u8 = 1;
const FLAG_TOMBSTONE: u8 = 1;
/// The record has a writer, which is not 0.
const FLAG_WRITER: u8 = 2;
const WRONG_LENGTH: &str = "record length does not match its key and value";

/// Records of at least this size keep the buffer that they were read in. Smaller ones are copied,
/// because a slice would keep a whole read buffer in memory while the row is cached or queued.
const COPY_BELOW_BYTES: usize = 16 * 1024;

/// A row without its value, as needed to rebuild the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowHeader {
    /// When the row was written.
    pub revision: Revision,
    /// The changed key.
    pub key: Bytes,
    /// `main` of the first put since the key was last deleted; 0 for a tombstone.
    pub create_revision: i64,
    /// Puts since the key was last deleted, from 1; 0 for a tombstone.
    pub version: i64,
    /// The lease the key is attached to, 0 for none.
    pub lease: i64,
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// See [`Row::writer`].
    pub writer: u64,
    /// Length of the value.
    pub value_bytes: u64,
}

impl RowHeader {
    /// The header of `row`, sharing its key.
    pub fn of(row: &Row) -> RowHeader {
        RowHeader {
            revision: row.revision,
            key: row.key.clone(),
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            tombstone: row.tombstone,
            writer: row.writer,
            value_bytes: row.value.len() as u64,
        }
    }
}

/// The stored form of a row, without its revision.
pub fn encode(row: &Row) -> Bytes {
    let numbers = [
        row.create_revision as u64,
        row.version as u64,
        zigzag(row.lease),
        row.key.len() as u64,
        row.value.len() as u64,
        row.writer,
    ];
    let (numbers, flags) = match row.writer {
        0 => (&numbers[..numbers.len() - 1], 0),
        _ => (&numbers[..], FLAG_WRITER),
    };
    // The exact size, because the engine's buffer and the cache keep this allocation.
    let head = 2 + numbers.iter().map(|n| varint_len(*n)).sum::<usize>();
    let mut out = BytesMut::with_capacity(head + row.key.len() + row.value.len());
    out.put_u8(RECORD_VERSION);
    out.put_u8(flags | if row.tombstone { FLAG_TOMBSTONE } else { 0 });
    for number in numbers {
        out.put_varint(*number);
    }
    out.extend_from_slice(&row.key);
    out.extend_from_slice(&row.value);
    out.freeze()
}

/// Decodes a complete row from a record that may be a slice of a larger buffer. The error says what
/// is wrong with the record.
pub(crate) fn decode(revision: Revision, record: &Bytes) -> Result<Row, &'static str> {
    decode_sharing(revision, &detached(record))
}

/// Decodes a whole row whose key and value are parts of `record`.
pub(super) fn decode_sharing(revision: Revision, record: &Bytes) -> Result<Row, &'static str> {
    let head = decode_head(record)?;
    let value_start = head.key_start + head.key_len;
    if (record.len() - value_start) as u64 != head.value_len {
        return Err(WRONG_LENGTH);
    }
    Ok(Row {
        revision,
        key: record.slice(head.key_start..value_start),
        value: record.slice(value_start..),
        create_revision: head.create_revision,
        version: head.version,
        lease: head.lease,
        tombstone: head.tombstone,
        writer: head.writer,
    })
}

/// The beginning of a record that [`decode_header`] needs.
pub(super) fn without_value(record: &[u8]) -> Result<&[u8], &'static str> {
    let head = decode_head(record)?;
    Ok(&record[..head.key_start + head.key_len])
}

/// Decodes all but the value. The key is copied, because an index keeps it for a long time.
pub(super) fn decode_header(revision: Revision, record: &[u8]) -> Result<RowHeader, &'static str> {
    let head = decode_head(record)?;
    Ok(RowHeader {
        revision,
        key: Bytes::copy_from_slice(&record[head.key_start..head.key_start + head.key_len]),
        create_revision: head.create_revision,
        version: head.version,
        lease: head.lease,
        tombstone: head.tombstone,
        writer: head.writer,
        value_bytes: head.value_len,
    })
}

/// Copies a small record, so that it does not keep a larger buffer in memory.
fn detached(record: &Bytes) -> Bytes {
    if record.len() < COPY_BELOW_BYTES {
        Bytes::copy_from_slice(record)
    } else {
        record.clone()
    }
}

struct Head {
    create_revision: i64,
    version: i64,
    lease: i64,
    tombstone: bool,
    writer: u64,
    key_start: usize,
    key_len: usize,
    value_len: u64,
}

/// Checks a record up to its value. Afterwards `key_start + key_len <= record.len()`.
fn decode_head(record: &[u8]) -> Result<Head, &'static str> {
    let &[version, flags, ref rest @ ..] = record else {
        return Err("record is shorter than its header");
    };
    if version != RECORD_VERSION {
        return Err("unknown record version");
    }
    if flags & !(FLAG_TOMBSTONE | FLAG_WRITER) != 0 {
        return Err("unknown record flags");
    }
    let mut rest = rest;
    let reason = |error| match error {
        FormatError::Truncated => "record is truncated",
        _ => "number out of range",
    };
    let create_revision = rest.take_varint_as().map_err(reason)?;
    let version = rest.take_varint_as().map_err(reason)?;
    let lease = rest.take_signed_varint().map_err(reason)?;
    let key_len = rest.take_varint().map_err(reason)?;
    let value_len = rest.take_varint().map_err(reason)?;
    let writer = match flags & FLAG_WRITER {
        0 => 0,
        _ => match rest.take_varint().map_err(reason)? {
            0 => return Err("record has writer 0"),
            writer => writer,
        },
    };
    if key_len > rest.len() as u64 {
        return Err(WRONG_LENGTH);
    }
    Ok(Head {
        create_revision,
        version,
        lease,
        tombstone: flags & FLAG_TOMBSTONE != 0,
        writer,
        value_len,
        key_start: record.len() - rest.len(),
        key_len: usize::try_from(key_len).map_err(|_| "key length out of range")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row() -> Row {
        Row {
            revision: Revision { main: 7, sub: 3 },
            key: Bytes::from_static(b"key"),
            value: Bytes::from(vec![9; 300]),
            create_revision: 5,
            version: 2,
            lease: i64::MIN,
            tombstone: false,
            writer: 0,
        }
    }

    #[test]
    fn rows_survive_encoding() {
        let tombstone = Row {
            value: Bytes::new(),
            create_revision: 0,
            version: 0,
            lease: 0,
            tombstone: true,
            ..row()
        };
        let big = Row {
            value: Bytes::from(vec![1; COPY_BELOW_BYTES * 2]),
            lease: -1,
            writer: u64::MAX,
            ..row()
        };
        for row in [row(), tombstone, big] {
            let record = encode(&row);
            assert_eq!(decode(row.revision, &record).unwrap().writer, row.writer);
            assert_eq!(decode(row.revision, &record).unwrap(), row);
            assert_eq!(decode_sharing(row.revision, &record).unwrap(), row);
            assert_eq!(
                decode_header(row.revision, &record).unwrap(),
                RowHeader::of(&row)
            );
        }
    }

    #[test]
    fn a_truncated_or_altered_record_is_refused() {
        let record = encode(&row());
        for end in 0..record.len() {
            assert!(decode(row().revision, &record.slice(..end)).is_err());
        }
        let mut longer = record.to_vec();
        longer.push(0);
        assert!(decode(row().revision, &longer.into()).is_err());
        for byte in 0..12 {
            for bit in 0..8 {
                let mut bytes = record.to_vec();
                bytes[byte] ^= 1 << bit;
                let _ = decode(row().revision, &bytes.into());
            }
        }
        assert!(decode(row().revision, &Bytes::from_static(&[1, 0, 255, 255, 255])).is_err());
        assert!(decode(row().revision, &Bytes::from_static(&[2, 0, 0, 0, 0, 0, 0])).is_err());
        assert!(decode(row().revision, &Bytes::from_static(&[1, 2, 0, 0, 0, 0, 0])).is_err());
    }
}
