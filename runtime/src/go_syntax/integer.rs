use std::num::IntErrorKind;

use super::quote;

/// Parses an `int64` in base `radix`.
///
/// # Errors
///
/// The text of Go's `strconv.ParseInt`.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| {
        let reason = match error.kind() {
            IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
            _ => "invalid syntax",
        };
        format!(
            "strconv.ParseInt: parsing {}: {reason}",
            quote(text.as_bytes())
        )
    })
}

/// Equivalent to Go's `strconv.ParseInt` with base 0: accepts `0x`, `0o`, `0b`, a leading zero for
/// octal, and `_` between digits.
///
/// # Errors
///
/// [`IntErrorKind::InvalidDigit`] for invalid syntax, or an overflow.
pub fn parse_int_literal(text: &str) -> Result<i64, IntErrorKind> {
    let (negative, digits) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let (radix, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    // Go permits `_` only between digits and after a base prefix.
    let digits = if radix == 10 {
        digits
    } else {
        digits.strip_prefix('_').unwrap_or(digits)
    };
    if digits.starts_with('_') || digits.ends_with('_') || digits.contains("__") {
        return Err(IntErrorKind::InvalidDigit);
    }
    let digits = digits.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(IntErrorKind::InvalidDigit);
    }
    let signed = if negative {
        format!("-{digits}")
    } else {
        digits
    };
    i64::from_str_radix(&signed, radix).map_err(|error| *error.kind())
}

/// Parses a boolean flag value.
///
/// # Errors
///
/// The text of Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(format!(
            "strconv.ParseBool: parsing {}: invalid syntax",
            quote(text.as_bytes())
        )),
    }
}
