//! HTTP headers of unauthenticated requests. Input: the URL (u8 length), then headers, each with
//! its name (one byte) and value (u8 length).
//!
//! * The token comes from the header `token`, or else from `authorization`, and is visible ASCII.
//! * With a list of allowed hosts, a request must name a host, and every name in it must be listed.
//! * With a list of allowed origins, no other origin is accepted, and an accepted one is returned
//!   unchanged.
//! * A counted API version is short and consists of digits and dots.
//! * The path of a page with an access policy has only one possible interpretation.

use crate::input::Input;
use holdfast_auth::http_policy;
use holdfast_config::Allowed;
use holdfast_connections::headers::{allowed_origin, host_permitted, is_api_version};
use holdfast_login::token_of;
use http::request::Parts;
use http::{HeaderName, HeaderValue, Request, Uri};

const NAMES: [&str; 6] = [
    "host",
    "origin",
    "token",
    "authorization",
    "client-api-version",
    "hasleader",
];
const HOSTS: [&str; 3] = ["db.example", "10.0.0.1", "::1"];
const ORIGIN: &str = "https://ui.example";

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let Ok(uri) = Uri::try_from(input.short()) else {
        return false;
    };
    let Ok(request) = Request::get(uri).body(()) else {
        return false;
    };
    let (mut parts, ()) = request.into_parts();
    while !input.is_empty() {
        let name = NAMES[usize::from(input.u8()) % NAMES.len()];
        let Ok(value) = HeaderValue::from_bytes(input.short()) else {
            return false;
        };
        parts.headers.append(HeaderName::from_static(name), value);
    }
    check_token(&parts);
    let is_permitted = check_host(&parts);
    check_origin(parts.headers.get("origin"));
    if let Some(version) = parts.headers.get("client-api-version") {
        let version = version.as_bytes();
        if is_api_version(version) {
            assert!(version.len() <= 16);
            assert!(version.iter().all(|byte| b"0123456789.".contains(byte)));
        }
    }
    let path = parts.uri.path();
    if http_policy(path).is_some() {
        assert!(!path.contains("..") && !path.contains("//") && !path.contains('%'));
    }
    is_permitted
}

fn check_token(parts: &Parts) {
    let given = parts
        .headers
        .get("token")
        .or_else(|| parts.headers.get("authorization"));
    match token_of(&parts.headers) {
        Ok(None) => assert!(given.is_none(), "a token was overlooked"),
        Ok(Some(token)) => {
            let given = given.expect("no token was given").as_bytes();
            assert!(given.ends_with(token.as_bytes()));
            // Only the 7 bytes of "Bearer " may have been removed.
            assert!(matches!(given.len() - token.len(), 0 | 7));
            assert!(
                token
                    .bytes()
                    .all(|byte| matches!(byte, b' '..=b'~' | b'\t'))
            );
        }
        Err(_) => assert!(given.is_some()),
    }
}

fn check_host(parts: &Parts) -> bool {
    let allowed = Allowed::Only(HOSTS.map(str::to_owned).to_vec());
    assert!(host_permitted(parts, &Allowed::Any));
    if !host_permitted(parts, &allowed) {
        return false;
    }
    let names = parts
        .headers
        .get_all("host")
        .iter()
        .map(HeaderValue::as_bytes);
    let authority = parts.uri.authority().map(|it| it.as_str().as_bytes());
    let mut some = false;
    for name in names.chain(authority) {
        some = true;
        assert!(is_listed(name), "{:?}", name.escape_ascii().to_string());
    }
    assert!(some, "a request without a host passed");
    true
}

/// Whether `host` is one of [`HOSTS`], with or without a port and brackets.
fn is_listed(host: &[u8]) -> bool {
    let host = host.to_ascii_lowercase();
    HOSTS.iter().any(|listed| {
        let bracketed = format!("[{listed}]");
        let after = |prefix: &str| host.strip_prefix(prefix.as_bytes());
        let rest = match after(&bracketed) {
            Some(rest) => rest,
            // A colon after an IPv6 address without brackets belongs to a different address.
            None => match after(listed) {
                Some(rest) if rest.is_empty() || !listed.contains(':') => rest,
                _ => return false,
            },
        };
        match rest.split_first() {
            None => true,
            Some((b':', port)) => port.iter().all(u8::is_ascii_digit),
            Some(_) => false,
        }
    })
}

fn check_origin(origin: Option<&HeaderValue>) {
    let response = allowed_origin(&Allowed::Any, origin);
    assert_eq!(
        response.as_ref().map(HeaderValue::as_bytes),
        Some(&b"*"[..])
    );
    if let Some(response) = allowed_origin(&Allowed::Only(vec![ORIGIN.to_owned()]), origin) {
        assert_eq!(Some(&response), origin);
        assert!(response.as_bytes().eq_ignore_ascii_case(ORIGIN.as_bytes()));
    }
}
