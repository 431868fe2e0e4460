//! The JSON gateway: serves the gRPC handlers as JSON over HTTP and WebSocket.
//!
//! A request is translated to protobuf and given to `dispatch::serve` on the client's own
//! connection. So it has the same caller, tenant, limits, audit records and metrics as over gRPC.

pub(crate) mod browsers;
mod frame_lengths;
mod requests;
mod responses;
mod websocket;

pub(crate) use websocket::Upgraded;

use crate::calls::connection::Connection;
use crate::grpc::dispatch;
use crate::monitoring::pages::plain_text;
use bytes::Bytes;
use futures::StreamExt;
use holdfast_api::json::{Route, error_body, error_line, http_status};
use holdfast_config::Profile;
use holdfast_connections::connection_memory::{CountedRequest, header_bytes};
use holdfast_connections::gate::deadline_exceeded;
use holdfast_connections::headers::{INVALID_TIMEOUT, parse_timeout};
use holdfast_connections::request_body::{CallInput, CountedBody, RequestBody};
use holdfast_connections::response_body::ResponseBody;
use holdfast_proto::{DENIED_HEADER, FIELD_HEADER, Rpc};
use http::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version};
use responses::JsonResponses;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

/// The path of the gateway's description.
pub(crate) const OPENAPI_PATH: &str = "/openapi.json";

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The HTTP headers that handlers see, and their names in gRPC. A later one replaces an earlier
/// one.
static FORWARDED_HEADERS: [(HeaderName, HeaderName); 4] = [
    (AUTHORIZATION, AUTHORIZATION),
    (
        HeaderName::from_static("grpc-metadata-authorization"),
        AUTHORIZATION,
    ),
    (
        HeaderName::from_static("grpc-metadata-token"),
        HeaderName::from_static("token"),
    ),
    (
        HeaderName::from_static("grpc-metadata-hasleader"),
        HeaderName::from_static("hasleader"),
    ),
];

/// The metadata of an error that clients see, and its names in HTTP.
const ERROR_HEADERS: [(&str, &str); 4] = [
    (DENIED_HEADER, "grpc-metadata-holdfast-denied"),
    (FIELD_HEADER, "grpc-metadata-holdfast-field"),
    ("holdfast-limit", "grpc-metadata-holdfast-limit"),
    ("retry-after-ms", "grpc-metadata-retry-after-ms"),
];

/// The response body for an unknown path: that of etcd, plus the field `help`.
const NOT_FOUND: &str = r#"{"error":"Not Found","code":5,"message":"Not Found","help":"GET /openapi.json lists the paths that are served"}"#;

/// Whether a request for this path is the gateway's.
pub(crate) fn serves(path: &str) -> bool {
    holdfast_api::json::without_prefix(path).is_some()
        || path == OPENAPI_PATH
        || clean_path(path).is_some()
}

/// The target of etcd's redirect for another spelling of a path: `/v3//kv/put` leads to
/// `/v3/kv/put`.
fn clean_path(path: &str) -> Option<String> {
    if !path.contains("//") && !matches!(path, "/v3" | "/v3beta") {
        return None;
    }
    let segments: Vec<_> = path.split('/').filter(|part| !part.is_empty()).collect();
    let (version @ (&"v3" | &"v3beta"), rest) = segments.split_first()? else {
        return None;
    };
    // Redirect only to known paths. Flow control does not apply to headers, so `Location` must not
    // repeat a long text of the client.
    let rest = rest.join("/");
    (rest.is_empty() || holdfast_api::json::route(&rest).is_some())
        .then(|| format!("/{version}/{rest}"))
}

/// One request to the gateway, for a path that exists.
struct GatewayCall {
    connection: Arc<Connection>,
    rpc: Rpc,
    route: &'static Route,
    /// The headers for the handler.
    metadata: HeaderMap,
    request_memory: Arc<CountedRequest>,
}

