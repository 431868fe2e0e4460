//! The state that the task of an HTTP/2 connection shares with the tasks of its requests.
//!
//! The connection's task queues request bodies here, and writes the output. Each request's task
//! runs its handler, which reads the body through a [`StreamBody`]. The client's flow control
//! window reopens only as the handler reads.

use super::heads::response_block;
use crate::gate::deadline_exceeded;
use async_task::Task;
use bytes::Bytes;
use holdfast_http2::{Connection, ConnectionError, ErrorCode, Limits, StreamKey};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tonic::Status;

/// A larger table of calls is freed when the connection has no stream.
const KEPT_CALLS_MAX: usize = 256;

/// Handlers get a body in chunks of at most this size. They keep a chunk until they have read its
/// last message, and only messages are counted.
const CHUNK_BYTES_MAX: usize = 16 << 10;

/// The least time between two searches for expired calls, each of which visits all calls of the
/// connection. So a call ends up to this much after its deadline.
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// All tasks of a connection run on one worker thread, so this lock is never contended.
pub(super) type SharedCalls = Arc<Mutex<OpenCalls>>;

/// The state machine, and the requests that have no complete response yet.
pub(super) struct OpenCalls {
    pub(super) connection: Connection,
    /// Indexed by [`StreamKey::index`].
    calls: Vec<Option<Call>>,
    /// Wakes the connection's task to write output; `None` if it was woken already.
    connection_waker: Option<Waker>,
    /// When to search for expired calls. Go clients send a timeout with nearly every call, and few
    /// expire. So a call has no timer of its own, and its end does not change this time.
    next_expiry: Option<Duration>,
}

/// One request without a complete response.
struct Call {
    stream: StreamKey,
    /// Dropping it cancels the handler.
    task: Option<Task<()>>,
    /// The part of the body that the handler has not read; `None` if it has dropped the body.
    received: Option<ReceivedBody>,
    is_complete: bool,
    /// When its `grpc-timeout` expires. All times count from the start of the connection.
    deadline: Option<Duration>,
    /// Wakes the handler when more of the body arrives.
    read_waker: Option<Waker>,
    /// Wakes the handler when its stream can take another chunk of the response.
    send_waker: Option<Waker>,
}

/// Unread parts of a body. Small frames are joined, so that they cost no more than their bytes.
#[derive(Default)]
struct ReceivedBody {
    /// The full chunks before `last`. Most requests have none.
    earlier: VecDeque<Vec<u8>>,
    last: Vec<u8>,
}

impl ReceivedBody {
    fn push(&mut self, bytes: &[u8]) {
        if self.last.is_empty() {
            self.last = bytes.to_vec();
        } else if self.last.len() + bytes.len() <= CHUNK_BYTES_MAX {
            self.last.extend_from_slice(bytes);
        } else {
            let mut full = std::mem::replace(&mut self.last, bytes.to_vec());
            full.shrink_to_fit();
            self.earlier.push_back(full);
        }
    }

    /// The oldest chunk, which is empty if there is none, and whether it was the only one.
    fn pop(&mut self) -> (Vec<u8>, bool) {
        match self.earlier.pop_front() {
            Some(chunk) => (chunk, false),
            None => (std::mem::take(self).last, true),
        }
    }

    fn len(&self) -> usize {
        self.earlier.iter().map(Vec::len).sum::<usize>() + self.last.len()
    }
}

impl OpenCalls {
    pub(super) fn new(limits: Limits) -> SharedCalls {
        Arc::new(Mutex::new(OpenCalls {
            connection: Connection::new(limits),
            calls: Vec::new(),
            connection_waker: None,
            next_expiry: None,
        }))
    }

    fn get(&mut self, stream: StreamKey) -> Option<&mut Call> {
        let call = self.calls.get_mut(stream.index())?.as_mut();
        call.filter(|call| call.stream == stream)
    }

    pub(super) fn begin(&mut self, stream: StreamKey, is_complete: bool, is_grpc: bool) {
        if !is_grpc {
            self.connection.await_request_end(stream);
        }
        if self.calls.len() <= stream.index() {
            self.calls.resize_with(stream.index() + 1, || None);
        }
        self.calls[stream.index()] = Some(Call {
            stream,
            task: None,
            received: Some(ReceivedBody::default()),
            is_complete,
            deadline: None,
            read_waker: None,
            send_waker: None,
        });
    }

    pub(super) fn set_task(&mut self, stream: StreamKey, task: Task<()>) {
        if let Some(call) = self.get(stream) {
            call.task = Some(task);
        }
    }

    pub(super) fn set_timeout(&mut self, stream: StreamKey, now: Duration, timeout: Duration) {
        if let Some(call) = self.get(stream) {
            call.deadline = Some(now + timeout);
            self.schedule_expiry(now, now + timeout);
        }
    }

    fn schedule_expiry(&mut self, now: Duration, deadline: Duration) {
        if self.next_expiry.is_none_or(|next| deadline < next) {
            let due = deadline.max(now + EXPIRY_INTERVAL_MIN);
            self.next_expiry = Some(self.next_expiry.map_or(due, |next| next.min(due)));
        }
    }

