//! Finds the `:authority` header in an HPACK header block (RFC 7541).

use holdfast_http2::decode_huffman;
use http::uri::Authority;

/// Index of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY_NAME: &[u8] = b":authority";

/// Result of the search for `:authority`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// No authority, or a valid one.
    Nothing,
    /// An invalid authority; the header block with a valid one in its place.
    Replaced(Vec<u8>),
}

/// Searches one frame's part of a header block. The replacement is as long as the original, so that
/// both sides compute the same size of HPACK's dynamic table.
pub(super) fn look(block: &[u8]) -> Found {
    let mut reader = Reader { block, at: 0 };
    let mut replaced = Vec::new();
    let mut copied = 0;
    // The HTTP library reports truncated and invalid blocks.
    while let Some(literal) = reader.next_literal() {
        let Some(authority) = literal.filter(|literal| literal.is_authority) else {
            continue;
        };
        let Some(value) = authority.value.decoded() else {
            break;
        };
        if value.is_empty() || Authority::try_from(value.as_slice()).is_ok() {
            continue;
        }
        replaced.extend_from_slice(&block[copied..authority.value_at]);
        put_length(value.len(), &mut replaced);
        replaced.resize(replaced.len() + value.len(), b'x');
        copied = reader.at;
    }
    if copied == 0 {
        return Found::Nothing;
    }
    replaced.extend_from_slice(&block[copied..]);
    Found::Replaced(replaced)
}

/// A header whose value is in the block, not in a table.
struct Literal<'a> {
    is_authority: bool,
    value: Text<'a>,
    value_at: usize,
}

struct Text<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

impl Text<'_> {
    fn decoded(&self) -> Option<Vec<u8>> {
        if self.is_huffman {
            let mut decoded = Vec::new();
            decode_huffman(self.bytes, &mut decoded).then_some(decoded)
        } else {
            Some(self.bytes.to_vec())
        }
    }
}

struct Reader<'a> {
    block: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// The next header: `None` at the end, `Some(None)` if the value is in a table.
    fn next_literal(&mut self) -> Option<Option<Literal<'a>>> {
        let first = *self.block.get(self.at)?;
        let name_bits = match first {
            0x80.. => {
                self.number(7)?;
                return Some(None);
            }
            0x40..0x80 => 6,
            0x20..0x40 => {
                self.number(5)?;
                return Some(None);
            }
            _ => 4,
        };
        let name = self.number(name_bits)?;
        let is_authority = match name {
            0 => self.text()?.decoded().as_deref() == Some(AUTHORITY_NAME),
            index => index == AUTHORITY_INDEX,
        };
        let value_at = self.at;
        let value = self.text()?;
        Some(Some(Literal {
            is_authority,
            value,
            value_at,
        }))
    }

    fn text(&mut self) -> Option<Text<'a>> {
        let is_huffman = self.block.get(self.at)? & 0x80 != 0;
        let length = self.number(7)?;
        let end = self.at.checked_add(length)?;
        let bytes = self.block.get(self.at..end)?;
        self.at = end;
        Some(Text { is_huffman, bytes })
    }

    /// Decodes an integer with a prefix of `bits` bits (section 5.1).
    fn number(&mut self, bits: u32) -> Option<usize> {
        let most = (1usize << bits) - 1;
        let mut number = usize::from(*self.block.get(self.at)?) & most;
        self.at += 1;
        if number < most {
            return Some(number);
        }
        for shift in [0, 7, 14, 21] {
            let byte = *self.block.get(self.at)?;
            self.at += 1;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }
}

/// Writes the length of a string without Huffman code.
fn put_length(length: usize, out: &mut Vec<u8>) {
    const MOST: usize = 0x7f;
    if length < MOST {
        out.push(length as u8);
        return;
    }
    out.push(MOST as u8);
    let mut rest = length - MOST;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A typical request: method, scheme and path before the authority, another header after it.
    fn block(authority: &[u8]) -> Vec<u8> {
        let mut block = vec![0x83, 0x86, 0x44, 2, b'/', b'a'];
        block.extend_from_slice(authority);
        block.extend_from_slice(&[0x40, 1, b'n', 1, b'v']);
        block
    }

    fn plain(value: &str) -> Vec<u8> {
        let mut authority = vec![0x41];
        put_length(value.len(), &mut authority);
        authority.extend_from_slice(value.as_bytes());
        authority
    }

    #[test]
    fn good_authorities_stay() {
        for value in ["localhost:2379", "[::1]:2379", "10.0.0.1", ""] {
            assert_eq!(look(&block(&plain(value))), Found::Nothing, "{value}");
        }
        // www.example.com in Huffman code.
        let coded = [
            0x41, 0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff,
        ];
        assert_eq!(look(&block(&coded)), Found::Nothing);
        assert_eq!(look(&[0xbe, 0xbf]), Found::Nothing);
    }

    #[test]
    fn others_are_replaced_by_one_of_their_length() {
        let long = format!("#initially=[{}]", "http://10.0.0.1:2379;".repeat(20));
        for value in [
            "10.0.0.1:2379,10.0.0.2:2379",
            "/run/holdfast.sock",
            "a b",
            &long,
        ] {
            let expected = block(&plain(&"x".repeat(value.len())));
            let found = look(&block(&plain(value)));
            assert_eq!(found, Found::Replaced(expected), "{value}");
        }
        // Two headers with a literal name and a value that must never be indexed.
        let named = b"\x10\x0a:authority\x03a b";
        let twice = [&named[..], named].concat();
        let expected = [&b"\x10\x0a:authority\x03xxx"[..]; 2].concat();
        assert_eq!(look(&twice), Found::Replaced(expected));
    }

    #[test]
    fn what_is_cut_off_is_left_as_it_is() {
        let whole = block(&plain("a b"));
        for end in 0..whole.len() {
            match look(&whole[..end]) {
                Found::Nothing => assert!(end < 11, "{end}"),
                Found::Replaced(block) => assert_eq!(block.len(), end),
            }
        }
        assert_eq!(look(&[0x7f, 0xff, 0xff, 0xff, 0xff, 0xff]), Found::Nothing);
    }
}
