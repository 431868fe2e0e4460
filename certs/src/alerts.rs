//! Finds out why a server refused a connection.
//!
//! In TLS 1.3 the client's handshake ends before the server has verified the client's certificate.
//! If the server refuses it, the client's next write fails. That error hides the server's alert,
//! which can still be read.

use crate::error::tls_error;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum reads, of 1 KiB each, that look for the alert.
const READS_MAX: usize = 64;

/// A client's TLS stream. If a write fails because the server has refused the connection, the error
/// is the server's alert.
#[derive(Debug)]
pub struct AlertStream<S> {
    stream: S,
    revoked: Revoked,
}

/// Whether the server reported the client's certificate as revoked. Clones share this.
#[derive(Debug, Clone, Default)]
pub struct Revoked(Arc<AtomicBool>);

impl Revoked {
    /// Whether the server has sent the alert `certificate_revoked` so far.
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl<S> AlertStream<S> {
    /// Reads the alerts of `stream`.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            revoked: Revoked::default(),
        }
    }

    /// A handle that shows whether the server reports the certificate as revoked, now or later.
    pub fn revoked(&self) -> Revoked {
        self.revoked.clone()
    }

    pub(crate) fn inner(&self) -> &S {
        &self.stream
    }

    fn note_revocation(&self, error: &io::Error) {
        let revoked = rustls::Error::AlertReceived(AlertDescription::CertificateRevoked);
        if tls_error(error) == Some(&revoked) {
            self.revoked.0.store(true, Ordering::Relaxed);
        }
    }
}

impl<S: AsyncRead + Unpin> AlertStream<S> {
    /// Returns the alert behind a failed write, or the error itself.
    fn replace_error_with_alert<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let Poll::Ready(Err(error)) = written else {
            return written;
        };
        // The connection is lost, so any other data on it is discarded.
        let mut discarded = [0; 1024];
        for _ in 0..READS_MAX {
            let mut discarded = ReadBuf::new(&mut discarded);
            match Pin::new(&mut self.stream).poll_read(cx, &mut discarded) {
                Poll::Ready(Ok(())) if !discarded.filled().is_empty() => {}
                Poll::Ready(Err(alert)) if tls_error(&alert).is_some() => {
                    self.note_revocation(&alert);
                    return Poll::Ready(Err(alert));
                }
                _ => break,
            }
        }
        Poll::Ready(Err(error))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AlertStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if let Poll::Ready(Err(error)) = &read {
            self.note_revocation(error);
        }
        read
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for AlertStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.replace_error_with_alert(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.replace_error_with_alert(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.replace_error_with_alert(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
