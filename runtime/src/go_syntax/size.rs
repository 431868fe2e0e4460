/// Formats a size in bytes like etcdctl: decimal units, with one decimal place below ten (`25 kB`,
/// `2.1 GB`).
pub fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let exponent = bytes.ilog(1000) as usize;
    let scaled = bytes as f64 / 1000f64.powi(exponent as i32);
    let rounded = (scaled * 10.0 + 0.5).floor() / 10.0;
    // A u64 has at most 7 groups of three digits.
    let unit = UNITS.get(exponent).copied().unwrap_or_default();
    if rounded < 10.0 {
        format!("{rounded:.1} {unit}")
    } else {
        format!("{rounded:.0} {unit}")
    }
}

/// Parses a number of bytes. As in Kubernetes, `2G` is decimal and `2Gi` is binary. A `B` may
/// follow, so that the output of [`human_size`] is valid. A part of a byte is dropped.
///
/// # Errors
///
/// The text is no size, or the size does not fit into an `int64`.
pub fn parse_size(text: &str) -> Result<i64, String> {
    let bytes = text.parse::<i64>().ok().or_else(|| parse_with_unit(text));
    bytes.ok_or_else(|| "expected a size such as 4096, 500M or 2Gi".to_owned())
}

fn parse_with_unit(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let unit = unit.trim_start();
    let unit = unit.strip_suffix('B').unwrap_or(unit);
    let (base, prefix) = match unit.strip_suffix('i') {
        Some(prefix) => (1024_u128, prefix),
        None => (1000, unit),
    };
    let exponent = match prefix {
        "" if unit.is_empty() => 0,
        "k" | "K" => 1,
        "M" => 2,
        "G" => 3,
        "T" => 4,
        "P" => 5,
        "E" => 6,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    i64::try_from(digits.checked_mul(base.pow(exponent))? / divisor).ok()
}

#[cfg(test)]
mod tests {
    use super::{human_size, parse_size};

    #[test]
    fn a_size_may_have_a_decimal_or_a_binary_unit() {
        for (text, bytes) in [
            ("-1", -1),
            ("9223372036854775807", i64::MAX),
            ("7B", 7),
            ("500M", 500_000_000),
            ("2.1 GB", 2_100_000_000),
            ("2Gi", 2 << 30),
            ("1.5KiB", 1536),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "Gi", "1.5", "1i", "1m", "-1G", "1.2.3G", "8Ei", "2Gé"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_decimal() {
        for (bytes, expected) in [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1000, "1.0 kB"),
            (16_384, "16 kB"),
            (20_480, "20 kB"),
            (2_147_483_648, "2.1 GB"),
            (u64::MAX, "18 EB"),
        ] {
            assert_eq!(human_size(bytes), expected);
        }
    }
}