    /// When [`Self::check_deadlines`] must be called at the latest.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        let of_connection = self.connection.deadline();
        of_connection.into_iter().chain(self.next_expiry).min()
    }

    /// Ends the calls whose deadline has passed, and checks the state machine's deadline.
    pub(super) fn check_deadlines(&mut self, now: Duration) -> Result<(), ConnectionError> {
        if self.next_expiry.take_if(|next| *next <= now).is_some() {
            let calls = self.calls.iter().flatten();
            let deadlines = calls.filter_map(|call| Some((call.stream, call.deadline?)));
            for (stream, deadline) in deadlines.collect::<Vec<_>>() {
                if deadline <= now {
                    self.expire(stream);
                } else {
                    self.schedule_expiry(now, deadline);
                }
            }
        }
        self.connection.check_deadline()
    }

    /// Cancels a call as its client would. If its response has begun, a message may be incomplete,
    /// so no status can follow. The stream is then reset, as in grpc-go.
    fn expire(&mut self, stream: StreamKey) {
        self.cancel(stream);
        let (response, ()) = deadline_exceeded().into_http::<()>().into_parts();
        let head = response_block(response.status, response.headers, None);
        // This closes the stream unless its response has begun. A closed stream is not reset.
        self.connection.send_only_head(stream, &head);
        self.connection.reset(stream, ErrorCode::CANCEL);
    }

    /// Keeps a copy of the bytes, so that a small request does not hold a large buffer.
    pub(super) fn receive(&mut self, stream: StreamKey, bytes: &[u8], is_last: bool) {
        let Some(Call {
            received: Some(received),
            is_complete,
            read_waker,
            ..
        }) = self.get(stream)
        else {
            return self.connection.release(stream, bytes.len());
        };
        received.push(bytes);
        *is_complete = is_last;
        wake(read_waker);
    }

    /// Forgets a call, and returns its task.
    fn remove(&mut self, stream: StreamKey) -> Option<Task<()>> {
        self.get(stream)?;
        let mut call = self.calls[stream.index()].take()?;
        // Another task may have the body. What it has not read must not keep the windows closed
        // while the rest of the response waits.
        wake(&mut call.read_waker);
        let unread = call.received.as_ref().map_or(0, ReceivedBody::len);
        if unread > 0 {
            self.connection.release(stream, unread);
        }
        if self.calls.len() > KEPT_CALLS_MAX && self.connection.open_streams() == 0 {
            self.calls = Vec::new();
        }
        call.task
    }

    /// The handler's future is dropped in the connection's next turn, without being polled again.
    pub(super) fn cancel(&mut self, stream: StreamKey) {
        self.remove(stream);
    }

    pub(super) fn cancel_all(&mut self) {
        for mut call in std::mem::take(&mut self.calls).into_iter().flatten() {
            wake(&mut call.read_waker);
        }
        self.connection_waker = None;
    }

    /// Removes a call whose handler has ended its response, without cancelling its task.
    pub(super) fn finish(&mut self, stream: StreamKey) {
        if let Some(task) = self.remove(stream) {
            task.detach();
        }
        // Wake the connection's task even without output: a shutdown may wait for this stream.
        wake(&mut self.connection_waker);
    }

    pub(super) fn register_writer(&mut self, waker: &Waker) {
        self.connection_waker.get_or_insert_with(|| waker.clone());
    }

    /// Wakes the connection's task if there is output. That task runs after the handlers that are
    /// ready, and so writes all their output at once.
    pub(super) fn wake_writer(&mut self) {
        if self.connection.has_output() {
            wake(&mut self.connection_waker);
        }
    }

    pub(super) fn wake_writable(&mut self) {
        while let Some(stream) = self.connection.next_writable() {
            if let Some(call) = self.get(stream) {
                wake(&mut call.send_waker);
            }
        }
    }

    /// Waits until the stream takes another chunk. If it is reset meanwhile, its task is cancelled.
    pub(super) fn poll_writable(&mut self, stream: StreamKey, context: &Context<'_>) -> Poll<()> {
        if self.connection.is_writable(stream) {
            return Poll::Ready(());
        }
        if let Some(call) = self.get(stream) {
            call.send_waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    fn release(&mut self, stream: StreamKey, bytes: usize) {
        self.connection.release(stream, bytes);
        self.wake_writer();
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// The body of a request on an [`Http2Connection`](super::Http2Connection).
pub struct StreamBody {
    /// `None` once the whole body is read.
    shared: Option<SharedCalls>,
    stream: StreamKey,
}

impl StreamBody {
    pub(super) fn new(shared: SharedCalls, stream: StreamKey, is_empty: bool) -> StreamBody {
        let shared = (!is_empty).then_some(shared);
        StreamBody { shared, stream }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.shared.is_none()
    }

    /// The next chunk, in an allocation of its own.
    pub(crate) fn poll_bytes(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Bytes, Status>>> {
        let Some(shared) = &self.shared else {
            return Poll::Ready(None);
        };
        let mut calls = shared.lock();
        let Some(call) = calls.get(self.stream) else {
            return Poll::Ready(Some(Err(Status::cancelled("the stream is closed"))));
        };
        let (bytes, is_last_chunk) = call
            .received
            .as_mut()
            .map_or((Vec::new(), true), ReceivedBody::pop);
        let is_complete = is_last_chunk && call.is_complete;
        if bytes.is_empty() && !is_complete {
            call.read_waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        calls.release(self.stream, bytes.len());
        drop(calls);
        if is_complete {
            self.shared = None;
        }
        Poll::Ready((!bytes.is_empty()).then(|| Ok(bytes.into())))
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        let Some(shared) = &self.shared else { return };
        let mut calls = shared.lock();
        if let Some(unread) = calls.get(self.stream).and_then(|call| call.received.take()) {
            calls.release(self.stream, unread.len());
        }
    }
}
