//! Serves an established connection with HTTP/2 or HTTP/1, and sets the limits of both.

use crate::router::Router;
use holdfast_config::{Config, Http2Engine};
use holdfast_connections::authority::WithAuthority;
use holdfast_connections::hang_up::NoticesHangUp;
use holdfast_connections::header_timer::HeaderTimer;
use holdfast_connections::http2::{
    ErrorCode, Http2Connection, KeepAlive, Limits, Peeked, ServeError,
};
use holdfast_connections::listen::{Purpose, Stream, Throttle};
use holdfast_connections::metered::Metered;
use holdfast_connections::scheduler::Tasks;
use holdfast_node::Node;
use holdfast_streams::Coalesce;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::time::{Duration, Instant};

type ClientStream = Peeked<NoticesHangUp>;

/// Serves a connection until it ends. `refusals` limits the log lines about abusive clients.
pub(crate) async fn serve(node: &Node, stream: Stream, router: Router, refusals: &Throttle) {
    let chose_http2 = stream.chose_http2();
    let mut stream = Peeked::new(NoticesHangUp::new(stream));
    let is_own = node.config.http2_engine == Http2Engine::Holdfast
        && (chose_http2
            || tokio::select! {
                found = stream.has_preface() => match found {
                    Ok(has_preface) => has_preface,
                    Err(error) => return tracing::debug!(%error, "connection ended"),
                },
                () = stopping(node) => return,
            });
    // Boxed, so that a connection has only the memory of its own protocol.
    match is_own {
        true => Box::pin(serve_http2(node, stream, router, refusals)).await,
        false => Box::pin(serve_with_hyper(node, stream, router)).await,
    }
}

async fn stopping(node: &Node) {
    // The node holds the sender.
    let _ = node
        .shutdown
        .subscribe()
        .wait_for(|stopping| *stopping)
        .await;
}

fn metered<S>(stream: S, router: &Router) -> Metered<S> {
    let connection = &router.connection;
    let (metrics, counts) = (&connection.node().metrics, &connection.traffic.bytes);
    Metered::new(
        stream,
        metrics.clone(),
        counts.clone(),
        connection.memory.clone(),
    )
}

async fn serve_http2(node: &Node, stream: ClientStream, router: Router, refusals: &Throttle) {
    let (stream, client) = (metered(stream, &router), router.connection.clone());
    let (tasks, memory) = (client.tasks.clone(), client.memory.clone());
    let mut connection = Http2Connection::new(stream, router, limits(&node.config), tasks, memory);
    match connection
        .serve(node.readiness.ready(), stopping(node))
        .await
    {
        Ok(()) => {}
        Err(ServeError::Io(error)) => return tracing::debug!(%error, "connection ended"),
        // Clients that have gone are no reason for an alert.
        Err(ServeError::Client(error)) if error.code == ErrorCode::NO_ERROR => {
            tracing::debug!(%error, "connection ended");
        }
        Err(ServeError::Client(error)) => {
            node.metrics.connection_refused("http2");
            if let Some(held_back) = refusals.pass(Instant::now()) {
                tracing::warn!(
                    "remote-addr" = client.client_address.map(tracing::field::display),
                    reason = error.reason,
                    held_back,
                    "closing a connection whose client breaks a rule or a limit of HTTP/2"
                );
            }
        }
    }
    connection.close().await;
}

fn limits(config: &Config) -> Limits {
    let timeout = config.grpc_keepalive.timeout;
    let interval = config.grpc_keepalive.interval;
    Limits {
        streams: config.max_concurrent_streams.min(STREAMS_MAX),
        header_list_bytes: HEADER_LIST_BYTES,
        stream_window: STREAM_WINDOW,
        connection_window: CONNECTION_WINDOW,
        preface_timeout: config.tls_handshake_timeout,
        keep_alive: interval.map(|interval| KeepAlive { interval, timeout }),
        ..Limits::default()
    }
}

/// Serves HTTP/1, and HTTP/2 with `--http2-engine=h2`.
async fn serve_with_hyper(node: &Node, stream: ClientStream, router: Router) {
    let builder = hyper_builder(node, &router);
    let mut stream = WithAuthority::new(metered(Coalesce::new(stream), &router));
    let mut shutdown = node.shutdown.subscribe();
    if !node.readiness.is_ready() {
        // Most gRPC clients consider a server ready once it sends its HTTP/2 settings, and use
        // other servers until then. So wait with these settings until the node is ready.
        tokio::select! {
            () = node.readiness.ready() => {}
            asked = stream.first_request() => if asked.is_err() { return },
            _ = shutdown.wait_for(|stopping| *stopping) => return,
        }
    }
    let upgraded = router.upgraded.clone();
    let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream), router);
    tokio::pin!(serving);
    let mut ending = false;
    loop {
        tokio::select! {
            result = serving.as_mut() => {
                if let Err(error) = result {
                    return tracing::debug!(%error, "connection ended");
                }
                break;
            }
            _ = shutdown.wait_for(|stopping| *stopping), if !ending => {
                ending = true;
                serving.as_mut().graceful_shutdown();
            }
        }
    }
    upgraded.run().await;
}

/// HTTP/2 receive window of a stream, in bytes: more than the largest request by default.
const STREAM_WINDOW: u32 = 2 << 20;
/// HTTP/2 receive window of a connection, in bytes.
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Maximum size of a request's headers: enough for tokens, but a limit for CONTINUATION floods
/// (2024).
const HEADER_LIST_BYTES: u32 = 32 << 10;
/// For `h2`: maximum number of streams that a client has reset before the server accepted them (rapid
/// reset, CVE-2023-44487). Well-behaved clients that cancel all their calls at once need some, because
/// their other calls use the same connection.
const PENDING_RESETS: usize = 520;
/// For `h2`: limit for unsent responses of a stream, in bytes.
const SEND_BUFFER: usize = 1 << 20;
/// Maximum number of streams of a connection, unless the configuration sets a lower one. Each needs
/// a few kilobytes.
const STREAMS_MAX: u32 = 20_000;

/// Time limit for the headers of an HTTP/1 request, from their first byte.
const HEADERS_MAX: Duration = Duration::from_secs(10);
/// How long a client's HTTP/1 connection may be idle.
const HTTP1_IDLE_MAX: Duration = Duration::from_secs(2 * 3600);
/// Limit of HTTP/1's buffers in bytes, and so of a request's headers.
const HTTP1_BUFFER: usize = 64 << 10;

fn hyper_builder(node: &Node, router: &Router) -> Builder<Tasks> {
    let keepalive = &node.config.grpc_keepalive;
    let mut builder = Builder::new(router.connection.tasks.clone());
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(node.config.max_concurrent_streams.min(STREAMS_MAX))
        .max_header_list_size(HEADER_LIST_BYTES)
        .max_pending_accept_reset_streams(PENDING_RESETS)
        .max_send_buf_size(SEND_BUFFER)
        .keep_alive_interval(keepalive.interval);
    if let Some(timeout) = keepalive.timeout {
        builder.http2().keep_alive_timeout(timeout);
    }
    let idle_max = match router.surfaces.purpose {
        Purpose::Clients => HTTP1_IDLE_MAX,
        Purpose::Metrics => HEADERS_MAX,
    };
    builder
        .http1()
        .timer(HeaderTimer::new(router.connection.memory.clone(), idle_max))
        .max_buf_size(HTTP1_BUFFER)
        // Otherwise hyper copies each chunk to a buffer that never shrinks, and is not counted.
        .writev(true)
        .header_read_timeout(HEADERS_MAX);
    builder
}
