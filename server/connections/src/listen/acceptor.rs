//! Accepts connections on a dedicated thread and distributes them to the workers.
//!
//! With SO_REUSEPORT the kernel picks a listener by a hash of the addresses. That left one of two
//! runtimes idle; a single acceptor thread distributes evenly.

use super::bind::{BoundSockets, Listener, SocketFile};
use super::permit::{ConnectionLimiter, ConnectionPermit};
use super::stream::Socket;
use crate::metrics::ConnectionMetrics;
use futures::future::join_all;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_runtime::threads::CpuYielder;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The server sends no pings over HTTP/1 and WebSocket, so TCP must detect a client that has
/// vanished.
const KEEPALIVE: socket2::TcpKeepalive =
    socket2::TcpKeepalive::new().with_time(Duration::from_secs(60));

/// Back-off after errors that persist: no file descriptors or no memory. Long enough to avoid a
/// busy loop, short enough to recover quickly.
const ACCEPT_BACK_OFF: Duration = Duration::from_millis(100);

/// Connection limit of the listeners for metrics and health. They have a separate limit, so that
/// unauthenticated clients there cannot use up the connections of etcd clients.
const METRICS_CONNECTIONS_MAX: usize = 128;
/// Their limit per address (one /64 of IPv6), so that one client cannot block health probes.
const METRICS_PER_SOURCE_MAX: usize = 64;

/// Which clients a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerPurpose {
    /// Requests of clients.
    Clients,
    /// Metrics and health checks only.
    Metrics,
}

/// An accepted connection before its handshake.
pub struct AcceptedConnection {
    /// The socket.
    pub stream: Socket,
    /// `None` for a unix socket.
    pub peer: Option<SocketAddr>,
    /// Index of the listener in the list that the acceptor was started with.
    pub listener: usize,
    /// Must be kept until the connection is closed.
    pub permit: ConnectionPermit,
}

/// The acceptor's limits.
#[derive(Clone, Copy, Debug)]
pub struct AcceptorOptions {
    /// Number of workers.
    pub workers: usize,
    /// Connection limit of the listeners for clients.
    pub max_connections: usize,
    /// Connection limit per address (one /64 of IPv6), if there is one.
    pub max_per_source: Option<usize>,
}

/// The accepting thread. Dropping it stops the thread, closes the listeners and removes their unix
/// sockets.
pub struct Acceptor {
    stop: Arc<Notify>,
    thread: Option<JoinHandle<()>>,
}

impl Acceptor {
    /// Starts to accept. `dispatch` gets each connection with the index of its worker; it must not
    /// block.
    ///
    /// # Errors
    ///
    /// The thread or its event loop cannot be created.
    pub fn start(
        listeners: Vec<(BoundSockets, ListenerPurpose)>,
        options: AcceptorOptions,
        metrics: Arc<ConnectionMetrics>,
        dispatch: impl Fn(usize, AcceptedConnection) + Send + 'static,
    ) -> io::Result<Acceptor> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let stop = Arc::new(Notify::new());
        let stopped = stop.clone();
        let sockets: Vec<_> = {
            // Tokio registers a socket with the runtime whose context is entered.
            let _context = runtime.enter();
            listeners
                .into_iter()
                .enumerate()
                .flat_map(|(index, (bound, purpose))| {
                    bound
                        .listeners
                        .into_iter()
                        .map(move |listener| AsyncListener::new(index, purpose, listener))
                })
                .collect::<io::Result<_>>()?
        };
        let new_limiter = |max_connections, per_source| {
            ConnectionLimiter::new(
                options.workers,
                max_connections,
                per_source,
                metrics.clone(),
            )
        };
        let distributor = Distributor {
            clients: new_limiter(options.max_connections, options.max_per_source),
            scrapers: new_limiter(METRICS_CONNECTIONS_MAX, Some(METRICS_PER_SOURCE_MAX)),
            metrics,
            refusals: LogLimiter::per_second(1),
            failures: LogLimiter::per_second(1),
            dispatch,
        };
        let thread = std::thread::Builder::new()
            .name("hf-accept".to_owned())
            .spawn(move || {
                runtime.block_on(async {
                    tokio::select! {
                        () = stopped.notified() => {}
                        _ = join_all(sockets.iter().map(|listener| distributor.serve(listener))) => {}
                    }
                });
                drop(sockets);
            })?;
        Ok(Acceptor {
            stop,
            thread: Some(thread),
        })
    }

    /// Stops accepting and waits until the listeners are closed. Accepted connections stay open.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.stop.notify_one();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the accepting thread panicked");
        }
    }
}

