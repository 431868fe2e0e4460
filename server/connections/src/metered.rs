//! Counts the bytes that clients send and receive, and limits those of one turn.

use crate::connection_memory::ConnectionMemory;
use crate::metrics::ConnectionMetrics;
use crate::scheduler;
use holdfast_shares::units;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes that a connection reads before other tasks run. HTTP/2 would otherwise go on as long as the
/// client sends. They can be a thousand requests.
const READ_TURN_BYTES: usize = 32 << 10;
/// The same for writing.
const WRITE_TURN_BYTES: usize = 512 << 10;

/// The bytes that a connection may still transfer in one direction before other tasks run.
#[derive(Default)]
struct Turn {
    /// See [`scheduler::current_poll`].
    poll: u64,
    left: usize,
}

impl Turn {
    fn poll_left(&mut self, bytes: usize, context: &Context<'_>) -> Poll<usize> {
        let poll = scheduler::current_poll();
        if std::mem::replace(&mut self.poll, poll) != poll {
            self.left = bytes;
        }
        if self.left == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(self.left)
    }
}

/// Counts the bytes of some connections, without TLS.
#[derive(Debug, Default)]
pub struct ByteCounts {
    received: AtomicU64,
    sent: AtomicU64,
}

impl ByteCounts {
    /// Bytes received from the clients.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Bytes sent to the clients.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

/// A client's stream with byte counters, above TLS. Only tasks of a [`scheduler`] can use it.
pub struct Metered<S> {
    stream: S,
    metrics: Arc<ConnectionMetrics>,
    counts: Arc<ByteCounts>,
    memory: Arc<ConnectionMemory>,
    reading: Turn,
    writing: Turn,
    /// Bytes that have not cost a whole request unit yet.
    unpaid: u64,
}

impl<S> Metered<S> {
    /// Counts in the server's metrics, in `counts`, and in the connection's memory accounting.
    pub fn new(
        stream: S,
        metrics: Arc<ConnectionMetrics>,
        counts: Arc<ByteCounts>,
        memory: Arc<ConnectionMemory>,
    ) -> Metered<S> {
        Metered {
            stream,
            metrics,
            counts,
            memory,
            reading: Turn::default(),
            writing: Turn::default(),
            unpaid: 0,
        }
    }

    fn pay(&mut self, bytes: usize) {
        self.unpaid += bytes as u64;
        self.memory.spend(self.unpaid / units::TRANSFERRED_BYTES);
        self.unpaid %= units::TRANSFERRED_BYTES;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = ready!(self.reading.poll_left(READ_TURN_BYTES, context));
        let before = buffer.filled().len();
        if buffer.remaining() <= left {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(left));
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut part))?;
            let filled = part.filled().len();
            buffer.advance(filled);
        }
        let received = buffer.filled().len() - before;
        self.reading.left -= received;
        self.pay(received);
        self.metrics.received_bytes(received);
        let counts = &self.counts.received;
        counts.fetch_add(received as u64, Ordering::Relaxed);
        self.memory.received(received);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let left = ready!(self.writing.poll_left(WRITE_TURN_BYTES, context));
        let bytes = &bytes[..bytes.len().min(left)];
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.writing.left -= written;
        self.pay(written);
        self.metrics.sent_bytes(written);
        let counts = &self.counts.sent;
        counts.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
