//! Turns an accepted socket into a connection: by the TLS handshake, or after the first byte of a
//! plaintext client.
//!
//! Clients that send nothing must use few resources and must not delay others (CVE-2026-73500). So
//! handshakes have a deadline and a concurrency limit; at the limit, a new handshake cancels the
//! oldest one of the source address that has the most.

use super::acceptor::AcceptedConnection;
use super::permit::ConnectionPermit;
use super::slots::Slots;
use super::stream::{Socket, Stream};
use crate::metrics::ConnectionMetrics;
use holdfast_certs::{CertificateIdentity, HandshakeError, ServerTls, TcpOrUnix, accept_by_host};
use holdfast_runtime::diagnostics::LogLimiter;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Log lines about failed handshakes per second.
const LINES_PER_SECOND: u32 = 10;

/// Handshakes in progress on all workers. Clones share their state.
#[derive(Clone)]
pub struct PendingHandshakes {
    slots: Slots,
    lines: Arc<LogLimiter>,
}

impl PendingHandshakes {
    /// Allows `max_handshakes` concurrent handshakes, at least one.
    pub fn new(max_handshakes: usize) -> PendingHandshakes {
        PendingHandshakes {
            slots: Slots::new(max_handshakes),
            lines: Arc::new(LogLimiter::per_second(LINES_PER_SECOND)),
        }
    }
}

/// Counts a handshake as pending until it is dropped.
struct CountedHandshake<'a>(&'a ConnectionMetrics);

impl Drop for CountedHandshake<'_> {
    fn drop(&mut self) {
        self.0.count_handshake_end();
    }
}

/// Why the connection was not established.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    #[error("client did not finish its handshake in time")]
    TimedOut,
    #[error("closed the oldest unfinished handshake: too many handshakes are in progress")]
    Evicted,
    #[error("client speaks TLS on a plaintext listener (https:// instead of http://?)")]
    UnexpectedTls,
    #[error("client closed the connection without a request")]
    ClosedWithoutRequest,
}

impl Rejection {
    /// Value of the metric's label.
    fn label(&self) -> &'static str {
        match self {
            Self::Handshake(error) => error.label(),
            Self::Io(_) => "io",
            Self::TimedOut => "timeout",
            Self::Evicted => "gave_way",
            Self::UnexpectedTls => "unexpected_tls",
            Self::ClosedWithoutRequest => "closed",
        }
    }
}

/// Whether clients of a listener use TLS.
#[derive(Clone, Copy)]
pub enum TlsMode<'a> {
    /// Plaintext only.
    Plaintext,
    /// TLS only.
    Tls(&'a ServerTls),
    /// Both; the first byte of a client decides.
    Either(&'a ServerTls),
}

/// Establishes a connection on the current runtime. With TLS this takes a handshake, which also
/// returns the client's identity if certificates are requested; plaintext clients only have to send
/// a byte. Returns `None` if that fails or exceeds `timeout`; the socket is then closed, and the
/// failure counted and logged. For `is_optional`, see [`accept_by_host`].
pub async fn establish(
    incoming: AcceptedConnection,
    tls_mode: TlsMode<'_>,
    is_optional: impl FnOnce(&str) -> bool,
    timeout: Duration,
    pending: &PendingHandshakes,
    metrics: &ConnectionMetrics,
) -> Option<(Stream, Option<CertificateIdentity>, ConnectionPermit)> {
    let AcceptedConnection {
        stream,
        peer,
        permit,
        ..
    } = incoming;
    let (_slot, evicted) = pending.slots.take(peer);
    metrics.count_handshake_start();
    let _counted = CountedHandshake(metrics);
    let result = tokio::select! {
        // Boxed, because this future is part of each connection's task, which outlives the
        // handshake.
        result = Box::pin(connect(stream, tls_mode, is_optional)) => result,
        () = tokio::time::sleep(timeout) => Err(Rejection::TimedOut),
        () = evicted => Err(Rejection::Evicted),
    };
    match result {
        Ok((stream, identity)) => Some((stream, identity, permit)),
        Err(rejection) => {
            report_rejection(&rejection, peer, &pending.lines, metrics);
            None
        }
    }
}

async fn connect(
    socket: Socket,
    tls_mode: TlsMode<'_>,
    is_optional: impl FnOnce(&str) -> bool,
) -> Result<(Stream, Option<CertificateIdentity>), Rejection> {
    let (socket, tls) = match socket {
        Socket::Tcp(stream) => {
            let stream = tokio::net::TcpStream::from_std(stream)?;
            let tls = match tls_mode {
                TlsMode::Tls(tls) => Some(tls),
                TlsMode::Either(tls) => begins_tls(&stream).await?.then_some(tls),
                TlsMode::Plaintext if begins_tls(&stream).await? => {
                    return Err(Rejection::UnexpectedTls);
                }
                TlsMode::Plaintext => None,
            };
            (TcpOrUnix::Left(stream), tls)
        }
        Socket::Unix(stream) => {
            let stream = tokio::net::UnixStream::from_std(stream)?;
            let tls = match tls_mode {
                TlsMode::Tls(tls) | TlsMode::Either(tls) => Some(tls),
                TlsMode::Plaintext => {
                    stream.readable().await?;
                    None
                }
            };
            (TcpOrUnix::Right(stream), tls)
        }
    };
    let Some(tls) = tls else {
        return Ok((Stream::Plain(socket), None));
    };
    let (stream, identity) = accept_by_host(tls, socket, is_optional).await?;
    Ok((Stream::Tls(Box::new(stream)), identity))
}

/// Waits for the client's first byte, leaves it unread, and returns whether it starts a TLS
/// handshake. HTTP clients of all versions send first.
async fn begins_tls(stream: &tokio::net::TcpStream) -> Result<bool, Rejection> {
    /// Type of the first TLS record, ClientHello (RFC 8446, section 5.1).
    const HANDSHAKE: u8 = 22;
    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(Rejection::ClosedWithoutRequest),
        _ => Ok(first[0] == HANDSHAKE),
    }
}

fn report_rejection(
    rejection: &Rejection,
    peer: Option<SocketAddr>,
    lines: &LogLimiter,
    metrics: &ConnectionMetrics,
) {
    metrics.count_handshake_failure(rejection.label());
    // Load balancers and port scans connect and disconnect; etcd fills its log with these errors.
    let harmless = matches!(
        rejection,
        Rejection::ClosedWithoutRequest | Rejection::Handshake(HandshakeError::Closed)
    );
    if harmless {
        tracing::debug!(
            "remote-addr" = peer.map(tracing::field::display),
            error = %rejection,
            "rejected connection on client endpoint"
        );
    } else if let Some(held_back) = lines.admit(Instant::now()) {
        tracing::warn!(
            "remote-addr" = peer.map(tracing::field::display),
            error = %rejection,
            held_back,
            "rejected connection on client endpoint"
        );
    }
}
