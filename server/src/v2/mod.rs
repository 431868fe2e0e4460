//! The v2 API: like the JSON gateway, a front of the gRPC handlers on the client's own connection.

mod login;
mod store;

pub(crate) use login::LastLogin;

use crate::calls::connection::Connection;
use crate::gateway::browsers;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_connections::answer_body::AnswerBody;
use holdfast_connections::connection_memory::{ConnectionMemory, CountedRequest};
use holdfast_connections::request_body::{CountedBody, RequestBody};
use holdfast_v2_api::Body;
use http::Response;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::sync::Arc;
use store::{Counted, Handlers};
use tonic::Status;

/// A byte of a value may take three in a form.
const FORM_BYTES_PER_BYTE: usize = 3;

/// Responds to a request whose path the v2 API serves, and that is no attack of a web page.
pub(crate) async fn respond(
    connection: &Arc<Connection>,
    last_login: &LastLogin,
    prefix: &str,
    parts: &Parts,
    body: RequestBody,
) -> Response<AnswerBody> {
    let memory = connection.memory.clone();
    let has_login = parts.headers.contains_key(AUTHORIZATION);
    if let Some(refusal) = browsers::refuse_certificate(connection, parts, has_login) {
        return refusal.map(|page| AnswerBody::page(memory, page));
    }
    let response = translate(connection, last_login, prefix, parts, body).await;
    let response = response.unwrap_or_else(holdfast_v2_api::refusal);
    let (head, body) = response.into_parts();
    let lines = match body {
        Body::Whole(page) => match reserved(&memory, page) {
            Ok(page) => return Response::from_parts(head, AnswerBody::page(memory, page)),
            // A write has been executed, so its status must not say otherwise.
            Err(status) if !parts.method.is_safe() => stream::iter([Err(status)]).boxed(),
            Err(status) => {
                return holdfast_v2_api::refusal(status).map(|body| match body {
                    Body::Whole(page) => AnswerBody::page(memory, page),
                    Body::Events(_) => AnswerBody::page(memory, Bytes::new()),
                });
            }
        },
        Body::Events(lines) => {
            let memory = memory.clone();
            lines.map(move |line| reserved(&memory, line)).boxed()
        }
    };
    let frames = StreamBody::new(lines.map_ok(Frame::data));
    Response::from_parts(head, AnswerBody::stream(memory, Ok(frames)).into_body())
}

/// Reserves memory for a text until it is sent. JSON can be six times as long as the values in it.
fn reserved(memory: &Arc<ConnectionMemory>, text: Bytes) -> Result<Bytes, Status> {
    let counted = CountedRequest::new(memory.clone());
    counted.add(text.len())?;
    Ok(Bytes::from_owner(Counted {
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
) -> Result<holdfast_v2_api::Response, Status> {
    let inbound = Arc::new(CountedRequest::new(connection.memory.clone()));
    inbound.begin(&parts.headers)?;
    inbound.add(
        parts
            .uri
            .path_and_query()
            .map_or(0, |target| target.as_str().len()),
    )?;
    let bytes_max = connection
        .node()
        .config
        .max_request_bytes
        .saturating_mul(FORM_BYTES_PER_BYTE);
    let form = read_form(CountedBody::new(body, inbound.clone(), false), bytes_max).await?;
    // The decoded fields are two more copies.
    inbound.add(2 * form.len())?;
    let mut handlers = Handlers::new(connection.clone(), inbound);
    if let Some(authorization) = parts.headers.get(AUTHORIZATION) {
        login::authorize(&mut handlers, last_login, authorization).await?;
    }
    Ok(Box::pin(holdfast_v2_api::respond(handlers, prefix, parts, &form)).await)
}

async fn read_form(mut body: CountedBody, bytes_max: usize) -> Result<Vec<u8>, Status> {
    let mut form = Vec::new();
    while let Some(bytes) = body.next_bytes().await? {
        if form.len() + bytes.len() > bytes_max {
            return Err(holdfast_grpc_api::status::too_large());
        }
        form.extend_from_slice(&bytes);
    }
    Ok(form)
}
