//! Decodes header blocks (RFC 7541, sections 5 and 6).

use super::TABLE_BYTES;
use super::huffman::decode_huffman;
use super::tables::Tables;
use crate::error::ConnectionError;
use crate::request_head::{Field, FieldName, RequestHead};

const TRUNCATED: ConnectionError = ConnectionError::compression("a header block is truncated");
const UNKNOWN_INDEX: ConnectionError =
    ConnectionError::compression("a header refers to a field that is not in the table");

#[derive(Default)]
pub(crate) struct Decoder {
    tables: Tables,
}

impl Decoder {
    /// Decodes a whole block. Fails once the decoded size exceeds `size_max`, because each byte can
    /// expand to 4 KiB.
    pub(crate) fn decode(
        &mut self,
        mut block: &[u8],
        head: &mut RequestHead,
        size_max: usize,
    ) -> Result<(), ConnectionError> {
        head.clear();
        while let Some(first) = block.first() {
            let field = match first {
                // An indexed field (section 6.1).
                0x80.. => {
                    let index = decode_integer(&mut block, 7)?;
                    let (field, bytes) = self.tables.get(index).ok_or(UNKNOWN_INDEX)?;
                    head.bytes.extend_from_slice(bytes);
                    field
                }
                // A literal that is added to the dynamic table (section 6.2.1).
                0x40.. => {
                    let start = head.bytes.len();
                    let field = self.decode_literal(&mut block, 6, &mut head.bytes)?;
                    self.tables.insert(field, &head.bytes[start..]);
                    field
                }
                // A new size of the dynamic table (section 6.3).
                0x20.. => {
                    let size = decode_integer(&mut block, 5)?;
                    if size > TABLE_BYTES || head.size() > 0 {
                        let reason = "a table size update is too large, or follows a field";
                        return Err(ConnectionError::compression(reason));
                    }
                    self.tables.resize(size);
                    continue;
                }
                // A literal that is not added to the table (sections 6.2.2 and 6.2.3).
                _ => self.decode_literal(&mut block, 4, &mut head.bytes)?,
            };
            head.add(field);
            if head.size() > size_max {
                return Err(ConnectionError::overload("the headers are far too large"));
            }
        }
        Ok(())
    }

    /// Appends name and value of a field whose value is in the block.
    fn decode_literal(
        &self,
        block: &mut &[u8],
        prefix_bits: u32,
        out: &mut Vec<u8>,
    ) -> Result<Field, ConnectionError> {
        let start = out.len();
        let name = match decode_integer(block, prefix_bits)? {
            0 => {
                decode_string(block, out)?;
                FieldName::of(&out[start..])
            }
            index => {
                let (field, bytes) = self.tables.get(index).ok_or(UNKNOWN_INDEX)?;
                out.extend_from_slice(&bytes[..field.name_bytes as usize]);
                field.name
            }
        };
        let value = out.len();
        decode_string(block, out)?;
        Ok(Field {
            name,
            is_permitted: name.permits(&out[value..]),
            name_bytes: (value - start) as u32,
            value_bytes: (out.len() - value) as u32,
        })
    }
}

/// Takes an integer that begins in the lowest `prefix_bits` of the first byte.
fn decode_integer(block: &mut &[u8], prefix_bits: u32) -> Result<usize, ConnectionError> {
    let mask = (1 << prefix_bits) - 1;
    let mut number = usize::from(*block.split_off_first().ok_or(TRUNCATED)?) & mask;
    if number < mask {
        return Ok(number);
    }
    // No valid index, size or length needs more bytes.
    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first().ok_or(TRUNCATED)?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(ConnectionError::compression(
        "an integer in a header block is too long",
    ))
}

fn decode_string(block: &mut &[u8], out: &mut Vec<u8>) -> Result<(), ConnectionError> {
    let is_huffman = block.first().is_some_and(|first| *first >= 0x80);
    let length = decode_integer(block, 7)?;
    let bytes = block.split_off(..length).ok_or(TRUNCATED)?;
    if !is_huffman {
        out.extend_from_slice(bytes);
    } else if !decode_huffman(bytes, out) {
        return Err(ConnectionError::compression(
            "a header has an invalid Huffman code",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(decoder: &mut Decoder, block: &[u8]) -> Result<RequestHead, ConnectionError> {
        let mut head = RequestHead::default();
        decoder.decode(block, &mut head, 1 << 20).map(|()| head)
    }

    #[test]
    fn the_requests_of_appendix_c4_are_decoded() {
        let mut decoder = Decoder::default();
        let first = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        decode(&mut decoder, first).unwrap();
        decode(
            &mut decoder,
            b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
        )
        .unwrap();
        let third = b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\
                      \x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf";
        let head = decode(&mut decoder, third).unwrap();
        assert!(head.is_valid_request());
        assert_eq!(head.scheme(), b"https");
        assert_eq!(head.path(), b"/index.html");
        assert_eq!(head.authority().unwrap(), b"www.example.com");
        let custom = (&b"custom-key"[..], &b"custom-value"[..]);
        assert_eq!(head.fields().collect::<Vec<_>>(), [custom]);
    }

    #[test]
    fn the_oldest_fields_are_evicted() {
        let mut decoder = Decoder::default();
        // Each counts 40 bytes, so 102 fit.
        for number in 0..2_000 {
            let value = format!("{number:07}");
            decode(&mut decoder, &[b"\x40\x01n\x07", value.as_bytes()].concat()).unwrap();
            if number >= 101 {
                // The newest field has index 62. After 0xff, the next byte is the index less 127.
                let oldest = decode(&mut decoder, &[0xff, 62 + 101 - 127]).unwrap();
                let expected = format!("{:07}", number - 101);
                assert_eq!(oldest.fields().next().unwrap().1, expected.as_bytes());
            }
        }
        let evicted = decode(&mut decoder, &[0xff, 62 + 102 - 127]);
        assert_eq!(evicted.unwrap_err(), UNKNOWN_INDEX);
        // A table size of zero (0x20) evicts even the newest field (0xbe).
        assert_eq!(
            decode(&mut decoder, b"\x20\xbe").unwrap_err(),
            UNKNOWN_INDEX
        );
    }
}
