//! Detects that a client has disconnected while the server does not read from it.
//!
//! During an HTTP/1 request, hyper stops reading once it has a byte of the next one. It then misses
//! the end of the connection, and a watch or a lock would keep it open forever.

use crate::listen::Stream;
use futures::FutureExt;
use holdfast_certs::TcpOrUnix;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::time::Sleep;

/// How often a connection is checked while the server neither reads from it nor writes to it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A stream whose flush fails after its client has gone. hyper flushes whenever it is woken.
pub struct HangUpDetector {
    stream: Stream,
    /// Whether the last read is pending, so that the end of the stream wakes the reader.
    is_reading: bool,
    check_timer: Option<Pin<Box<Sleep>>>,
}

impl HangUpDetector {
    /// Wraps `stream`.
    pub fn new(stream: Stream) -> HangUpDetector {
        HangUpDetector {
            stream,
            is_reading: false,
            check_timer: None,
        }
    }

    /// Whether the client has closed or reset the connection, even if bytes of it are unread.
    fn has_hung_up(&self) -> bool {
        let ready = match self.stream.socket() {
            TcpOrUnix::Left(tcp) => tcp.ready(Interest::READABLE).now_or_never(),
            TcpOrUnix::Right(unix) => unix.ready(Interest::READABLE).now_or_never(),
        };
        matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
    }
}

impl AsyncRead for HangUpDetector {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.is_reading = read.is_pending();
        self.check_timer = None;
        read
    }
}

impl AsyncWrite for HangUpDetector {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // A client that has only closed its own direction may still be reading.
        self.check_timer = None;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_timer = None;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while !this.is_reading {
            let start_timer = || Box::pin(tokio::time::sleep(CHECK_INTERVAL));
            if this
                .check_timer
                .get_or_insert_with(start_timer)
                .as_mut()
                .poll(context)
                .is_pending()
            {
                break;
            }
            if this.has_hung_up() {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            this.check_timer = None;
        }
        Pin::new(&mut this.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
