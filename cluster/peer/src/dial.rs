//! Outgoing HTTP/2 connections to other members.

use super::bounds::{
    CONNECTION_WINDOW, DIAL_DEADLINE, HEADER_LIST_BYTES, HTTP_FRAME_BYTES_MAX, PENDING_RESETS_MAX,
    RESPONSE_BYTES_MAX, STREAM_WINDOW,
};
use super::call_error::CallError;
use super::frames::{Body, FrameError, Frames, status_in, unary_body};
use super::security::{ConnectionIdentity, SecureError, Security};
use bytes::Bytes;
use holdfast_runtime::diagnostics::with_causes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use prost::Message;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Path of the peer service.
pub(super) const SERVICE: &str = "/holdfast.peer.v1.Peer/";

/// Keep-alive settings of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeepAlive {
    /// Idle time before a ping is sent.
    pub(super) interval: Duration,
    /// Timeout for the response to a ping.
    pub(super) timeout: Duration,
}

impl KeepAlive {
    /// Detects a dead peer within `deadline`.
    pub(super) fn within(deadline: Duration) -> KeepAlive {
        let interval = deadline / 3;
        KeepAlive {
            interval,
            timeout: deadline.saturating_sub(interval),
        }
    }
}

/// A connection to a member. It is closed when this value is dropped.
pub(super) struct Connection {
    pub(super) requests: RequestSender,
    pub(super) peer_identity: ConnectionIdentity,
    _driver: ConnectionTask,
}

/// The background task of a connection. Dropping it aborts the task.
struct ConnectionTask(JoinHandle<()>);

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Sends requests on a connection. Clones use the same connection.
#[derive(Clone)]
pub(super) struct RequestSender {
    sender: SendRequest<Body>,
}

impl Connection {
    /// Connects to a URL, with a timeout.
    pub(super) async fn open(
        security: &Security,
        url: &str,
        keep_alive: Option<KeepAlive>,
    ) -> Result<Connection, CallError> {
        let opening = async {
            let secured = security.dial(url).await;
            let secured = secured.map_err(|error| match error {
                SecureError::Io { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
                    CallError::ConnectionRefused(url.to_owned())
                }
                error => CallError::Unreachable(error.to_string()),
            })?;
            let mut builder = Builder::new(TokioExecutor::new());
            if let Some(pings) = keep_alive {
                builder
                    .keep_alive_interval(pings.interval)
                    .keep_alive_timeout(pings.timeout)
                    .keep_alive_while_idle(true);
            }
            let (sender, driver) = builder
                .timer(TokioTimer::new())
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW)
                .max_frame_size(HTTP_FRAME_BYTES_MAX)
                .max_header_list_size(HEADER_LIST_BYTES)
                .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
                .handshake(secured.io)
                .await
                .map_err(|error| {
                    secured
                        .peer_identity
                        .explain_error(CallError::Unreachable(with_causes(&error)))
                })?;
            let driver = tokio::spawn(async move {
                // Every stream on the connection also receives the error.
                if let Err(error) = driver.await {
                    tracing::debug!(%error, "connection to a member ended");
                }
            });
            Ok(Connection {
                requests: RequestSender { sender },
                peer_identity: secured.peer_identity,
                _driver: ConnectionTask(driver),
            })
        };
        // Box the future: connections are rare and long-lived, and each task would otherwise
        // reserve space for it.
        match tokio::time::timeout(DIAL_DEADLINE, Box::pin(opening)).await {
            Ok(result) => result,
            Err(_) => Err(CallError::Unreachable(format!(
                "{url} does not answer within {} s",
                DIAL_DEADLINE.as_secs()
            ))),
        }
    }
}

impl RequestSender {
    /// Starts a call. Returns the response body after successful headers.
    pub(super) async fn begin(
        &mut self,
        method: &'static str,
        body: Body,
        max_bytes: usize,
    ) -> Result<Frames<Incoming>, CallError> {
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        // HTTP/2 requires an authority, but the other member ignores it.
        *request.uri_mut() = Uri::builder()
            .scheme("http")
            .authority("peer")
            .path_and_query(format!("{SERVICE}{method}"))
            .build()
            .map_err(|error| CallError::Malformed(error.to_string()))?;
        let headers = request.headers_mut();
        let grpc = HeaderValue::from_static("application/grpc");
        headers.insert(header::CONTENT_TYPE, grpc);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        let response = self.sender.send_request(request).await;
        response_frames(
            response.map_err(|error| CallError::Unreachable(with_causes(&error)))?,
            max_bytes,
        )
    }

    /// Makes a unary call.
    pub(super) async fn call<T: Message + Default>(
        &mut self,
        method: &'static str,
        message: &impl Message,
        check: impl FnOnce(&Bytes) -> Result<(), FrameError>,
    ) -> Result<T, CallError> {
        let mut response = self
            .begin(method, unary_body(message), RESPONSE_BYTES_MAX)
            .await?;
        let Some(bytes) = response.next().await? else {
            // An error response may have no body, only a status.
            return Err(CallError::of(response.status()));
        };
        check(&bytes)?;
        let message = T::decode(bytes).map_err(FrameError::from)?;
        match response.next().await? {
            Some(_) => Err(CallError::Malformed("more than one message".to_owned())),
            None if response.status().code() == tonic::Code::Ok => Ok(message),
            None => Err(CallError::of(response.status())),
        }
    }
}

fn response_frames(
    response: Response<Incoming>,
    max_bytes: usize,
) -> Result<Frames<Incoming>, CallError> {
    if response.status() != StatusCode::OK {
        let status = response.status();
        return Err(CallError::Malformed(format!("HTTP status {status}")));
    }
    match status_in(response.headers()) {
        Some(status) if status.code() != tonic::Code::Ok => Err(CallError::of(status)),
        _ => Ok(Frames::new(response.into_body(), max_bytes)),
    }
}
