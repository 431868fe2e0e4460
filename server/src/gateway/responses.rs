//! Translates the response of a handler to JSON, as fast as the client reads it.
//!
//! The JSON of a large response is larger still, so it is never built at once. The protobuf is
//! translated in *steps*, and the text is sent in *parts*. In a stream, each message is one *line*.

use crate::calls::connection::Connection;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use holdfast_api::json::{Encoder, Route, error_line};
use holdfast_connections::gate::deadline_exceeded;
use holdfast_connections::large_responses::ResponseReservation;
use holdfast_connections::response_body::{ResponseBody, counted_translation};
use holdfast_runtime::shares::Resource;
use hyper::body::{Body, Frame, SizeHint};
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, Sleep};
use tonic::{Code, Status};

/// Bytes of protobuf that are translated before other tasks run.
const STEP_BYTES: usize = 16 << 10;
/// A text of this length is sent as a part, unless memory is reserved for the rest of its line.
const PART_BYTES: usize = 16 << 10;
/// An upper bound for the text of one step. Only a message that consists of empty messages can
/// exceed it.
const STEP_TEXT_BYTES: usize = 8 * STEP_BYTES;
/// What precedes each message of a stream.
const RESULT_PREFIX: &str = "{\"result\":";

/// A message, or a part of one.
pub(super) struct JsonPart {
    /// Counts as unsent until it is dropped.
    pub(super) text: Bytes,
    pub(super) ends_message: bool,
}

/// The JSON of one response.
pub(super) struct JsonResponses {
    /// `None` once the call has ended.
    body: Option<ResponseBody>,
    /// The error of a call that has no body.
    refusal: Option<Status>,
    /// What is left of the body's last frame.
    remaining: Bytes,
    encoder: Encoder,
    /// The text that is not returned yet.
    text: String,
    /// The memory reserved for a long line that is sent as one part.
    reservations: Vec<ResponseReservation>,
    reserved_bytes: usize,
    /// Whether the translation of a message has begun, but has not reached its end.
    is_in_message: bool,
    is_stream: bool,
    /// See [`JsonResponses::keep_lines`].
    keeps_lines: bool,
    /// Bytes of protobuf that were translated since this task last let other tasks run.
    unyielded_bytes: usize,
    deadline: Option<Pin<Box<Sleep>>>,
    connection: Arc<Connection>,
}

impl JsonResponses {
    pub(super) fn new(
        response: http::Response<ResponseBody>,
        route: &'static Route,
        connection: Arc<Connection>,
    ) -> JsonResponses {
        JsonResponses {
            refusal: Status::from_header_map(response.headers()),
            body: Some(response.into_body()),
            remaining: Bytes::new(),
            encoder: Encoder::new(route.response),
            text: String::new(),
            is_stream: route.streams_responses,
            unyielded_bytes: 0,
            deadline: None,
            connection,
            reservations: Vec::new(),
            reserved_bytes: 0,
            is_in_message: false,
            keeps_lines: false,
        }
    }

    /// Makes each line of a stream one part, as far as the account has memory for it. etcd3gw
    /// parses each chunk of HTTP/1.1 as a message.
    pub(super) fn keep_lines(&mut self) {
        self.keeps_lines = self.is_stream;
    }

    /// Ends a stream with an error at the deadline.
    pub(super) fn with_deadline(mut self, deadline: Instant) -> JsonResponses {
        self.deadline = self
            .is_stream
            .then(|| Box::pin(tokio::time::sleep_until(deadline)));
        self
    }

    /// The body of an HTTP response, once its first part is known.
    pub(super) fn into_body(self, first: Option<JsonPart>) -> JsonBody {
        JsonBody {
            first: first.map(|part| part.text),
            remaining: self.body.is_some().then_some(self),
        }
    }

    fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<JsonPart, Status>>> {
        if let Some(status) = self.refusal.take() {
            return Poll::Ready(Some(Err(status)));
        }
        while let Some(body) = &mut self.body {
            if !self.is_in_message
                && let Some(deadline) = &mut self.deadline
                && deadline.as_mut().poll(context).is_ready()
            {
                return Poll::Ready(Some(Err(deadline_exceeded())));
            }
            if self.unyielded_bytes >= STEP_BYTES {
                self.unyielded_bytes = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if !self.remaining.is_empty() {
                match self.translate()? {
                    Some(part) => return Poll::Ready(Some(Ok(part))),
                    None => continue,
                }
            }
            let Some(frame) = ready!(Pin::new(body).poll_frame(context)?) else {
                break;
            };
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map)
                && status.code() != Code::Ok
            {
                return Poll::Ready(Some(Err(status)));
            }
            self.remaining = frame.into_data().unwrap_or_default();
        }
        Poll::Ready(None)
    }

    /// Translates one step. Returns `None` if the text so far is not to be sent yet.
    fn translate(&mut self) -> Result<Option<JsonPart>, Status> {
        let step = self.remaining.len().min(STEP_BYTES);
        self.text.reserve(256);
        if self.is_stream && !self.is_in_message {
            self.text.push_str(RESULT_PREFIX);
        }
        let mut unread = &self.remaining[..step];
        let ends_message = self.encoder.push(&mut unread, &mut self.text);
        let ends_message = ends_message.map_err(|error| Status::internal(error.to_string()))?;
        let source = self.remaining.split_to(step - unread.len());
        self.unyielded_bytes += source.len();
        self.is_in_message = !ends_message;
        if ends_message && self.is_stream {
            self.text.push_str("}\n");
        } else if ends_message {
            self.body = None;
        } else if self.text.len() < PART_BYTES || self.keeps_lines && self.reserve() {
            return Ok(None);
        }
        self.reserved_bytes = 0;
        let (text, reservations) = (take(&mut self.text), take(&mut self.reservations));
        let text = counted_translation(&self.connection.memory, text, source, reservations);
        Ok(Some(JsonPart { text, ends_message }))
    }

    /// Reserves memory for the line and one more step. Returns whether the account has it.
    fn reserve(&mut self) -> bool {
        let needed = self.text.len() + STEP_TEXT_BYTES;
        if needed <= self.reserved_bytes {
            return true;
        }
        // Reserve a quarter more than needed, so that a long line needs few reservations.
        let extra_bytes = needed + needed / 4 - self.reserved_bytes;
        let (pool, memory) = (
            &self.connection.node().admission.large_responses,
            &self.connection.memory,
        );
        let Some(reservation) = pool.try_reserve(Resource::LongEvents, extra_bytes as u64, memory)
        else {
            return false;
        };
        self.reservations.push(reservation);
        self.reserved_bytes += extra_bytes;
        self.text
            .reserve_exact(self.reserved_bytes - self.text.len());
        true
    }
}

impl Stream for JsonResponses {
    type Item = Result<JsonPart, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.poll_part(context));
        if !matches!(next, Some(Ok(_))) {
            self.body = None;
        }
        Poll::Ready(next)
    }
}

/// The body of an HTTP response. An error in a stream becomes its last line.
pub(super) struct JsonBody {
    first: Option<Bytes>,
    remaining: Option<JsonResponses>,
}

impl Body for JsonBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let text = match (this.first.take(), &mut this.remaining) {
            (None, Some(remaining)) => match ready!(remaining.poll_next_unpin(context)) {
                Some(Ok(part)) => Some(part.text),
                Some(Err(status)) if remaining.is_stream => Some(error_line(&status).into()),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => None,
            },
            (first, _) => first,
        };
        Poll::Ready(text.map(|text| Ok(Frame::data(text))))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.remaining.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.remaining {
            None => SizeHint::with_exact(self.first.as_ref().map_or(0, Bytes::len) as u64),
            Some(_) => SizeHint::default(),
        }
    }
}
