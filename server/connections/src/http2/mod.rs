//! Serves a connection with the state machine of [`holdfast_http2`]: one task reads and writes, and
//! each request has a task of its own. All of them run on one worker, whose
//! [`scheduler`](crate::scheduler) charges their time to the connection's account.

mod calls;
pub(crate) mod heads;
mod preface;
mod respond;

pub use calls::StreamBody;
pub use holdfast_http2::{ConnectionError, ErrorCode, KeepAlive, Limits};
pub use preface::PeekedStream;

use crate::connection_memory::{ConnectionMemory, UnsentGuard};
use crate::gate::{self, PartialHead, RequestKind, Service};
use crate::request_body::RequestBody;
use crate::scheduler::ConnectionTasks;
use calls::{OpenCalls, SharedCalls};
use holdfast_http2::{Event, FRAME_BYTES_MAX, RequestHead, StreamKey};
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, Sleep};

/// The size of the read buffer.
const INPUT_BYTES: usize = 4 * FRAME_BYTES_MAX;
/// Bytes of decoded headers after which other tasks run. The limit on read bytes does not bound
/// this work, because HPACK can expand a few bytes into long headers.
const HEAD_BYTES_PER_YIELD: usize = 64 << 10;
/// How long a connection that ends waits for the client to take its last frames.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of input that a closing connection reads and discards at most.
const CLOSE_DRAINED_BYTES: u64 = 256 << 10;

thread_local! {
    /// The connections of a worker share these buffers, so that idle ones need none.
    static BUFFERS: RefCell<(Box<[u8]>, RequestHead)> =
        RefCell::new((vec![0; INPUT_BYTES].into(), RequestHead::default()));
}

