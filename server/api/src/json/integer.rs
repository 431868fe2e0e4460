//! Integers in any notation of JSON numbers: `60`, `60.0`, `6e1`.

/// No integer of 64 bits has more digits.
const DIGITS_MAX: usize = 20;

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The exact value of a JSON number; `None` if it is no such number, no integer, or far too large.
pub(crate) fn parse(text: &str) -> Option<i128> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    if !is_digits(whole) || !is_digits(fraction) || (whole.len() > 1 && whole.starts_with('0')) {
        return None;
    }
    let exponent: i32 = exponent.parse().ok()?;
    // The number of digits before the decimal point, once the exponent has moved it.
    let point = whole.len() as i64 + i64::from(exponent);
    let mut value = 0_i128;
    for (position, digit) in (1..).zip(whole.bytes().chain(fraction.bytes())) {
        if digit != b'0' {
            let power = u32::try_from(point - position).ok()?;
            if power as usize >= DIGITS_MAX {
                return None;
            }
            value += i128::from(digit - b'0') * 10_i128.pow(power);
        }
    }
    Some(sign * value)
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn every_notation_of_an_integer_is_exact() {
        for (text, value) in [
            ("0", 0),
            ("-0.0e9", 0),
            ("1.0", 1),
            ("6e1", 60),
            ("6E+1", 60),
            ("1200e-2", 12),
            ("0.05e2", 5),
            ("-9223372036854775808", i64::MIN.into()),
            ("1.8446744073709551615e19", u64::MAX.into()),
        ] {
            assert_eq!(parse(text), Some(value), "{text}");
        }
        for text in [
            "",
            "-",
            "1.5",
            "1e-1",
            " 1",
            "1 ",
            "+1",
            "01",
            "1.",
            ".1",
            "1e",
            "0x1",
            "NaN",
            "1e20",
            "1e99999999999",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
