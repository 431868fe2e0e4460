//! Serves an established connection with HTTP/2 or HTTP/1, and sets the limits of both.

use super::draining;
use super::router::Router;
use crate::calls::drain::DrainReason;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_config::Config;
use holdfast_connections::hang_up::HangUpDetector;
use holdfast_connections::header_timer::HeaderTimer;
use holdfast_connections::http2::{
    ErrorCode, Http2Connection, KeepAlive, Limits, PeekedStream, ServeError,
};
use holdfast_connections::listen::{ListenerPurpose, Stream};
use holdfast_connections::metered::MeteredStream;
use holdfast_node::Node;
use holdfast_runtime::diagnostics::LogLimiter;
use holdfast_runtime::streams::Coalesce;
use hyper::server::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use std::time::{Duration, Instant};

type ClientStream = PeekedStream<HangUpDetector>;

/// Serves a connection until it ends. `refusals` limits the log lines about abusive clients.
/// `is_drainable` says whether another member could serve the client.
pub(crate) async fn serve(
    node: &Node,
    stream: Stream,
    router: Router,
    is_drainable: bool,
    refusals: &LogLimiter,
) {
    let chose_http2 = stream.chose_http2();
    let mut stream = PeekedStream::new(HangUpDetector::new(stream));
    let is_http2 = chose_http2
        || tokio::select! {
            found = stream.has_preface() => match found {
                Ok(has_preface) => has_preface,
                Err(error) => return tracing::debug!(%error, "connection ended"),
            },
            () = wait_for_shutdown(node) => return,
        };
    if is_http2 && is_drainable && draining::should_refuse(node, &mut stream).await {
        return router
            .connection
            .metrics
            .connections
            .count_refused("sick_member");
    }
    // Only for HTTP/2: closing an idle HTTP/1 connection can fail its next request.
    let max_age = node.config.max_connection_age.filter(|_| is_drainable);
    // Boxed, so that a connection has only the memory of its own protocol.
    match is_http2 {
        true => Box::pin(serve_http2(node, stream, router, max_age, refusals)).await,
        false => Box::pin(serve_http1(node, stream, router)).await,
    }
}

/// Polls `future` only after it was woken itself. A connection's task is woken twice for each
/// request, and would otherwise poll a dozen timers and channels each time.
pub(super) fn poll_when_woken(future: impl Future<Output = ()>) -> impl Future<Output = ()> {
    // Without the box, the set would allocate the future's size twice.
    FuturesUnordered::from_iter([Box::pin(future)]).collect::<()>()
}

async fn wait_for_shutdown(node: &Node) {
    // This cannot fail, because the node holds the sender.
    let _ = node
        .lifecycle
        .shutdown
        .subscribe()
        .wait_for(|stopping| *stopping)
        .await;
}

fn metered<S>(stream: S, router: &Router) -> MeteredStream<S> {
    let connection = &router.connection;
    let (metrics, counts) = (&connection.metrics.connections, &connection.traffic.bytes);
    MeteredStream::new(
        stream,
        metrics.clone(),
        counts.clone(),
        connection.memory.clone(),
    )
}

async fn serve_http2(
    node: &Node,
    stream: ClientStream,
    router: Router,
    max_age: Option<Duration>,
    refusals: &LogLimiter,
) {
    let (stream, client) = (metered(stream, &router), router.connection.clone());
    let (tasks, memory) = (client.tasks.clone(), client.memory.clone());
    let mut connection =
        Http2Connection::new(stream, router, http2_limits(&node.config), tasks, memory);
    let closing = poll_when_woken(async {
        tokio::select! {
            () = wait_for_shutdown(node) => {}
            // `Age` is the least urgent reason, so this resolves at every drain.
            _ = client.drain.wait_for(DrainReason::Age) => {}
            () = draining::drain_at_max_age(&client, max_age) => {}
        }
    });
    match connection.serve(node.lifecycle.ready(), closing).await {
        Ok(()) => {}
        Err(ServeError::Io(error)) => return tracing::debug!(%error, "connection ended"),
        // Clients that have gone are no reason for an alert.
        Err(ServeError::Client(error)) if error.code == ErrorCode::NO_ERROR => {
            tracing::debug!(%error, "connection ended");
        }
        Err(ServeError::Client(error)) => {
            client.metrics.connections.count_refused("http2");
            if let Some(held_back) = refusals.admit(Instant::now()) {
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

fn http2_limits(config: &Config) -> Limits {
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

async fn serve_http1(node: &Node, stream: ClientStream, router: Router) {
    let client = router.connection.clone();
    // A connection that is drained from the start still gets one response, which has the reason.
    let is_reusable = !client.drain.has_begun();
    let mut builder = http1_builder(&router);
    builder.keep_alive(is_reusable);
    let stream = metered(Coalesce::new(stream), &router);
    let mut shutdown = node.lifecycle.shutdown.subscribe();
    let upgraded = router.upgraded.clone();
    let serving = builder
        .serve_connection(TokioIo::new(stream), router)
        .with_upgrades();
    tokio::pin!(serving);
    let mut closing = false;
    // Closing an idle HTTP/1 connection can fail its next request. So it is closed only for the
    // urgent drain reasons, for an expiring certificate, and at shutdown.
    loop {
        tokio::select! {
            result = serving.as_mut() => {
                if let Err(error) = result {
                    return tracing::debug!(%error, "connection ended");
                }
                break;
            }
            _ = client.drain.wait_for(DrainReason::NoLeader), if is_reusable && !closing => {
                closing = true;
                serving.as_mut().graceful_shutdown();
            }
            DrainReason::Certificate = client.drain.wait_for(DrainReason::Certificate), if !closing => {
                closing = true;
                serving.as_mut().graceful_shutdown();
            }
            _ = shutdown.wait_for(|stopping| *stopping), if !closing => {
                closing = true;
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
/// Maximum size of a request's headers: enough for tokens, and a bound against the CONTINUATION
/// floods published in 2024.
const HEADER_LIST_BYTES: u32 = 32 << 10;
/// Maximum number of streams of a connection, unless the configuration sets a lower one. Each needs
/// a few kilobytes.
const STREAMS_MAX: u32 = 20_000;

/// Time limit for the headers of an HTTP/1 request, from their first byte.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client's HTTP/1 connection may be idle.
const HTTP1_IDLE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// Limit of HTTP/1's buffers in bytes, and so of a request's headers.
const HTTP1_BUFFER_BYTES: usize = 64 << 10;

fn http1_builder(router: &Router) -> Builder {
    let idle_timeout = match router.apis.purpose {
        ListenerPurpose::Clients => HTTP1_IDLE_TIMEOUT,
        ListenerPurpose::Metrics => HEADER_TIMEOUT,
    };
    let mut builder = Builder::new();
    builder
        .timer(HeaderTimer::new(
            router.connection.memory.clone(),
            idle_timeout,
        ))
        .max_buf_size(HTTP1_BUFFER_BYTES)
        // Otherwise hyper copies each chunk to a buffer that never shrinks, and is not counted.
        .writev(true)
        .header_read_timeout(HEADER_TIMEOUT);
    builder
}
