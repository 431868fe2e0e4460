//! Translates the response of a handler to JSON, as fast as the client reads it.

use bytes::Bytes;
use futures::{Stream, StreamExt};
use holdfast_connections::answer_body::{AnswerBody, counted_translation};
use holdfast_connections::connection_memory::ConnectionMemory;
use holdfast_gateway::{Encoder, Route, error_line};
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, Sleep};
use tonic::{Code, Status};

/// Bytes of protobuf that are translated before other tasks run.
const STEP_BYTES: usize = 32 << 10;
/// What precedes each message of a stream.
const RESULT: &str = "{\"result\":";

pub(super) fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

/// A line of a stream, or a part of the response to a unary call.
pub(super) struct Part {
    /// Counts as unsent until it is dropped.
    pub(super) text: Bytes,
    pub(super) ends_message: bool,
}

/// The JSON of one response.
pub(super) struct Answers {
    /// `None` once the call has ended.
    body: Option<AnswerBody>,
    /// The error of a call that has no body.
    refusal: Option<Status>,
    /// What is left of the body's last frame.
    rest: Bytes,
    encoder: Encoder,
    /// The text that is not returned yet.
    text: String,
    is_stream: bool,
    unyielded_bytes: usize,
    deadline: Option<Pin<Box<Sleep>>>,
    memory: Arc<ConnectionMemory>,
}

impl Answers {
    pub(super) fn new(
        response: http::Response<AnswerBody>,
        route: &'static Route,
        memory: Arc<ConnectionMemory>,
    ) -> Answers {
        Answers {
            refusal: Status::from_header_map(response.headers()),
            body: Some(response.into_body()),
            rest: Bytes::new(),
            encoder: Encoder::new(route.response),
            text: String::new(),
            is_stream: route.streams_responses,
            unyielded_bytes: 0,
            deadline: None,
            memory,
        }
    }

    /// Ends a stream with an error at the deadline.
    pub(super) fn until(mut self, deadline: Instant) -> Answers {
        self.deadline = self
            .is_stream
            .then(|| Box::pin(tokio::time::sleep_until(deadline)));
        self
    }

    /// The body of an HTTP response, once its first part is known.
    pub(super) fn into_body(self, first: Option<Part>) -> JsonBody {
        JsonBody {
            first: first.map(|part| part.text),
            rest: self.body.is_some().then_some(self),
        }
    }

    fn poll_part(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Part, Status>>> {
        if let Some(status) = self.refusal.take() {
            return Poll::Ready(Some(Err(status)));
        }
        while let Some(body) = &mut self.body {
            if let Some(deadline) = &mut self.deadline
                && deadline.as_mut().poll(context).is_ready()
            {
                return Poll::Ready(Some(Err(deadline_exceeded())));
            }
            if self.unyielded_bytes >= STEP_BYTES {
                self.unyielded_bytes = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if !self.rest.is_empty() {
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
            self.rest = frame.into_data().unwrap_or_default();
        }
        Poll::Ready(None)
    }

    /// Translates one step. A line is never split: etcd3gw parses each HTTP chunk as a message.
    fn translate(&mut self) -> Result<Option<Part>, Status> {
        let step = self.rest.len().min(STEP_BYTES);
        if self.text.is_empty() {
            self.text.reserve(if self.is_stream {
                256
            } else {
                256 + step * 3 / 2
            });
            self.text.push_str(if self.is_stream { RESULT } else { "" });
        }
        let mut unread = &self.rest[..step];
        let ends_message = self.encoder.push(&mut unread, &mut self.text);
        let ends_message = ends_message.map_err(|error| Status::internal(error.to_string()))?;
        let source = self.rest.split_to(step - unread.len());
        self.unyielded_bytes += source.len();
        match (self.is_stream, ends_message) {
            (true, true) => self.text.push_str("}\n"),
            (false, true) => self.body = None,
            (false, false) if !self.text.is_empty() => {}
            (_, false) => return Ok(None),
        }
        let text = counted_translation(&self.memory, std::mem::take(&mut self.text), source);
        Ok(Some(Part { text, ends_message }))
    }
}

impl Stream for Answers {
    type Item = Result<Part, Status>;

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
    rest: Option<Answers>,
}

impl Body for JsonBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let text = match (this.first.take(), &mut this.rest) {
            (None, Some(rest)) => match ready!(rest.poll_next_unpin(context)) {
                Some(Ok(part)) => Some(part.text),
                Some(Err(status)) if rest.is_stream => Some(error_line(&status).into()),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => None,
            },
            (first, _) => first,
        };
        Poll::Ready(text.map(|text| Ok(Frame::data(text))))
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_none() && self.rest.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest {
            None => SizeHint::with_exact(self.first.as_ref().map_or(0, Bytes::len) as u64),
            Some(_) => SizeHint::default(),
        }
    }
}
