use std::time::Duration;

/// Why a text is not a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DurationError<'a> {
    /// A number is missing or malformed.
    Invalid,
    /// A number has no unit.
    MissingUnit,
    /// Go does not have this unit.
    UnknownUnit(&'a str),
    /// More than `i64::MAX` nanoseconds, which is about 292 years.
    TooLong,
}

/// Parses a Go duration such as `5s`, `1m30s` or `1.5h`. Negative durations become zero.
///
/// # Errors
///
/// The text of Go's `time.ParseDuration`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let nanos = parse_duration_nanos(text).map_err(|error| match error {
        DurationError::MissingUnit => format!("time: missing unit in duration {text:?}"),
        DurationError::UnknownUnit(unit) => {
            format!("time: unknown unit {unit:?} in duration {text:?}")
        }
        DurationError::Invalid | DurationError::TooLong => {
            format!("time: invalid duration {text:?}")
        }
    })?;
    Ok(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

/// Go's `time.ParseDuration`: nanoseconds, rounded towards zero.
///
/// # Errors
///
/// [`DurationError`].
pub fn parse_duration_nanos(text: &str) -> Result<i64, DurationError<'_>> {
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(DurationError::Invalid);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos: u128 = 0;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        nanos = nanos.saturating_add(to_nanos(number, unit)?);
        rest = tail;
    }
    let nanos = i64::try_from(nanos).map_err(|_| DurationError::TooLong)?;
    Ok(if text.starts_with('-') { -nanos } else { nanos })
}

/// Converts `number`, which has only digits and points, of `unit` to nanoseconds.
fn to_nanos<'a>(number: &str, unit: &'a str) -> Result<u128, DurationError<'a>> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return Err(DurationError::Invalid);
    }
    let scale: u128 = match unit {
        "ns" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "" => return Err(DurationError::MissingUnit),
        _ => return Err(DurationError::UnknownUnit(unit)),
    };
    let mut nanos = 0u128;
    for digit in whole.bytes() {
        nanos = nanos
            .saturating_mul(10)
            .saturating_add(u128::from(digit - b'0'));
    }
    nanos = nanos.saturating_mul(scale);
    let mut digit_nanos = scale;
    for digit in fraction.bytes() {
        digit_nanos /= 10;
        nanos = nanos.saturating_add(u128::from(digit - b'0').saturating_mul(digit_nanos));
    }
    Ok(nanos)
}

/// Formats a duration as Go's `Duration.String` does: `3.26ms`, `1m0.5s`, `2h0m0s`.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", fraction(nanos, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", fraction(nanos, 1_000_000)),
        _ => {
            let minutes = nanos / 60_000_000_000;
            let seconds = fraction(nanos % 60_000_000_000, 1_000_000_000);
            match minutes {
                0 => format!("{seconds}s"),
                1..60 => format!("{minutes}m{seconds}s"),
                _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
            }
        }
    }
}

/// `value / unit` in decimal without trailing zeros; `unit` is a power of ten.
fn fraction(value: u128, unit: u128) -> String {
    let (whole, part) = (value / unit, value % unit);
    if part == 0 {
        return whole.to_string();
    }
    let width = unit.ilog10() as usize;
    let digits = format!("{part:0width$}");
    format!("{whole}.{}", digits.trim_end_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_as_go_does() {
        for (text, expected) in [
            ("5s", Ok(5_000_000_000)),
            ("1m30s", Ok(90_000_000_000)),
            ("1.5h", Ok(5_400_000_000_000)),
            ("100ms", Ok(100_000_000)),
            ("1µs2ns", Ok(1_002)),
            ("0", Ok(0)),
            ("-3s", Ok(0)),
            ("1", Err("time: missing unit in duration \"1\"")),
            ("xx", Err("time: invalid duration \"xx\"")),
            ("", Err("time: invalid duration \"\"")),
            ("1d", Err("time: unknown unit \"d\" in duration \"1d\"")),
        ] {
            let parsed = parse_duration(text).map(|duration| duration.as_nanos());
            assert_eq!(parsed, expected.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn durations_are_printed_as_go_does() {
        for (nanos, expected) in [
            (0, "0s"),
            (999, "999ns"),
            (1_500, "1.5µs"),
            (3_267_903, "3.267903ms"),
            (5_000_569_276, "5.000569276s"),
            (60_000_000_000, "1m0s"),
            (7_384_010_000_000, "2h3m4.01s"),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(nanos)), expected);
        }
    }
}
