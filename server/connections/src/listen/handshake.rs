//! Turns an accepted socket into a connection: by the TLS handshake, or after the first byte of a
//! plaintext client.
//!
//! Clients that send nothing must use few resources and must not delay others (CVE-2026-73500). So
//! handshakes have a deadline and a concurrency limit; at the limit, a new handshake cancels the
//! oldest one of the source address that has the most.

use super::acceptor::Incoming;
use super::permit::Permit;
use super::stream::{Socket, Stream};
use super::throttle::Throttle;
use crate::metrics::ConnectionMetrics;
use holdfast_certs::{CertificateIdentity, HandshakeError, ServerTls, TcpOrUnix, accept};
use holdfast_streams::Source;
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
    shared: Arc<Shared>,
}

struct Shared {
    most: usize,
    pending: Mutex<Pending>,
    lines: Throttle,
}

#[derive(Default)]
struct Pending {
    next: u64,
    count: usize,
    /// Those of each source by age, the oldest first. The sender cancels the handshake.
    by_source: HashMap<Option<Source>, BTreeMap<u64, oneshot::Sender<()>>>,
    /// The sources by their number of handshakes, and then by the age of their oldest.
    ranking: BTreeMap<(Reverse<usize>, u64), Option<Source>>,
}

impl Pending {
    /// Adds a handshake, or removes and returns it if `cancel` is `None`.
    fn set(
        &mut self,
        source: Option<Source>,
        id: u64,
        cancel: Option<oneshot::Sender<()>>,
    ) -> Option<oneshot::Sender<()>> {
        let rank = |own: &BTreeMap<u64, _>| Some((Reverse(own.len()), *own.keys().next()?));
        let own = self.by_source.entry(source).or_default();
        if let Some(before) = rank(own) {
            self.ranking.remove(&before);
        }
        self.count -= own.len();
        let removed = match cancel {
            Some(cancel) => own.insert(id, cancel),
            None => own.remove(&id),
        };
        self.count += own.len();
        match rank(own) {
            Some(after) => drop(self.ranking.insert(after, source)),
            None => drop(self.by_source.remove(&source)),
        }
        removed
    }
}

impl PendingHandshakes {
    /// Allows `most` concurrent handshakes, at least one.
    pub fn new(most: usize) -> PendingHandshakes {
        PendingHandshakes {
            shared: Arc::new(Shared {
                most: most.max(1),
                pending: Mutex::default(),
                lines: Throttle::new(LINES_PER_SECOND),
            }),
        }
    }

    fn begin<'a>(
        &'a self,
        source: Option<Source>,
        metrics: &'a ConnectionMetrics,
    ) -> (Turn<'a>, oneshot::Receiver<()>) {
        let (give_way, told) = oneshot::channel();
        let mut pending = self.shared.pending.lock();
        let id = pending.next;
        pending.next += 1;
        let oldest = match pending.ranking.first_key_value() {
            Some((&(_, oldest), &of)) if pending.count >= self.shared.most => {
                pending.set(of, oldest, None)
            }
            _ => None,
        };
        pending.set(source, id, Some(give_way));
        drop(pending);
        if let Some(oldest) = oldest {
            // The oldest handshake may have ended in the meantime.
            let _ = oldest.send(());
        }
        metrics.handshake_began();
        (
            Turn {
                shared: &self.shared,
                metrics,
                source,
                id,
            },
            told,
        )
    }
}

/// A slot among the handshakes in progress.
struct Turn<'a> {
    shared: &'a Shared,
    metrics: &'a ConnectionMetrics,
    source: Option<Source>,
    id: u64,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.shared.pending.lock().set(self.source, self.id, None);
        self.metrics.handshake_ended();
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
    TooSlow,
    #[error("closed the oldest unfinished handshake: too many handshakes are in progress")]
    GaveWay,
    #[error("client speaks TLS on a plaintext listener (https:// instead of http://?)")]
    UnexpectedTls,
    #[error("client closed the connection without a request")]
    Silent,
}

impl Rejection {
    /// Value of the metric's label.
    fn label(&self) -> &'static str {
        match self {
            Self::Handshake(error) => error.label(),
            Self::Io(_) => "io",
            Self::TooSlow => "timeout",
            Self::GaveWay => "gave_way",
            Self::UnexpectedTls => "unexpected_tls",
            Self::Silent => "closed",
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
/// a byte. Returns `None` if that fails or exceeds `deadline`; the socket is then closed, and the
/// failure counted and logged.
pub async fn establish(
    incoming: Incoming,
    tls_mode: TlsMode<'_>,
    deadline: Duration,
    pending: &PendingHandshakes,
    metrics: &ConnectionMetrics,
) -> Option<(Stream, Option<CertificateIdentity>, Permit)> {
    let Incoming {
        stream,
        peer,
        permit,
        ..
    } = incoming;
    let (_turn, told) = pending.begin(peer.map(|peer| Source::of(peer.ip())), metrics);
    let result = tokio::select! {
        // Boxed, because this future is part of each connection's task, which outlives the
        // handshake.
        result = Box::pin(connect(stream, tls_mode)) => result,
        () = tokio::time::sleep(deadline) => Err(Rejection::TooSlow),
        _ = told => Err(Rejection::GaveWay),
    };
    match result {
        Ok((stream, identity)) => Some((stream, identity, permit)),
        Err(rejection) => {
            report(&rejection, peer, &pending.shared.lines, metrics);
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
        0 => Err(Rejection::Silent),
        _ => Ok(first[0] == HANDSHAKE),
    }
}

fn report(
    rejection: &Rejection,
    peer: Option<SocketAddr>,
    lines: &Throttle,
    metrics: &ConnectionMetrics,
) {
    metrics.handshake_failed(rejection.label());
    // Load balancers and port scans connect and disconnect; etcd fills its log with these errors.
    let harmless = matches!(
        rejection,
        Rejection::Silent | Rejection::Handshake(HandshakeError::Closed)
    );
    if harmless {
        tracing::debug!(
            "remote-addr" = peer.map(tracing::field::display),
            error = %rejection,
            "rejected connection on client endpoint"
        );
    } else if let Some(held_back) = lines.pass(Instant::now()) {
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
        let begin = |host| pending.begin(Some(Source::V4([10, 0, 0, host])), &metrics);
        let mut all: Vec<_> = [1, 2, 2, 2, 2, 2].map(begin).into();
        let cancelled: Vec<_> = all
            .iter_mut()
            .map(|(_, told)| told.try_recv().is_ok())
            .collect();
        assert_eq!(cancelled, [false, true, true, false, false, false]);
        drop(all);
        let left = pending.shared.pending.lock();
        assert!(left.count == 0 && left.by_source.is_empty() && left.ranking.is_empty());
    }
}
