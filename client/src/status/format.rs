//! Numbers, sizes and times for reading.

use std::time::{SystemTime, UNIX_EPOCH};

use time::{OffsetDateTime, macros::format_description};

/// A whole number with separators: `1,000,000`.
pub fn number(value: impl Into<i128>) -> String {
    let value = value.into();
    let digits = value.unsigned_abs().to_string();
    let mut text = String::from(if value < 0 { "-" } else { "" });
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A measured number: with one decimal if it is small.
pub fn rounded(value: f64) -> String {
    match value.abs() < 9.95 {
        true => format!("{value:.1}").trim_end_matches(".0").to_owned(),
        false => number(value.round() as i64),
    }
}

/// A size in its largest binary unit: `1.5 MiB`.
pub fn bytes(count: f64) -> String {
    let mut scaled = count;
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if scaled.abs() < 1024.0 {
            return format!("{} {unit}", rounded(scaled));
        }
        scaled /= 1024.0;
    }
    format!("{} TiB", rounded(scaled))
}

/// A duration in its largest sensible unit.
pub fn seconds(seconds: f64) -> String {
    let (size, unit) = match seconds {
        ..1.0 => (0.001, "ms"),
        ..120.0 => (1.0, "s"),
        ..7_200.0 => (60.0, "min"),
        ..172_800.0 => (3_600.0, "h"),
        ..63_072_000.0 => (86_400.0, "days"),
        _ => (31_536_000.0, "years"),
    };
    format!("{} {unit}", rounded(seconds / size))
}

/// Seconds since 1970.
pub fn unix(time: SystemTime) -> f64 {
    (time.duration_since(UNIX_EPOCH)).map_or(0.0, |since| since.as_secs_f64())
}

/// The current time in seconds since 1970.
pub fn now() -> f64 {
    unix(SystemTime::now())
}

/// A time as RFC 3339 in UTC, without the zone: `2026-11-20T10:15:00`.
pub fn timestamp(unix: f64) -> String {
    let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]");
    let time = OffsetDateTime::from_unix_timestamp(unix as i64).ok();
    (time.and_then(|time| time.format(form).ok())).unwrap_or_default()
}

/// The day of a time in UTC: `2026-11-20`.
pub fn date(unix: f64) -> String {
    timestamp(unix).chars().take(10).collect()
}