/// Why a connection has ended, other than by the client's close or a graceful shutdown.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The client has broken a rule or a limit.
    #[error(transparent)]
    Client(#[from] ConnectionError),
    /// The connection has broken.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// An HTTP/2 connection of a client. Dropping it cancels its requests.
pub struct Http2Connection<S, H> {
    stream: S,
    service: H,
    shared: SharedCalls,
    tasks: ConnectionTasks,
    memory: Arc<ConnectionMemory>,
    started_at: Instant,
    /// Input that the state machine has not taken yet.
    unparsed_input: Vec<u8>,
    partial_head: PartialHead,
    /// Counts the output while the client does not take it.
    unwritten: Option<UnsentGuard>,
    /// Whether the server still withholds its `SETTINGS`: see [`Http2Connection::serve`].
    withholds_settings: bool,
    /// Ends at the next deadline of the state machine or of a call, or before it.
    timer: Option<Pin<Box<Sleep>>>,
}

/// Why no more input is taken now.
#[derive(PartialEq)]
enum ReadStop {
    NeedsBytes,
    /// The state machine accepts no input at present.
    Backpressure,
    /// [`HEAD_BYTES_PER_YIELD`] is reached, so other tasks run first.
    TurnIsOver,
    Closed,
}

impl<S: AsyncRead + AsyncWrite + Unpin, H: Service> Http2Connection<S, H> {
    /// `stream` must begin with the client's preface. The connection must be served by a task that
    /// was spawned on `tasks`.
    pub fn new(
        stream: S,
        service: H,
        limits: Limits,
        tasks: ConnectionTasks,
        memory: Arc<ConnectionMemory>,
    ) -> Self {
        Http2Connection {
            stream,
            service,
            shared: OpenCalls::new(limits),
            tasks,
            memory,
            started_at: Instant::now(),
            unparsed_input: Vec::new(),
            partial_head: PartialHead::default(),
            unwritten: None,
            withholds_settings: true,
            timer: None,
        }
    }

    /// Serves requests until the client closes the connection, or a graceful shutdown is complete.
    /// The shutdown begins when `stopping` resolves.
    ///
    /// The server's `SETTINGS` are withheld until `ready` resolves or the first request arrives.
    /// Most gRPC clients wait for them, and use other members meanwhile.
    ///
    /// # Errors
    /// See [`ServeError`].
    pub async fn serve(
        &mut self,
        ready: impl Future<Output = ()>,
        stopping: impl Future<Output = ()>,
    ) -> Result<(), ServeError> {
        let (mut ready, mut stopping) = (pin!(ready), pin!(stopping));
        let mut is_stopping = false;
        poll_fn(|context| {
            self.withholds_settings =
                self.withholds_settings && ready.as_mut().poll(context).is_pending();
            if !is_stopping && stopping.as_mut().poll(context).is_ready() {
                if self.withholds_settings {
                    return Poll::Ready(Ok(()));
                }
                is_stopping = true;
                self.shared.lock().connection.shut_down();
            }
            self.poll_serve(context)
        })
        .await
    }

    /// Cancels all requests, and sends the last frames. If a socket is closed with unread input,
    /// the client may lose them, so this also waits a moment for the client's close.
    pub async fn close(mut self) {
        self.shared.lock().cancel_all();
        let close = async {
            poll_fn(|context| self.poll_write(context)).await?;
            self.stream.shutdown().await?;
            let mut rest = (&mut self.stream).take(CLOSE_DRAINED_BYTES);
            tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
        };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, close).await;
    }

    fn poll_serve(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ServeError>> {
        let now = self.started_at.elapsed();
        let mut calls = self.shared.lock();
        calls.connection.set_time(now);
        // Responses leave before new requests are read, so that the client can go on meanwhile.
        let has_output = calls.connection.has_output();
        drop(calls);
        if has_output && !self.withholds_settings {
            let _ = self.poll_write(context)?;
        }
        let stop = BUFFERS.with_borrow_mut(|(buffer, head)| self.read(context, buffer, head))?;
        if stop == ReadStop::Closed {
            return Poll::Ready(Ok(()));
        }
        self.count_partial_head()?;
        // Input that cannot be taken now may depend on output, so stop withholding it.
        self.withholds_settings &= stop == ReadStop::NeedsBytes;
        if self.withholds_settings {
            // No deadline applies, because the client may wait for the server.
            return Poll::Pending;
        }
        self.shared.lock().check_deadlines(now)?;
        let is_flushed = self.poll_write(context)?.is_ready();

        let mut calls = self.shared.lock();
        if is_flushed && calls.connection.is_done() {
            return Poll::Ready(Ok(()));
        }
        calls.register_writer(context.waker());
        let can_read = stop != ReadStop::NeedsBytes && calls.connection.wants_input();
        let deadline = calls.next_deadline();
        drop(calls);
        if self.poll_timer(context, deadline).is_ready() || can_read {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn count_partial_head(&mut self) -> Result<(), ConnectionError> {
        let connection = &mut self.shared.lock().connection;
        let bytes = connection.partial_block_bytes();
        let counted = self.partial_head.count(&self.memory, bytes);
        counted.map_err(|_| connection.refuse_partial_block())
    }

    fn poll_timer(&mut self, context: &mut Context<'_>, deadline: Option<Duration>) -> Poll<()> {
        // Each frame postpones the keep-alive ping. The timer is only moved to earlier times.
        if let Some(deadline) = deadline.and_then(|deadline| self.started_at.checked_add(deadline))
            && (self.timer.as_ref()).is_none_or(|timer| deadline < timer.deadline())
        {
            self.timer = Some(Box::pin(tokio::time::sleep_until(deadline)));
        }
        let Some(timer) = &mut self.timer else {
            return Poll::Pending;
        };
        ready!(timer.as_mut().poll(context));
        self.timer = None;
        Poll::Ready(())
    }

    /// Writes and flushes all output.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let calls = &mut *self.shared.lock();
        let unwritten = loop {
            let output = calls.connection.output();
            if output.is_empty() {
                break 0;
            }
            match Pin::new(&mut self.stream).poll_write(context, output)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(written) => calls.connection.advance_output(written),
                Poll::Pending => break output.len(),
            }
        };
        calls.wake_writable();
        let count = || UnsentGuard::new(self.memory.clone(), unwritten);
        self.unwritten = (unwritten > 0).then(count);
        // Flush even after an incomplete write, because the flush detects a client that has
        // disconnected.
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        match unwritten {
            0 => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }

    /// Reads and handles input as long as there is any.
    fn read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut [u8],
        head: &mut RequestHead,
    ) -> Result<ReadStop, ServeError> {
        let mut filled = self.unparsed_input.len();
        buffer[..filled].copy_from_slice(&std::mem::take(&mut self.unparsed_input));
        let mut head_bytes = 0;
        loop {
            let mut input = &buffer[..filled];
            let stop = self.handle_input(&mut input, head, &mut head_bytes)?;
            if stop != ReadStop::NeedsBytes {
                self.unparsed_input = input.to_vec();
                return Ok(stop);
            }
            let rest = input.len();
            buffer.copy_within(filled - rest..filled, 0);
            let mut free = ReadBuf::new(&mut buffer[rest..]);
            let read = Pin::new(&mut self.stream).poll_read(context, &mut free)?;
            filled = rest + free.filled().len();
            if read.is_pending() {
                self.unparsed_input = buffer[..rest].to_vec();
                return Ok(ReadStop::NeedsBytes);
            } else if filled == rest {
                return Ok(ReadStop::Closed);
            }
        }
    }

    fn handle_input(
        &mut self,
        input: &mut &[u8],
        head: &mut RequestHead,
        head_bytes: &mut usize,
    ) -> Result<ReadStop, ConnectionError> {
        let mut calls = self.shared.lock();
        while *head_bytes < HEAD_BYTES_PER_YIELD {
            match calls.connection.receive(input, head)? {
                Some(Event::Request {
                    stream,
                    is_complete,
                }) => {
                    *head_bytes += head.size();
                    self.withholds_settings = false;
                    let kind = RequestKind::of(head);
                    calls.begin(stream, is_complete, !matches!(kind, RequestKind::Http));
                    if let RequestKind::Grpc(Some(timeout)) = kind {
                        calls.set_timeout(stream, self.started_at.elapsed(), timeout);
                    }
                    // Release the lock first: if the service drops the body, that takes the lock.
                    drop(calls);
                    let task = self.spawn_request(stream, head, kind, is_complete);
                    calls = self.shared.lock();
                    calls.set_task(stream, task);
                }
                Some(Event::Data {
                    stream,
                    bytes,
                    is_last,
                }) => calls.receive(stream, bytes, is_last),
                Some(Event::Reset { stream, .. }) => calls.cancel(stream),
                None if calls.connection.wants_input() => return Ok(ReadStop::NeedsBytes),
                None => return Ok(ReadStop::Backpressure),
            }
        }
        Ok(ReadStop::TurnIsOver)
    }

    fn spawn_request(
        &self,
        stream: StreamKey,
        head: &RequestHead,
        kind: RequestKind,
        is_complete: bool,
    ) -> async_task::Task<()> {
        let body = StreamBody::new(self.shared.clone(), stream, is_complete);
        let body = RequestBody::Http2(body);
        let response = gate::admit_http2(&self.service, &self.memory, head, kind, body);
        let has_body = head.method() != b"HEAD";
        let shared = self.shared.clone();
        self.tasks
            .spawn(respond::respond(shared, stream, response, has_body))
    }
}

impl<S, H> Drop for Http2Connection<S, H> {
    fn drop(&mut self) {
        self.shared.lock().cancel_all();
    }
}
