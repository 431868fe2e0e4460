//! A minimal gRPC client on top of `h2`, without buffering, load balancing or extra tasks. The
//! client runs on the same machine as the server, so its cost limits the measurable throughput.

use super::dialer::Dialer;
use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, Version, header, uri::PathAndQuery};
use prost::Message;
use std::future::poll_fn;

/// Flow-control windows, large enough that a 500-key response (about 150 KB) on each stream never
/// waits for a window update.
const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 64 << 20;

/// Length of the gRPC message prefix: a compression flag (1 byte) and the message length (4 bytes).
const PREFIX_BYTES: usize = 5;

const CLOSED_EARLY: &str = "the server closed the stream early";

/// The status of a call that the server has refused.
#[derive(Debug, thiserror::Error)]
#[error("gRPC status {code}: {}", .message.replace("%20", " "))]
pub(crate) struct Status {
    code: u8,
    message: String,
}

impl Status {
    pub(crate) const OUT_OF_RANGE: u8 = 11;

    /// The code with which the server has refused a call, if it has.
    pub(crate) fn code_of<T>(result: &Result<T>) -> Option<u8> {
        Some(result.as_ref().err()?.downcast_ref::<Self>()?.code)
    }
}

/// A connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    server: Uri,
}

impl Connection {
    /// Connects, and spawns the connection's task on the current runtime.
    pub(crate) async fn open(dialer: &Dialer) -> Result<Self> {
        Self::open_with_window(dialer, CONNECTION_WINDOW).await
    }

    /// Like [`Self::open`], but the server can send only `window` bytes that have not been read.
    pub(crate) async fn open_with_window(dialer: &Dialer, window: u32) -> Result<Self> {
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(window)
            .enable_push(false)
            .handshake(dialer.dial().await?)
            .await?;
        // Every stream reports the errors of the connection, so the task's result is ignored.
        drop(tokio::spawn(connection));
        Ok(Self {
            sender,
            server: dialer.uri.clone(),
        })
    }

    /// Sends a unary request, and decodes the response.
    pub(crate) async fn unary<T: Message + Default>(
        &mut self,
        path: &'static str,
        request: &impl Message,
    ) -> Result<T> {
        let stream = self.start(path, frame(request), true).await?;
        let (_outbound, mut inbound) = stream.begin().await?;
        let response = inbound.message().await?;
        inbound.finish().await?;
        Ok(response)
    }

    /// Sends a request from [`frame`], and checks only the status of the response.
    pub(crate) async fn execute(&mut self, path: &'static str, request: Bytes) -> Result<()> {
        self.start(path, request, true).await?.finish().await
    }

    /// Opens a stream, and sends bytes from [`frame`]. With `end`, they are the whole request.
    pub(crate) async fn start(
        &mut self,
        path: &'static str,
        bytes: Bytes,
        end: bool,
    ) -> Result<Stream> {
        self.send(path, "application/grpc", bytes, end).await
    }

    /// Calls the JSON gateway, and returns the length of the response.
    pub(crate) async fn post_json(&mut self, path: &'static str, body: Bytes) -> Result<usize> {
        let stream = self.send(path, "application/json", body, true).await?;
        let (_outbound, mut inbound) = stream.begin().await?;
        inbound.skip_data().await
    }

    async fn send(
        &mut self,
        path: &'static str,
        content_type: &'static str,
        bytes: Bytes,
        end: bool,
    ) -> Result<Stream> {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let mut uri = self.server.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(path));
        let request = Request::post(uri)
            .version(Version::HTTP_2)
            .header(header::CONTENT_TYPE, HeaderValue::from_static(content_type))
            .header(header::TE, HeaderValue::from_static("trailers"))
            .header(
                header::USER_AGENT,
                HeaderValue::from_static("holdfast-bench"),
            )
            .body(())?;
        let (response, mut send) = self.sender.send_request(request, false)?;
        send.send_data(bytes, end)?;
        Ok(Stream { send, response })
    }

    /// Whether further streams can be opened.
    pub(crate) async fn is_open(&mut self) -> bool {
        poll_fn(|context| self.sender.poll_ready(context))
            .await
            .is_ok()
    }
}

