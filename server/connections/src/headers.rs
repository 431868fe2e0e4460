//! Checks of request headers before authentication. They depend on no state of the server, so that
//! the fuzz targets can call them alone.

use holdfast_config::Allowed;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Uri};
use std::time::Duration;

/// Whether every host named by a request is allowed.
pub fn host_permitted(parts: &Parts, allowed: &Allowed) -> bool {
    if *allowed == Allowed::Any {
        return true;
    }
    let mut hosts = named_hosts(&parts.uri, &parts.headers).peekable();
    hosts.peek().is_some() && hosts.all(|host| host.is_some_and(|host| allowed.permits(host)))
}

/// The hosts that a request names in `Host` and `:authority`, without ports. `None` stands for a
/// header that is not text.
pub fn named_hosts<'a>(
    uri: &'a Uri,
    headers: &'a HeaderMap,
) -> impl Iterator<Item = Option<&'a str>> {
    let authority = uri.authority().map(|authority| authority.as_str());
    let headers = headers.get_all(HOST).iter();
    headers
        .map(|value| value.to_str().ok())
        .chain(authority.map(Some))
        .map(|host| host.map(without_port))
}

/// The host of `host:port`, without brackets; the whole text if it does not have this form.
fn without_port(host: &str) -> &str {
    let (name, port) = match host.strip_prefix('[').map(|rest| rest.split_once(']')) {
        Some(Some((ip, ""))) => return ip,
        Some(Some((ip, rest))) => (ip, rest.strip_prefix(':')),
        Some(None) => (host, None),
        None => match host.rsplit_once(':') {
            Some((name, port)) if !name.contains(':') => (name, Some(port)),
            _ => (host, None),
        },
    };
    match port {
        Some(port) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
}

/// The value of `Access-Control-Allow-Origin` for a request of this origin; `None` if browsers must
/// not read the response there.
pub fn allowed_origin(cors: &Allowed, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    match cors {
        Allowed::Any => Some(HeaderValue::from_static("*")),
        Allowed::Only(_) => {
            let origin = origin?;
            let permitted = origin.to_str().is_ok_and(|text| cors.permits(text));
            permitted.then(|| origin.clone())
        }
    }
}

/// The longest text accepted as an API version.
const API_VERSION_BYTES_MAX: usize = 16;

/// Whether the value of the header `client-api-version` is a version such as `3`, `3.7` or `3.7.1`:
/// up to three numbers.
pub fn is_api_version(text: &[u8]) -> bool {
    text.len() <= API_VERSION_BYTES_MAX
        && text.split(|byte| *byte == b'.').count() <= 3
        && text
            .split(|byte| *byte == b'.')
            .all(|part| !part.is_empty() && part.iter().all(u8::is_ascii_digit))
}

/// The error for a value that [`parse_timeout`] refuses.
pub const INVALID_TIMEOUT: &str =
    "invalid grpc-timeout: expected at most 8 digits and one of H, M, S, m, u, n";

/// The value of the header `grpc-timeout`: at most eight digits and a unit.
pub fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last()?;
    if !(1..=8).contains(&digits.len()) {
        return None;
    }
    let add = |count: u64, digit: &u8| {
        let digit = char::from(*digit).to_digit(10)?;
        Some(10 * count + u64::from(digit))
    };
    let count = digits.iter().try_fold(0, add)?;
    match unit {
        b'H' => Some(Duration::from_secs(3600 * count)),
        b'M' => Some(Duration::from_secs(60 * count)),
        b'S' => Some(Duration::from_secs(count)),
        b'm' => Some(Duration::from_millis(count)),
        b'u' => Some(Duration::from_micros(count)),
        b'n' => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        for text in ["1H", "60M", "3600S", "03600000m"] {
            let timeout = parse_timeout(text.as_bytes());
            assert_eq!(timeout, Some(Duration::from_secs(3600)), "{text}");
        }
        assert_eq!(parse_timeout(b"7u"), parse_timeout(b"7000n"));
        for text in ["", "S", "1", "1s", "+1S", "-1S", "1.5S", "123456789n"] {
            assert_eq!(parse_timeout(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn a_port_and_brackets_are_not_part_of_a_host() {
        for (given, host) in [
            ("db.example", "db.example"),
            ("db.example:2379", "db.example"),
            ("db.example:", "db.example"),
            ("[::1]", "::1"),
            ("[::1]:2379", "::1"),
            ("::1", "::1"),
        ] {
            assert_eq!(without_port(given), host, "{given}");
        }
        // Invalid hosts that only begin or end like an allowed one.
        for invalid_host in [
            "[db.example].evil.example",
            "[db.example]:2379.evil.example",
            "[db.example",
            "db.example:80@evil.example",
            "a:db.example:80",
        ] {
            assert_eq!(without_port(invalid_host), invalid_host);
        }
    }
}
