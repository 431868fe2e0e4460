//! The gate that the head of every request passes, over HTTP/1 and HTTP/2, before a [`Service`]
//! sees it. It refuses invalid gRPC calls, and charges the account for all that the service gets.
//!
//! With HPACK, a few bytes of a client can be a head of 32 KiB, in any of its parts, and a
//! connection can have thousands of requests that wait. So a service never gets the head as it has
//! arrived, but only a copy together with its charge.

use crate::connection_memory::{ConnectionMemory, CountedRequest, HEADER_BYTES, header_bytes};
use crate::headers::{INVALID_TIMEOUT, parse_timeout};
use crate::http2::heads::{to_authority, to_metadata, to_request};
use crate::request_body::RequestBody;
use crate::response_body::{PendingResponse, ResponseBody};
use bytes::Bytes;
use holdfast_http2::RequestHead;
use holdfast_runtime::shares::{Charge, OverShare, Resource};
use http::header::CONTENT_TYPE;
use http::uri::Authority;
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

const GRPC_CONTENT_TYPE: &[u8] = b"application/grpc";

/// A head up to this length fits into the buffers that every connection has.
const SHORT_HEAD_BYTES_MAX: usize = 8 << 10;
/// The charge for the buffers that receive a longer head. hyper's buffer grows to 64 KiB, and it
/// takes a second one while a request keeps the first. HTTP/2's header blocks are not longer.
const LONG_HEAD_BUFFER_BYTES: usize = 128 << 10;

/// Handles the requests of a connection. A response's future is dropped if the client cancels the
/// request, or its `grpc-timeout` expires.
pub trait Service {
    /// Starts to handle a gRPC call.
    fn call_grpc(&self, call: GrpcCall<'_>) -> PendingResponse;

    /// Starts to handle any other request. The service must keep `head_memory` as long as it keeps
    /// the head.
    fn call_http(
        &self,
        request: Request<RequestBody>,
        head_memory: CountedRequest,
    ) -> PendingResponse;
}

/// A POST over HTTP/2 with gRPC's content type. It has no `Uri`, which would cost allocations.
pub struct GrpcCall<'a> {
    head: &'a RequestHead,
    /// The headers, without those that all clients send and no handler reads.
    pub metadata: HeaderMap,
    /// The messages.
    pub body: RequestBody,
    /// Counts the call and its metadata.
    pub request_memory: CountedRequest,
}

impl<'a> GrpcCall<'a> {
    /// The path. As in grpc-go, a query is a part of it, so no method has such a path.
    pub fn path(&self) -> &'a [u8] {
        self.head.path()
    }

    /// The authority. One that is invalid names no tenant and no permitted host.
    pub fn authority(&self) -> Option<Authority> {
        to_authority(self.head)
    }
}

/// What the head of an HTTP/2 request asks for.
pub(crate) enum RequestKind {
    /// A gRPC call, with its `grpc-timeout`.
    Grpc(Option<Duration>),
    /// A gRPC call that must not be executed, with the two statuses of its response.
    InvalidGrpc(StatusCode, Status),
    Http,
}

impl RequestKind {
    /// The checks, their order and their statuses are those of grpc-go, and so of etcd.
    pub(crate) fn of(head: &RequestHead) -> RequestKind {
        let (mut content_type, mut timeout) = (None, None);
        for (name, value) in head.fields() {
            match name {
                b"content-type" => content_type = content_type.or(Some(value)),
                b"grpc-timeout" => timeout = Some(value),
                _ => {}
            }
        }
        let Some(subtype) = content_type.and_then(|text| text.strip_prefix(GRPC_CONTENT_TYPE))
        else {
            return RequestKind::Http;
        };
        let (http_status, status) = match timeout.map(parse_timeout) {
            _ if !matches!(subtype, [] | [b'+' | b';', ..]) => (
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                Status::invalid_argument("invalid content-type: expected application/grpc"),
            ),
            Some(None) => (StatusCode::BAD_REQUEST, Status::internal(INVALID_TIMEOUT)),
            _ if head.method() != b"POST" => (
                StatusCode::METHOD_NOT_ALLOWED,
                Status::internal("invalid method of a gRPC call: expected POST"),
            ),
            Some(Some(Duration::ZERO)) => (StatusCode::OK, deadline_exceeded()),
            timeout => return RequestKind::Grpc(timeout.flatten()),
        };
        RequestKind::InvalidGrpc(http_status, status)
    }
}

