//! Formats points in time.

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Formats Unix seconds as `2026-01-31T23:59:59Z`. Times before the year 0 or after 9999 stay
/// numbers.
pub(crate) fn text(unix_seconds: i64) -> String {
    OffsetDateTime::from_unix_timestamp(unix_seconds)
        .ok()
        .and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| unix_seconds.to_string())
}

#[cfg(test)]
mod tests {
    use super::text;

    #[test]
    fn any_unix_time_can_be_formatted() {
        for (seconds, expected) in [
            (0, "1970-01-01T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (253_402_300_799, "9999-12-31T23:59:59Z"),
            (253_402_300_800, "253402300800"),
            (-62_167_219_201, "-62167219201"),
            (i64::MAX, "9223372036854775807"),
        ] {
            assert_eq!(text(seconds), expected);
        }
    }
}