/// A stream whose response headers have not arrived.
pub(crate) struct Stream {
    send: SendStream<Bytes>,
    response: ResponseFuture,
}

impl Stream {
    /// Waits for the response headers and splits the stream.
    pub(crate) async fn begin(self) -> Result<(Outbound, Inbound)> {
        let response = self.response.await?;
        let status = response.status();
        ensure!(status == StatusCode::OK, "HTTP status {status}");
        // An error without a message has the status in the response headers.
        if response.headers().contains_key("grpc-status") {
            check_status(response.headers())?;
        }
        let inbound = Inbound {
            body: response.into_body(),
            unread: Bytes::new(),
        };
        Ok((Outbound(self.send), inbound))
    }

    /// Discards the response as it arrives, and checks its status.
    pub(crate) async fn finish(self) -> Result<()> {
        self.discard().await.map(drop)
    }

    /// Like [`Self::finish`], and returns the length of the response.
    pub(crate) async fn discard(self) -> Result<usize> {
        let (_outbound, mut inbound) = self.begin().await?;
        let bytes = inbound.skip_data().await?;
        inbound.finish().await.map(|()| bytes)
    }
}

/// The sending half of a stream. Dropping both halves before the end resets the stream.
pub(crate) struct Outbound(SendStream<Bytes>);

impl Outbound {
    /// Sends any number of messages from [`frame`].
    pub(crate) fn send(&mut self, messages: Bytes) -> Result<()> {
        Ok(self.0.send_data(messages, false)?)
    }
}

/// The receiving half of a stream.
pub(crate) struct Inbound {
    body: RecvStream,
    /// The rest of the last DATA frame.
    unread: Bytes,
}

impl Inbound {
    /// Decodes the next message. The end of the stream is an error.
    pub(crate) async fn message<T: Message + Default>(&mut self) -> Result<T> {
        let mut prefix = self.read(PREFIX_BYTES).await?;
        ensure!(prefix.get_u8() == 0, "the response is compressed");
        Ok(T::decode(self.read(prefix.get_u32() as usize).await?)?)
    }

    /// Reads `count` bytes. They are copied only if they span several frames.
    async fn read(&mut self, count: usize) -> Result<Bytes> {
        let mut joined = Vec::new();
        while joined.len() + self.unread.len() < count {
            if !self.unread.is_empty() {
                joined.reserve(count - joined.len());
                joined.extend_from_slice(&self.unread);
            }
            let Some(data) = self.body.data().await else {
                self.finish().await?;
                bail!(CLOSED_EARLY);
            };
            self.unread = data?;
            self.body
                .flow_control()
                .release_capacity(self.unread.len())?;
        }
        let last = self.unread.split_to(count - joined.len());
        if joined.is_empty() {
            return Ok(last);
        }
        joined.extend_from_slice(&last);
        Ok(joined.into())
    }

    /// Reads the trailers and checks the gRPC status.
    pub(crate) async fn finish(&mut self) -> Result<()> {
        self.skip_data().await?;
        check_status(&self.body.trailers().await?.context(CLOSED_EARLY)?)
    }

    /// Returns the number of bytes.
    async fn skip_data(&mut self) -> Result<usize> {
        let mut bytes = 0;
        while let Some(data) = self.body.data().await {
            let length = data?.len();
            self.body.flow_control().release_capacity(length)?;
            bytes += length;
        }
        Ok(bytes)
    }
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    match text("grpc-status").context(CLOSED_EARLY)?.parse()? {
        0 => Ok(()),
        code => {
            let message = text("grpc-message").unwrap_or_default().to_owned();
            Err(Status { code, message }.into())
        }
    }
}

/// Encodes a message with its gRPC prefix.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode_raw(&mut frame);
    frame.freeze()
}
