//! A stream that combines small writes until a flush.
//!
//! To a vectored stream, `h2` writes each DATA frame of 256 bytes or more with a separate system
//! call. To other streams, only frames of 1,024 bytes or more are written separately. Requests with
//! 256-byte values are just above the first limit. This stream therefore reports that it is not
//! vectored, and combines small writes itself. For 256-byte values, this saves 4 µs of CPU time per
//! client request, and 5 µs per response to a get.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Writes of at least this size are not copied into the buffer.
const DIRECT_WRITE_BYTES_MIN: usize = 4 << 10;

/// The buffer is written without a flush before it would exceed this size.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// A stream that buffers writes of less than 4 KiB until a flush, or until the buffer has 64 KiB.
#[derive(Debug)]
pub struct Coalesce<S> {
    stream: S,
    buffered: Vec<u8>,
    /// Number of buffered bytes that have been written.
    written: usize,
}

impl<S> Coalesce<S> {
    /// Wraps `stream` with a write buffer.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            buffered: Vec::new(),
            written: 0,
        }
    }
}

impl<S: AsyncWrite + Unpin> Coalesce<S> {
    /// Writes the buffered bytes.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self
            .buffered
            .get(self.written..)
            .filter(|rest| !rest.is_empty())
        {
            let count = ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
        }
        self.buffered.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalesce<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalesce<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.len() < DIRECT_WRITE_BYTES_MIN {
            if self.buffered.len() + bytes.len() > BUFFER_BYTES_MAX {
                ready!(self.poll_drain(context))?;
            }
            self.buffered.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        // A large write is sent together with the buffered bytes. The loop repeats until a part of
        // `bytes` is written, because a count of 0 would tell the caller that the stream is closed.
        loop {
            let this = &mut *self;
            let pending = this.buffered.get(this.written..).unwrap_or_default();
            let pending_bytes = pending.len();
            let both = [IoSlice::new(pending), IoSlice::new(bytes)];
            let pieces = if pending_bytes == 0 {
                &both[1..]
            } else {
                &both[..]
            };
            let count = ready!(Pin::new(&mut this.stream).poll_write_vectored(context, pieces))?;
            if count >= pending_bytes {
                this.buffered.clear();
                this.written = 0;
                if count > pending_bytes || pending_bytes == 0 {
                    return Poll::Ready(Ok(count - pending_bytes));
                }
            } else if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            } else {
                this.written += count;
            }
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Small and large writes arrive completely and in order, even if the pipe's buffer is smaller
    /// than either.
    #[test]
    fn mixed_writes_arrive_in_order_through_a_small_pipe() -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        runtime.block_on(async {
            let (near, mut far) = tokio::io::duplex(100);
            let sizes = [
                1,
                300,
                DIRECT_WRITE_BYTES_MIN,
                9,
                DIRECT_WRITE_BYTES_MIN * 3,
                5,
                BUFFER_BYTES_MAX + 1,
                2,
                DIRECT_WRITE_BYTES_MIN - 1,
            ];
            let expected: Vec<u8> = (0_u8..=250).cycle().take(sizes.iter().sum()).collect();
            let sent = expected.clone();
            let writer = tokio::spawn(async move {
                let mut stream = Coalesce::new(near);
                let mut rest = sent.as_slice();
                for size in sizes {
                    let (piece, after) = rest.split_at(size);
                    stream.write_all(piece).await?;
                    rest = after;
                }
                stream.shutdown().await
            });
            let mut received = Vec::new();
            far.read_to_end(&mut received).await?;
            writer.await??;
            assert!(received == expected);
            Ok(())
        })
    }

    #[test]
    fn small_writes_arrive_together_after_a_flush() -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        runtime.block_on(async {
            let (near, mut far) = tokio::io::duplex(1_000);
            let mut stream = Coalesce::new(near);
            stream.write_all(b"ab").await?;
            stream.write_all(b"cd").await?;
            assert!(!stream.is_write_vectored());
            stream.flush().await?;
            let mut buffer = [0; 10];
            let count = far.read(&mut buffer).await?;
            assert_eq!(&buffer[..count], b"abcd");
            Ok(())
        })
    }
}
