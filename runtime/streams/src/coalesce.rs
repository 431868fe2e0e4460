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

/// Smaller writes are buffered.
const SMALL: usize = 4 << 10;

/// Bytes in the buffer that are written without a flush.
const GATHERED: usize = 64 << 10;

/// A stream that buffers writes of less than 4 KiB until a flush, or until the buffer has 64 KiB.
#[derive(Debug)]
pub struct Coalesce<S> {
    stream: S,
    gathered: Vec<u8>,
    /// Number of buffered bytes that have been written.
    written: usize,
}

impl<S> Coalesce<S> {
    /// Wraps `stream` with a write buffer.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            gathered: Vec::new(),
            written: 0,
        }
    }
}

impl<S: AsyncWrite + Unpin> Coalesce<S> {
    /// Writes the buffered bytes.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self
            .gathered
            .get(self.written..)
            .filter(|rest| !rest.is_empty())
        {
            let count = ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
        }
        self.gathered.clear();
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
        if bytes.len() < SMALL {
            if self.gathered.len() + bytes.len() > GATHERED {
                ready!(self.poll_drain(context))?;
            }
            self.gathered.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        loop {
            let this = &mut *self;
            let head = this.gathered.get(this.written..).unwrap_or_default();
            let ahead = head.len();
            let both = [IoSlice::new(head), IoSlice::new(bytes)];
            let pieces = if ahead == 0 { &both[1..] } else { &both[..] };
            let count = ready!(Pin::new(&mut this.stream).poll_write_vectored(context, pieces))?;
            if count >= ahead {
                this.gathered.clear();
                this.written = 0;
                if count > ahead || ahead == 0 {
                    return Poll::Ready(Ok(count - ahead));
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
    fn keeps_order_over_a_narrow_pipe() -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        runtime.block_on(async {
            let (near, mut far) = tokio::io::duplex(100);
            let sizes = [1, 300, SMALL, 9, SMALL * 3, 5, GATHERED + 1, 2, SMALL - 1];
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
    fn gathers_until_the_flush() -> io::Result<()> {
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
