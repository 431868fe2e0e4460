//! Turns an accepted socket into a connection: by the TLS handshake, or after the first byte of a
//! plaintext client.
//!
//! Clients that send nothing must use few resources and must not delay others (CVE-2026-73500). So
//! handshakes have a deadline and a concurrency limit; at the limit, a new handshake cancels the
//! oldest one of the source address that has the most.

use super::acceptor::AcceptedConnection;
use super::permit::ConnectionPermit;
use super::stream::{Socket, Stream};
use crate::metrics::ConnectionMetrics;
use holdfast_certs::{CertificateIdentity, HandshakeError, ServerTls, TcpOrUnix, accept};
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_runtime::streams::SourceNetwork;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Log lines about failed handshakes per second.
const LINES_PER_SECOND: u32 = 10;

/// Handshakes in progress on all workers. Clones share their state.
#[derive(Clone)]
pub struct PendingHandshakes {
    shared: Arc<HandshakeLimiter>,
}

struct HandshakeLimiter {
    max_handshakes: usize,
    pending: Mutex<HandshakeTable>,
    lines: LogLimiter,
}

#[derive(Default)]
struct HandshakeTable {
    next_id: u64,
    count: usize,
    /// The handshakes of each source by ID, and so the oldest first. The sender cancels the
    /// handshake.
    by_source: HashMap<Option<SourceNetwork>, BTreeMap<u64, oneshot::Sender<()>>>,
    /// The sources by their number of handshakes, descending, and then by the ID of their oldest.
    /// So the first entry names the handshake to evict.
    ranking: BTreeMap<(Reverse<usize>, u64), Option<SourceNetwork>>,
}

impl HandshakeTable {
    /// Adds a handshake, or removes and returns it if `cancel` is `None`.
    fn set(
        &mut self,
        source: Option<SourceNetwork>,
        id: u64,
        cancel: Option<oneshot::Sender<()>>,
    ) -> Option<oneshot::Sender<()>> {
        let rank = |handshakes: &BTreeMap<u64, _>| {
            Some((Reverse(handshakes.len()), *handshakes.keys().next()?))
        };
        let handshakes = self.by_source.entry(source).or_default();
        if let Some(before) = rank(handshakes) {
            self.ranking.remove(&before);
        }
        self.count -= handshakes.len();
        let removed = match cancel {
            Some(cancel) => handshakes.insert(id, cancel),
            None => handshakes.remove(&id),
        };
        self.count += handshakes.len();
        match rank(handshakes) {
            Some(after) => drop(self.ranking.insert(after, source)),
            None => drop(self.by_source.remove(&source)),
        }
        removed
    }
}

impl PendingHandshakes {
    /// Allows `max_handshakes` concurrent handshakes, at least one.
    pub fn new(max_handshakes: usize) -> PendingHandshakes {
        PendingHandshakes {
            shared: Arc::new(HandshakeLimiter {
                max_handshakes: max_handshakes.max(1),
                pending: Mutex::default(),
                lines: LogLimiter::per_second(LINES_PER_SECOND),
            }),
        }
    }

    /// Registers a handshake, and evicts another one at the limit. The receiver resolves if the new
    /// handshake is evicted in turn.
    fn begin<'a>(
        &'a self,
        source: Option<SourceNetwork>,
        metrics: &'a ConnectionMetrics,
    ) -> (HandshakeSlot<'a>, oneshot::Receiver<()>) {
        let (evict, evicted) = oneshot::channel();
        let mut pending = self.shared.pending.lock();
        let id = pending.next_id;
        pending.next_id += 1;
        let oldest = match pending.ranking.first_key_value() {
            Some((&(_, oldest), &busiest_source))
                if pending.count >= self.shared.max_handshakes =>
            {
                pending.set(busiest_source, oldest, None)
            }
            _ => None,
        };
        pending.set(source, id, Some(evict));
        drop(pending);
        if let Some(oldest) = oldest {
            // The oldest handshake may have ended in the meantime.
            let _ = oldest.send(());
        }
        metrics.count_handshake_start();
        (
            HandshakeSlot {
                shared: &self.shared,
                metrics,
                source,
                id,
            },
            evicted,
        )
    }
}

/// A slot among the handshakes in progress.
struct HandshakeSlot<'a> {
    shared: &'a HandshakeLimiter,
    metrics: &'a ConnectionMetrics,
    source: Option<SourceNetwork>,
    id: u64,
}

impl Drop for HandshakeSlot<'_> {
    fn drop(&mut self) {
        self.shared.pending.lock().set(self.source, self.id, None);
        self.metrics.count_handshake_end();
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
/// failure counted and logged.
pub async fn establish(
    incoming: AcceptedConnection,
    tls_mode: TlsMode<'_>,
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
    let (_slot, evicted) = pending.begin(peer.map(|peer| SourceNetwork::of(peer.ip())), metrics);
    let result = tokio::select! {
        // Boxed, because this future is part of each connection's task, which outlives the
        // handshake.
        result = Box::pin(connect(stream, tls_mode)) => result,
        () = tokio::time::sleep(timeout) => Err(Rejection::TimedOut),
        _ = evicted => Err(Rejection::Evicted),
    };
    match result {
        Ok((stream, identity)) => Some((stream, identity, permit)),
        Err(rejection) => {
            report_rejection(&rejection, peer, &pending.shared.lines, metrics);
            None
        }
    }
}

async fn connect(
    socket: Socket,
    tls_mode: TlsMode<'_>,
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
    let (stream, identity) = accept(tls, socket).await?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_handshakes_displaces_only_those_of_its_own_source() {
        let (pending, metrics) = (PendingHandshakes::new(4), ConnectionMetrics::detached());
        let begin = |host| pending.begin(Some(SourceNetwork::V4([10, 0, 0, host])), &metrics);
        let mut all: Vec<_> = [1, 2, 2, 2, 2, 2].map(begin).into();
        let cancelled: Vec<_> = all
            .iter_mut()
            .map(|(_, evicted)| evicted.try_recv().is_ok())
            .collect();
        assert_eq!(cancelled, [false, true, true, false, false, false]);
        drop(all);
        let remaining = pending.shared.pending.lock();
        assert!(
            remaining.count == 0 && remaining.by_source.is_empty() && remaining.ranking.is_empty()
        );
    }
}
