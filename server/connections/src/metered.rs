//! Counts the bytes that clients send and receive, and charges their accounts for them. It also
//! limits the bytes of one poll, so that a fast client cannot keep a worker to itself.

use crate::connection_memory::ConnectionMemory;
use crate::metrics::ConnectionMetrics;
use crate::scheduler;
use holdfast_runtime::shares::units;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes that a connection reads before other tasks run. HTTP/2 would otherwise go on as long as
/// the client sends. Even this amount can hold a thousand requests.
const READ_BYTES_PER_POLL: usize = 32 << 10;
/// Bytes that a connection writes before other tasks run.
const WRITE_BYTES_PER_POLL: usize = 512 << 10;

/// The bytes that a connection may still transfer in one direction before other tasks run.
#[derive(Default)]
struct PollBudget {
    /// The [`scheduler::current_poll`] that `remaining` is for.
    poll_number: u64,
    remaining: usize,
}

impl PollBudget {
    /// The remaining budget, which is reset to `bytes` in each poll of the task. Yields if it is
    /// used up.
    fn poll_remaining(&mut self, bytes: usize, context: &Context<'_>) -> Poll<usize> {
        let poll_number = scheduler::current_poll();
        if std::mem::replace(&mut self.poll_number, poll_number) != poll_number {
            self.remaining = bytes;
        }
        if self.remaining == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(self.remaining)
    }
}

/// The bytes of a group of connections, such as those of a tenant, without the overhead of TLS.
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

/// A client's stream with byte counters, above TLS. Only tasks of a [`scheduler`] can use it,
/// because only its polls renew the budgets.
pub struct MeteredStream<S> {
    stream: S,
    metrics: Arc<ConnectionMetrics>,
    counts: Arc<ByteCounts>,
    memory: Arc<ConnectionMemory>,
    read_budget: PollBudget,
    write_budget: PollBudget,
    /// Transferred bytes that are not charged yet, because they are less than one request unit.
    uncharged_bytes: u64,
}

impl<S> MeteredStream<S> {
    /// Counts in the server's metrics, in `counts`, and in the connection's memory accounting.
    pub fn new(
        stream: S,
        metrics: Arc<ConnectionMetrics>,
        counts: Arc<ByteCounts>,
        memory: Arc<ConnectionMemory>,
    ) -> MeteredStream<S> {
        MeteredStream {
            stream,
            metrics,
            counts,
            memory,
            read_budget: PollBudget::default(),
            write_budget: PollBudget::default(),
            uncharged_bytes: 0,
        }
    }

    fn charge_transfer(&mut self, bytes: usize) {
        self.uncharged_bytes += bytes as u64;
        self.memory
            .spend(self.uncharged_bytes / units::TRANSFERRED_BYTES);
        self.uncharged_bytes %= units::TRANSFERRED_BYTES;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let remaining = ready!(
            self.read_budget
                .poll_remaining(READ_BYTES_PER_POLL, context)
        );
        let before = buffer.filled().len();
        if buffer.remaining() <= remaining {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(remaining));
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut part))?;
            let filled = part.filled().len();
            buffer.advance(filled);
        }
        let received = buffer.filled().len() - before;
        self.read_budget.remaining -= received;
        self.charge_transfer(received);
        self.metrics.count_received_bytes(received);
        let counts = &self.counts.received;
        counts.fetch_add(received as u64, Ordering::Relaxed);
        self.memory.count_received(received);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let remaining = ready!(
            self.write_budget
                .poll_remaining(WRITE_BYTES_PER_POLL, context)
        );
        let bytes = &bytes[..bytes.len().min(remaining)];
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.write_budget.remaining -= written;
        self.charge_transfer(written);
        self.metrics.count_sent_bytes(written);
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
