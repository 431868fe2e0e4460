//! Strings in HPACK's Huffman code (RFC 7541, appendix B).
//!
//! The code is canonical: shorter codes come first, and codes of one length are consecutive numbers
//! in the order of their bytes. So the lengths define the whole code.

/// Code length of each byte in bits.
#[rustfmt::skip]
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28,
    28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6,
    5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5,
    6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23,
    24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23,
    21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25,
    19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23,
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];
const LENGTH_MAX: usize = 30;
/// Letters, digits and most punctuation have codes of at most this many bits.
const SHORT_BITS: usize = 8;

struct DecodingTables {
    /// Byte and code length for each value of the next [`SHORT_BITS`]; length 0 for a longer code.
    short: [(u8, u8); 1 << SHORT_BITS],
    /// For each length: the first code, and the position of its byte in `bytes`.
    first: [(u32, usize); LENGTH_MAX + 2],
    /// In the order of their codes.
    bytes: [u8; 256],
}

static DECODING_TABLES: DecodingTables = {
    let mut all = DecodingTables {
        short: [(0, 0); 1 << SHORT_BITS],
        first: [(0, 256); LENGTH_MAX + 2],
        bytes: [0; 256],
    };
    let (mut length, mut code, mut position) = (1, 0, 0);
    while length <= LENGTH_MAX {
        all.first[length] = (code, position);
        let mut byte = 0;
        while byte < 256 {
            if LENGTHS[byte] as usize == length {
                all.bytes[position] = byte as u8;
                // A short code fills all entries of `short` that begin with it.
                let mut suffix = 0;
                while length <= SHORT_BITS && suffix < 1 << (SHORT_BITS - length) {
                    let bits = (code as usize) << (SHORT_BITS - length) | suffix;
                    all.short[bits] = (byte as u8, length as u8);
                    suffix += 1;
                }
                (code, position) = (code + 1, position + 1);
            }
            byte += 1;
        }
        (length, code) = (length + 1, code << 1);
    }
    all
};

/// The byte whose code begins `bits`, and the length of that code. `None` for the code EOS.
fn first_byte(bits: u64) -> Option<(u8, usize)> {
    match DECODING_TABLES.short[(bits >> (64 - SHORT_BITS)) as usize] {
        (_, 0) => (SHORT_BITS + 1..=LENGTH_MAX).find_map(|length| {
            let (first, position) = DECODING_TABLES.first[length];
            let position = position + ((bits >> (64 - length)) as u32).checked_sub(first)? as usize;
            (position < DECODING_TABLES.first[length + 1].1)
                .then(|| (DECODING_TABLES.bytes[position], length))
        }),
        (byte, length) => Some((byte, usize::from(length))),
    }
}

/// Appends the decoded string to `decoded`. Returns whether the encoding is valid.
#[must_use]
pub fn decode_huffman(encoded: &[u8], decoded: &mut Vec<u8>) -> bool {
    // The highest `count` bits are input, and the others are zero.
    let (mut bits, mut count) = (0u64, 0);
    let mut input = encoded.iter();
    loop {
        while count <= 56
            && let Some(byte) = input.next()
        {
            bits |= u64::from(*byte) << (56 - count);
            count += 8;
        }
        // The last byte is padded with ones.
        if count < 8 && bits.leading_ones() as usize == count {
            return true;
        }
        match first_byte(bits) {
            Some((byte, length)) if length <= count => {
                decoded.push(byte);
                (bits, count) = (bits << length, count - length);
            }
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
        let mut decoded = Vec::new();
        decode_huffman(encoded, &mut decoded).then_some(decoded)
    }

    #[test]
    fn the_examples_of_the_rfc_are_decoded() {
        let host = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decode(host).unwrap(), b"www.example.com");
        assert_eq!(decode(b"\xa8\xeb\x10\x64\x9c\xbf").unwrap(), b"no-cache");
        assert_eq!(decode(b"").unwrap(), b"");
    }

    #[test]
    fn the_longest_codes_are_decoded() {
        assert_eq!(decode(b"\xff\xc7").unwrap(), [0]);
        assert_eq!(decode(b"\xff\xff\xff\xf3").unwrap(), [10]);
        assert_eq!(decode(b"\xff\xff\xff\xfb").unwrap(), [22]);
        assert_eq!(decode(b"\xff\xff\xfb\xbf").unwrap(), [255]);
    }

    #[test]
    fn wrong_padding_and_the_end_symbol_are_invalid() {
        assert_eq!(decode(b"\x1f").unwrap(), b"a");
        for invalid in [&b"\x18"[..], b"\x1f\xff", b"\xff", b"\xff\xff\xff\xff"] {
            assert_eq!(decode(invalid), None, "{invalid:x?}");
        }
    }
}