/// Responds to a request whose path the gateway [`serves`]. The caller has done the checks of
/// [`browsers::refuse`].
pub(crate) async fn respond(
    connection: &Arc<Connection>,
    upgraded: &Upgraded,
    parts: &mut Parts,
    body: RequestBody,
) -> Response<ResponseBody> {
    let page = |page: Response<Bytes>| {
        page.map(|page| ResponseBody::page(connection.memory.clone(), page))
    };
    let is_upgrade = websocket::is_requested(parts);
    let (rpc, route) = match find_route(parts, is_upgrade) {
        Ok(found) => found,
        Err(response) => return page(*response),
    };
    if route.request.is_own()
        && let Some(refusal) = refuse_for_own_service(connection, parts)
    {
        return page(refusal);
    }
    let mut metadata = HeaderMap::new();
    for (name, grpc_name) in &FORWARDED_HEADERS {
        if let Some(value) = parts.headers.get(name) {
            metadata.insert(grpc_name, value.clone());
        }
    }
    if is_upgrade {
        websocket::add_token(&parts.headers, &mut metadata);
    }
    if let Some(refusal) = refuse_certificate(connection, parts, &metadata) {
        return page(refusal);
    }
    let admitted = GatewayCall::admit(connection, rpc, route, metadata);
    let response = match admitted.and_then(|call| Ok((call, deadline(&parts.headers)?))) {
        Ok((call, _)) if is_upgrade => websocket::accept(call, parts, upgraded).map(page),
        Ok((call, deadline)) => call.respond(body, parts.version, deadline).await,
        Err(status) => Err(status),
    };
    response.unwrap_or_else(|status| page(error_response(&status, error_body(&status))))
}

/// The RPC of a request, or the response if there is none.
fn find_route(
    parts: &Parts,
    is_upgrade: bool,
) -> Result<(Rpc, &'static Route), Box<Response<Bytes>>> {
    let path = parts.uri.path();
    if let Some(clean) = clean_path(path).and_then(|clean| clean.parse().ok()) {
        let mut response = plain_text(StatusCode::TEMPORARY_REDIRECT, "Temporary Redirect");
        response.headers_mut().insert(LOCATION, clean);
        return Err(response.into());
    }
    let is_openapi = path == OPENAPI_PATH;
    if is_openapi && parts.method == Method::GET {
        return Err(json(Bytes::from_static(holdfast_api::json::openapi().as_bytes())).into());
    }
    let route = holdfast_api::json::without_prefix(path).and_then(holdfast_api::json::route);
    match route.map(|route| (route.rpc, route)) {
        Some(found) if parts.method == Method::POST || is_upgrade => Ok(found),
        None if !is_openapi => Err(error_response(&Status::not_found(""), NOT_FOUND.into()).into()),
        _ => {
            let status = Status::unimplemented("Method Not Allowed");
            Err(error_response(&status, error_body(&status)).into())
        }
    }
}

/// The stricter checks for Holdfast's own services: no query, and no web page of an unnamed origin.
/// etcd's paths accept both, for compatibility.
fn refuse_for_own_service(connection: &Connection, parts: &Parts) -> Option<Response<Bytes>> {
    // If `?dry_run=true` were ignored, the request would cause a change.
    if parts.uri.query().is_some() {
        let status =
            Status::invalid_argument("this path takes no query: put all fields in the body");
        return Some(error_response(&status, error_body(&status)));
    }
    browsers::refuse_unnamed_origin(connection, &parts.headers)
}

/// Refuses a request that must not act as the user whom its client certificate names.
fn refuse_certificate(
    connection: &Connection,
    parts: &Parts,
    metadata: &HeaderMap,
) -> Option<Response<Bytes>> {
    let names_user = connection.identity.unchecked().name.is_some();
    if names_user
        && connection.node().identity.profile == Profile::Etcd
        && connection.tenant.auth().is_enabled()
    {
        // etcd's answer since CVE-2018-16886.
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected";
        return Some(plain_text(StatusCode::BAD_REQUEST, text));
    }
    let has_token = holdfast_login::token_of(metadata).is_ok_and(|token| token.is_some());
    browsers::refuse_certificate(connection, parts, has_token)
}

impl GatewayCall {
    /// The call has a charge of its own, because it may outlive the head of its request.
    fn admit(
        connection: &Arc<Connection>,
        rpc: Rpc,
        route: &'static Route,
        metadata: HeaderMap,
    ) -> Result<GatewayCall, Status> {
        let request_memory = CountedRequest::for_call(&connection.memory, header_bytes(&metadata))?;
        dispatch::admit(connection, rpc, &metadata)?;
        Ok(GatewayCall {
            connection: connection.clone(),
            rpc,
            route,
            metadata,
            request_memory: Arc::new(request_memory),
        })
    }

