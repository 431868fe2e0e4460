//! Serves etcd's v2 API. Like the JSON gateway, it translates each request into calls of the gRPC
//! handlers on the client's own connection, so the same permissions, limits and audit apply.

mod login;
mod store;

pub(crate) use login::LastLogin;

use crate::calls::connection::Connection;
use crate::gateway::browsers;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_api::v2::Body;
use holdfast_connections::connection_memory::{ConnectionMemory, CountedRequest};
use holdfast_connections::request_body::{CountedBody, RequestBody};
use holdfast_connections::response_body::ResponseBody;
use http::Response;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::sync::Arc;
use store::{CountedBytes, GrpcHandlers};
use tonic::Status;

/// Percent-encoding can turn one byte of a value into three.
const FORM_BYTES_PER_BYTE: usize = 3;

/// Responds to a request whose path the v2 API serves. The caller has done the checks of
/// [`browsers::refuse`]. `request_memory` counts the head.
pub(crate) async fn respond(
    connection: &Arc<Connection>,
    last_login: &LastLogin,
    prefix: &str,
    parts: &Parts,
    body: RequestBody,
    request_memory: CountedRequest,
) -> Response<ResponseBody> {
    let memory = connection.memory.clone();
    let has_login = parts.headers.contains_key(AUTHORIZATION);
    if let Some(refusal) = browsers::refuse_certificate(connection, parts, has_login) {
        return refusal.map(|page| ResponseBody::page(memory, page));
    }
    let response = translate(connection, last_login, prefix, parts, body, request_memory).await;
    let response = response.unwrap_or_else(holdfast_api::v2::refusal);
    let (head, body) = response.into_parts();
    let lines = match body {
        Body::Whole(page) => match count_until_sent(&memory, page) {
            Ok(page) => return Response::from_parts(head, ResponseBody::page(memory, page)),
            // The write has been executed, so keep its status, and fail only the body.
            Err(status) if !parts.method.is_safe() => stream::iter([Err(status)]).boxed(),
            Err(status) => {
                return holdfast_api::v2::refusal(status).map(|body| match body {
                    Body::Whole(page) => ResponseBody::page(memory, page),
                    Body::Events(_) => ResponseBody::page(memory, Bytes::new()),
                });
            }
        },
        Body::Events(lines) => {
            let memory = memory.clone();
            lines
                .map(move |line| count_until_sent(&memory, line))
                .boxed()
        }
    };
    let frames = StreamBody::new(lines.map_ok(Frame::data));
    Response::from_parts(head, ResponseBody::stream(memory, Ok(frames)).into_body())
}

/// Reserves memory for a text until it is sent. JSON can be six times as long as the values in it.
fn count_until_sent(memory: &Arc<ConnectionMemory>, text: Bytes) -> Result<Bytes, Status> {
    let counted = CountedRequest::new(memory.clone());
    counted.add(text.len())?;
    Ok(Bytes::from_owner(CountedBytes {
        bytes: text,
        _counted: counted,
    }))
}

async fn translate(
    connection: &Arc<Connection>,
    last_login: &LastLogin,
    prefix: &str,
    parts: &Parts,
    body: RequestBody,
    request_memory: CountedRequest,
) -> Result<holdfast_api::v2::Response, Status> {
    let request_memory = Arc::new(request_memory);
    let bytes_max = connection
        .node()
        .config
        .max_request_bytes
        .saturating_mul(FORM_BYTES_PER_BYTE);
    let form = read_form(
        CountedBody::new(body, request_memory.clone(), false),
        bytes_max,
    )
    .await?;
    // The decoded fields, of the body and of the query, are two more copies.
    request_memory.add(2 * (form.len() + parts.uri.query().map_or(0, str::len)))?;
    let mut handlers = GrpcHandlers::new(connection.clone(), request_memory);
    if let Some(authorization) = parts.headers.get(AUTHORIZATION) {
        login::authorize(&mut handlers, last_login, authorization).await?;
    }
    Ok(Box::pin(holdfast_api::v2::respond(handlers, prefix, parts, &form)).await)
}

async fn read_form(mut body: CountedBody, bytes_max: usize) -> Result<Vec<u8>, Status> {
    let mut form = Vec::new();
    while let Some(bytes) = body.next_bytes().await? {
        if form.len() + bytes.len() > bytes_max {
            return Err(holdfast_api::grpc::status::too_large());
        }
        form.extend_from_slice(&bytes);
    }
    Ok(form)
}