/// A listening socket in the event loop.
struct AsyncListener {
    index: usize,
    purpose: ListenerPurpose,
    socket: AsyncSocket,
}

enum AsyncSocket {
    Tcp(tokio::net::TcpListener),
    Unix(
        tokio::net::UnixListener,
        #[expect(dead_code, reason = "removes the socket's file when dropped")] SocketFile,
    ),
}

impl AsyncListener {
    fn new(
        index: usize,
        purpose: ListenerPurpose,
        listener: Listener,
    ) -> io::Result<AsyncListener> {
        let socket = match listener {
            Listener::Tcp(listener) => {
                AsyncSocket::Tcp(tokio::net::TcpListener::from_std(listener)?)
            }
            Listener::Unix(listener, file) => {
                AsyncSocket::Unix(tokio::net::UnixListener::from_std(listener)?, file)
            }
        };
        Ok(AsyncListener {
            index,
            purpose,
            socket,
        })
    }

    /// Accepts a connection and detaches it from this event loop, so that its worker can register
    /// it with another one.
    async fn accept(&self) -> io::Result<(Socket, Option<SocketAddr>)> {
        match &self.socket {
            AsyncSocket::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                stream.set_nodelay(true)?;
                socket2::SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
                Ok((Socket::Tcp(stream.into_std()?), Some(peer)))
            }
            AsyncSocket::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream.into_std()?), None))
            }
        }
    }
}

/// Counts connections and distributes them to the workers.
struct Distributor<F> {
    clients: Arc<ConnectionLimiter>,
    scrapers: Arc<ConnectionLimiter>,
    metrics: Arc<ConnectionMetrics>,
    refusals: LogLimiter,
    failures: LogLimiter,
    dispatch: F,
}

impl<F: Fn(usize, AcceptedConnection)> Distributor<F> {
    /// Accepts on one listening socket forever.
    async fn serve(&self, listener: &AsyncListener) {
        let mut yielder = CpuYielder::default();
        loop {
            yielder.tick();
            match listener.accept().await {
                Ok((stream, peer)) => self.admit(listener, stream, peer),
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    if let Some(held_back) = self.failures.admit(Instant::now()) {
                        tracing::error!(%error, held_back, "cannot accept connections");
                    }
                    tokio::time::sleep(ACCEPT_BACK_OFF).await;
                }
            }
        }
    }

    fn admit(&self, listener: &AsyncListener, stream: Socket, peer: Option<SocketAddr>) {
        let connections = match listener.purpose {
            ListenerPurpose::Clients => &self.clients,
            ListenerPurpose::Metrics => &self.scrapers,
        };
        match connections.admit(peer.map(|peer| peer.ip())) {
            Ok(permit) => {
                let incoming = AcceptedConnection {
                    stream,
                    peer,
                    listener: listener.index,
                    permit,
                };
                (self.dispatch)(incoming.permit.worker(), incoming);
            }
            Err(refusal) => {
                refusal.count(&self.metrics);
                drop(stream);
                if let Some(held_back) = self.refusals.admit(Instant::now()) {
                    tracing::warn!(
                        "remote-addr" = peer.map(tracing::field::display),
                        reason = refusal.reason(),
                        // The listeners for metrics have fixed limits.
                        setting = (listener.purpose == ListenerPurpose::Clients)
                            .then(|| refusal.setting()),
                        held_back,
                        "refused connection"
                    );
                }
            }
        }
    }
}

/// Errors that Linux reports when a connection was closed before it was accepted (accept(2)). The
/// next connection may work.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind as K;
    matches!(
        error.kind(),
        K::ConnectionAborted
            | K::ConnectionReset
            | K::ConnectionRefused
            | K::Interrupted
            | K::WouldBlock
            | K::NotConnected
            | K::InvalidInput
            | K::NetworkDown
            | K::NetworkUnreachable
            | K::HostUnreachable
            | K::TimedOut
            | K::BrokenPipe
    )
}
