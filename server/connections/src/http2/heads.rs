//! Converts between the header blocks of [`holdfast_http2`] and the types of the crate `http`.

use holdfast_http2::{HeaderBlock, RequestHead};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, Version};
use std::time::SystemTime;

/// Stands for an authority that is invalid by RFC 3986. No host has this name (RFC 6761).
const INVALID_AUTHORITY: &str = "invalid";

/// The metadata of a gRPC call, without the fields that all clients send and no handler reads. For
/// many calls it is empty, and then costs nothing.
pub(crate) fn to_metadata(head: &RequestHead) -> HeaderMap {
    let is_ignored = |name: &[u8]| {
        matches!(
            name,
            b"content-type" | b"te" | b"user-agent" | b"grpc-timeout" | b"grpc-accept-encoding"
        )
    };
    to_headers(head.fields().filter(|(name, _)| !is_ignored(name)))
}

fn to_headers<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in fields {
        // These names are frequent, and `http` would allocate for them, as for all non-standard
        // names.
        let name = match name {
            b"token" => Ok(const { HeaderName::from_static("token") }),
            b"hasleader" => Ok(const { HeaderName::from_static("hasleader") }),
            b"client-api-version" => Ok(const { HeaderName::from_static("client-api-version") }),
            _ => HeaderName::from_lowercase(name),
        };
        // The state machine has validated name and value, and permits far fewer fields than a map
        // can hold.
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value)) {
            let _ = headers.try_append(name, value);
        }
    }
    headers
}

/// The request's authority. An invalid one is accepted, and names no tenant and no permitted host:
/// gRPC's C core sends lists of addresses and paths of sockets, and so do older Go clients.
pub(crate) fn to_authority(head: &RequestHead) -> Option<Authority> {
    let authority = head.authority().filter(|authority| !authority.is_empty())?;
    Some(Authority::try_from(authority).unwrap_or(Authority::from_static(INVALID_AUTHORITY)))
}

/// A request with all its headers; `None` if it has no valid path.
pub(crate) fn to_request<B>(head: &RequestHead, body: B) -> Option<Request<B>> {
    let mut uri = Uri::builder().path_and_query(head.path());
    if let Some(authority) = to_authority(head) {
        let scheme = Scheme::try_from(head.scheme()).ok()?;
        uri = uri.scheme(scheme).authority(authority);
    }
    let mut request = Request::new(body);
    *request.uri_mut() = uri.build().ok().filter(|_| !head.path().is_empty())?;
    *request.method_mut() = Method::from_bytes(head.method()).ok()?;
    *request.version_mut() = Version::HTTP_2;
    *request.headers_mut() = to_headers(head.fields());
    Some(request)
}

/// The head of a response whose body has `length` bytes, if that is known.
pub(super) fn response_block(
    status: StatusCode,
    mut headers: HeaderMap,
    length: Option<u64>,
) -> HeaderBlock {
    let content_type = headers.get(CONTENT_TYPE);
    if content_type.is_none_or(|content_type| content_type != "application/grpc") {
        // RFC 9110, sections 6.6.1 and 8.6.
        if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())) {
            headers.insert(DATE, date);
        }
        if let Some(length) = length.filter(|_| status != StatusCode::NO_CONTENT) {
            headers.entry(CONTENT_LENGTH).or_insert(length.into());
        }
    } else if status == StatusCode::OK && headers.len() == 1 {
        return HeaderBlock::GRPC_RESPONSE;
    }
    HeaderBlock::response_with(status.as_u16(), fields(&headers))
}

pub(super) fn trailer_block(trailers: &HeaderMap) -> HeaderBlock {
    match trailers.get("grpc-status") {
        Some(code) if code == "0" && trailers.len() == 1 => HeaderBlock::GRPC_OK,
        _ => HeaderBlock::trailers(fields(trailers)),
    }
}

/// Leaves out the fields of HTTP/1's connections (RFC 9113, section 8.2.2).
fn fields(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    let is_http1_only = |name: &str| {
        matches!(
            name,
            "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade"
        )
    };
    let all = headers.iter().map(|(name, value)| (name.as_str(), value));
    all.filter(move |(name, _)| !is_http1_only(name))
        .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
}
