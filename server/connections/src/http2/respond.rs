//! The task of one request: it waits for the handler, and passes the response to the state machine.

use super::calls::SharedCalls;
use super::heads::{response_block, trailer_block};
use crate::response_body::{PendingResponse, ResponseBody};
use bytes::Bytes;
use holdfast_http2::{ErrorCode, HeaderBlock, StreamKey};
use http_body::Body;
use http_body_util::BodyExt;
use std::future::poll_fn;

/// Waits for the handler's response and sends it, in one step if it is unary and fits. `has_body`
/// is false for the method HEAD.
pub(super) async fn respond(
    shared: SharedCalls,
    stream: StreamKey,
    response: PendingResponse,
    has_body: bool,
) {
    let in_parts = {
        let response = response.await;
        if let Some(message) = response.body().unary_message().filter(|_| has_body) {
            let (head, trailers) = (&HeaderBlock::GRPC_RESPONSE, &HeaderBlock::GRPC_OK);
            let calls = &mut *shared.lock();
            if (calls.connection).try_send_whole(stream, head, message, trailers) {
                return calls.finish(stream);
            }
        }
        // Boxed, so that the tasks of unary calls are small.
        Box::pin(send_in_parts(&shared, stream, response, has_body))
    };
    in_parts.await;
    shared.lock().finish(stream);
}

async fn send_in_parts(
    shared: &SharedCalls,
    stream: StreamKey,
    response: http::Response<ResponseBody>,
    has_body: bool,
) {
    let mut body = {
        let (parts, body) = ResponseBody::with_content_type(response).into_parts();
        let head = response_block(parts.status, parts.headers, body.size_hint().exact());
        let calls = &mut *shared.lock();
        if !has_body || body.is_end_stream() {
            return calls.connection.send_only_head(stream, &head);
        }
        calls.connection.send_head(stream, &head);
        calls.wake_writer();
        body
    };
    loop {
        // Wait before the next frame is produced, so that at most one chunk of a stream waits for
        // the client.
        poll_fn(|context| shared.lock().poll_writable(stream, context)).await;
        let frame = body.frame().await;
        let calls = &mut *shared.lock();
        let connection = &mut calls.connection;
        // The frame is data, trailers (`Ok(Err(_))`), an error of the body, or the end.
        match frame.map(|frame| frame.map(|frame| frame.into_data())) {
            Some(Ok(Ok(chunk))) if !body.is_end_stream() => connection.send_data(stream, chunk),
            Some(Ok(Ok(chunk))) => return connection.send_last_data(stream, chunk),
            Some(Ok(Err(other))) => {
                let trailers = other.into_trailers().unwrap_or_default();
                return connection.send_trailers(stream, trailer_block(&trailers));
            }
            Some(Err(_)) => return connection.reset(stream, ErrorCode::INTERNAL_ERROR),
            None => return connection.send_last_data(stream, Bytes::new()),
        }
        calls.wake_writer();
    }
}