    async fn respond(
        self,
        body: RequestBody,
        version: Version,
        deadline: Option<tokio::time::Instant>,
    ) -> Result<Response<ResponseBody>, Status> {
        let (memory, route) = (self.connection.memory.clone(), self.route);
        let responses = async {
            let body = CountedBody::new(body, self.request_memory.clone(), route.streams_requests);
            if route.streams_requests {
                let requests =
                    requests::stream(self.connection.clone(), body, route, self.bytes_max());
                return Ok(self.call_with_stream(requests.boxed()).await);
            }
            let message =
                requests::read_unary_json(&self.connection, body, route, self.bytes_max()).await?;
            Ok::<_, Status>(self.call(message).await)
        };
        let mut responses = match deadline {
            Some(deadline) => Box::pin(tokio::time::timeout_at(deadline, responses))
                .await
                .map_err(|_| deadline_exceeded())??
                .with_deadline(deadline),
            None => responses.await?,
        };
        if version == Version::HTTP_11 {
            responses.keep_lines();
        }
        // The status and the headers are sent with the first message, as in etcd.
        let first = match responses.next().await.transpose() {
            Ok(first) => first,
            Err(status) if route.streams_responses => {
                let failure = error_response(&status, error_line(&status));
                return Ok(failure.map(|page| ResponseBody::page(memory, page)));
            }
            Err(status) => return Err(status),
        };
        let mut response = json(ResponseBody::counted(memory, responses.into_body(first)));
        response.headers_mut().insert(
            HeaderName::from_static("grpc-metadata-content-type"),
            HeaderValue::from_static("application/grpc"),
        );
        Ok(response)
    }

    /// The limit of an encoded request, in bytes.
    fn bytes_max(&self) -> usize {
        dispatch::message_bytes_max(&self.connection, self.rpc)
    }

    /// Calls the handler of an RPC with one request.
    async fn call(self, message: Bytes) -> JsonResponses {
        let metadata = MetadataMap::from_headers(self.metadata);
        let input = CallInput::Message(Request::from_parts(metadata, Extensions::new(), message));
        let response =
            dispatch::serve(&self.connection, self.rpc, input, self.request_memory).await;
        JsonResponses::new(response, self.route, self.connection)
    }

    /// Calls the handler of an RPC with a stream of requests.
    async fn call_with_stream(self, messages: requests::EncodedRequests) -> JsonResponses {
        let metadata = MetadataMap::from_headers(self.metadata);
        let input = CallInput::Stream(Request::from_parts(metadata, Extensions::new(), messages));
        let response =
            dispatch::serve(&self.connection, self.rpc, input, self.request_memory).await;
        JsonResponses::new(response, self.route, self.connection)
    }
}

/// The deadline in `Grpc-Timeout`.
fn deadline(headers: &HeaderMap) -> Result<Option<tokio::time::Instant>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else {
        return Ok(None);
    };
    let timeout = parse_timeout(value.as_bytes());
    let timeout = timeout.ok_or_else(|| Status::invalid_argument(INVALID_TIMEOUT))?;
    // As in etcd, zero means no deadline.
    Ok(tokio::time::Instant::now()
        .checked_add(timeout)
        .filter(|_| !timeout.is_zero()))
}

fn json<B>(body: B) -> Response<B> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// The response of a call that failed before its first message.
fn error_response(status: &Status, body: String) -> Response<Bytes> {
    let mut response = json(Bytes::from(body));
    *response.status_mut() = http_status(status.code());
    let headers = response.headers_mut();
    if status.code() == Code::Unauthenticated
        && let Ok(reason) = status.message().parse()
    {
        headers.insert(WWW_AUTHENTICATE, reason);
    }
    for (name, http_name) in ERROR_HEADERS {
        if let Some(value) = status.metadata().as_ref().get(name) {
            headers.insert(http_name, value.clone());
        }
    }
    let wait = status.metadata().get("retry-after-ms");
    if let Some(millis) = wait.and_then(|wait| wait.to_str().ok()?.parse::<u64>().ok()) {
        headers.insert(RETRY_AFTER, millis.div_ceil(1000).into());
    }
    response
}