/// etcd's error for a call whose `grpc-timeout` has expired.
pub fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// Passes an HTTP/2 request to the service, or refuses it.
pub(crate) fn admit_http2(
    service: &impl Service,
    memory: &Arc<ConnectionMemory>,
    head: &RequestHead,
    kind: RequestKind,
    body: RequestBody,
) -> PendingResponse {
    match kind {
        RequestKind::Grpc(_) => {
            let metadata = to_metadata(head);
            match CountedRequest::for_call(memory, header_bytes(&metadata)) {
                Ok(request_memory) => service.call_grpc(GrpcCall {
                    head,
                    metadata,
                    body,
                    request_memory,
                }),
                Err(status) => refuse_call(memory, status),
            }
        }
        RequestKind::InvalidGrpc(http_status, status) => {
            respond_with(http_status, ResponseBody::refusal(memory.clone(), status))
        }
        RequestKind::Http => {
            // The size of the parsed request would be too low: a `Uri` hides its fragment.
            let bytes = head.size() + head.fields().len() * HEADER_BYTES;
            admit_http(service, memory, bytes, || to_request(head, body))
        }
    }
}

/// Passes an HTTP/1 request to the service, or refuses it.
pub fn admit_http1(
    service: &impl Service,
    memory: &Arc<ConnectionMemory>,
    request: Request<Incoming>,
) -> PendingResponse {
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type.is_some_and(|text| text.as_bytes().starts_with(GRPC_CONTENT_TYPE)) {
        // gRPC requires HTTP/2. An HTTP/1.1 request may come from a web page in a browser, and
        // gRPC requests are not checked for Host and Origin.
        return refuse(memory, StatusCode::HTTP_VERSION_NOT_SUPPORTED);
    }
    let uri = request.uri();
    let bytes = request.method().as_str().len()
        + uri.authority().map_or(0, |host| host.as_str().len())
        + uri.path_and_query().map_or(0, |path| path.as_str().len())
        + header_bytes(request.headers());
    // The path and the headers are slices of hyper's buffer, and keep all of it.
    admit_http(service, memory, bytes + buffer_bytes(bytes), || {
        Some(request.map(RequestBody::Http1))
    })
}

fn buffer_bytes(head_bytes: usize) -> usize {
    match head_bytes {
        ..=SHORT_HEAD_BYTES_MAX => 0,
        _ => LONG_HEAD_BUFFER_BYTES,
    }
}

/// The charge for the buffer of a head that has not arrived completely. A connection has only one
/// such head, but an account can have thousands of connections.
///
/// It counts as [`Resource::Unread`]. So an account that has used up its share of requests still
/// gets a refusal for a long head, and keeps its connection.
#[derive(Default)]
pub(crate) struct PartialHead(Option<Charge>);

impl PartialHead {
    /// Notes that `bytes` of a head have arrived.
    ///
    /// # Errors
    /// The account's share is used up. The connection must end, because no request exists yet that
    /// could be refused.
    pub(crate) fn count(
        &mut self,
        memory: &ConnectionMemory,
        bytes: usize,
    ) -> Result<(), OverShare> {
        match buffer_bytes(bytes) as u64 {
            0 => self.0 = None,
            _ if self.0.is_some() => {}
            amount => self.0 = Some(memory.account().try_take(Resource::Unread, amount)?),
        }
        Ok(())
    }
}

/// `build` returns `None` for an invalid request.
fn admit_http(
    service: &impl Service,
    memory: &Arc<ConnectionMemory>,
    head_bytes: usize,
    build: impl FnOnce() -> Option<Request<RequestBody>>,
) -> PendingResponse {
    let Ok(head_memory) = CountedRequest::for_call(memory, head_bytes) else {
        return refuse(memory, StatusCode::TOO_MANY_REQUESTS);
    };
    match build() {
        Some(request) => service.call_http(request, head_memory),
        None => refuse(memory, StatusCode::BAD_REQUEST),
    }
}

/// A response with a status and an empty body.
pub fn refuse(memory: &Arc<ConnectionMemory>, status: StatusCode) -> PendingResponse {
    let body = ResponseBody::page(memory.clone(), Bytes::new());
    respond_with(status, Response::new(body))
}

/// The response to a gRPC call that reaches no handler.
pub fn refuse_call(memory: &Arc<ConnectionMemory>, status: Status) -> PendingResponse {
    let refusal = ResponseBody::refusal(memory.clone(), status);
    respond_with(StatusCode::OK, refusal)
}

fn respond_with(status: StatusCode, mut response: Response<ResponseBody>) -> PendingResponse {
    *response.status_mut() = status;
    Box::pin(std::future::ready(response))
}
