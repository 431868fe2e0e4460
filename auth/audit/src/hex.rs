//! Lower-case hexadecimal. Each value has exactly one valid encoding.

pub(crate) use hex::encode;

/// Appends the digits without a temporary string: every record has several such fields.
pub(crate) fn push(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    // Encoding fails only if the slice has the wrong length, and it was just resized.
    let _ = hex::encode_to_slice(bytes, &mut out[start..]);
}

/// Parses exactly `2 * N` lower-case digits.
pub(crate) fn parse<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    let has_upper_case = text.bytes().any(|digit| digit.is_ascii_uppercase());
    (!has_upper_case).then_some(bytes)
}

/// Reads the UID of a tenant.
pub(crate) fn parse_uid(text: &str) -> Option<u128> {
    parse(text).map(u128::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lower_case_digits_of_the_exact_length_are_parsed() {
        assert_eq!(encode([0, 0x9f, 0xff]), "009fff");
        assert_eq!(parse("009fff"), Some([0, 0x9f, 0xff]));
        for wrong in ["009ff", "009fff0", "009FFF", "009ffg", "+09fff"] {
            assert_eq!(parse::<3>(wrong), None, "{wrong}");
        }
    }
}
