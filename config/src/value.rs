//! Parses the values of settings. The syntax is Go's, as in etcd; the error messages are ours.

use std::num::IntErrorKind;
use std::time::Duration;

use holdfast_runtime::go_syntax::{self, DurationError};

/// Equivalent to Go's `strconv.ParseBool`.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    go_syntax::parse_bool(text).map_err(|_| "expected true or false".to_owned())
}

/// An integer in any of Go's bases.
pub(crate) fn parse_int(text: &str) -> Result<i64, String> {
    go_syntax::parse_int_literal(text).map_err(|error| match error {
        IntErrorKind::InvalidDigit => "expected a whole number".to_owned(),
        _ => "the number does not fit in 64 bits".to_owned(),
    })
}

/// Equivalent to Go's `time.ParseDuration` for non-negative durations: `100ms`, `1h30m`, `1.5s`,
/// `0`.
///
/// # Errors
/// The expected format.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let reason = match go_syntax::parse_duration_nanos(text).map(u64::try_from) {
        Ok(Ok(nanos)) => return Ok(Duration::from_nanos(nanos)),
        Ok(Err(_)) => "a duration cannot be negative",
        Err(DurationError::MissingUnit) => "the unit is missing (ns, us, ms, s, m or h)",
        Err(DurationError::TooLong) => "the duration is longer than 292 years",
        Err(_) => "expected a duration such as 100ms, 5s or 1h30m",
    };
    Err(reason.to_owned())
}

/// Splits a comma-separated list into trimmed items. Removes empty items and duplicates.
pub(crate) fn parse_list(text: &str) -> Vec<String> {
    let mut items: Vec<String> = Vec::new();
    for item in text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
    {
        if !items.iter().any(|known| known == item) {
            items.push(item.to_owned());
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_in_go_syntax() {
        for (text, expected_nanos) in [
            ("0", Some(0)),
            ("0s", Some(0)),
            ("100ms", Some(100_000_000)),
            ("1h30m", Some(5_400_000_000_000)),
            ("5m0s", Some(300_000_000_000)),
            ("1.5s", Some(1_500_000_000)),
            (".5s", Some(500_000_000)),
            ("+2h", Some(7_200_000_000_000)),
            ("7us", Some(7_000)),
            ("7\u{b5}s", Some(7_000)),
            ("600000000000ns", Some(600_000_000_000)),
            ("9223372036854775807ns", Some(i64::MAX as u64)),
            ("9223372036854775808ns", None),
            ("99999999999999999999999999999999999999999999h", None),
            ("5", None),
            ("", None),
            ("+", None),
            ("-1s", None),
            ("1d", None),
            ("1..5s", None),
            (".s", None),
            ("s", None),
            ("1h ", None),
        ] {
            assert_eq!(
                parse_duration(text).ok(),
                expected_nanos.map(Duration::from_nanos),
                "{text:?}"
            );
        }
    }

    #[test]
    fn integers_in_go_syntax() {
        for (text, expected) in [
            ("0", Some(0)),
            ("10", Some(10)),
            ("-7", Some(-7)),
            ("+7", Some(7)),
            ("0x10", Some(16)),
            ("0X_1f", Some(31)),
            ("010", Some(8)),
            ("0o17", Some(15)),
            ("0b101", Some(5)),
            ("1_000_000", Some(1_000_000)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("", None),
            ("-", None),
            ("--1", None),
            ("-+1", None),
            ("0x", None),
            ("08", None),
            ("1_", None),
            ("_1", None),
            ("1__0", None),
            ("1.0", None),
            ("1e3", None),
            ("ten", None),
        ] {
            assert_eq!(parse_int(text).ok(), expected, "{text:?}");
        }
    }
}
