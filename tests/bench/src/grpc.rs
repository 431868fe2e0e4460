//! A minimal gRPC client on top of `h2`, without buffering, load balancing, extra tasks or full
//! decoding. The client runs on the same machine as the server, so its cost limits the measurable
//! throughput (tests/bench/README.md, "What the client costs").

use crate::{
    answer::{Malformed, Pieces},
    tls::{ConnectError, Dialer},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::future::poll_fn;
use h2::{RecvStream, SendStream, client::SendRequest};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, Version, header};
use prost::Message;

/// Flow-control windows, large enough that a 500-key response (about 150 KB) on each stream never
/// waits for a window update.
const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 64 << 20;

/// Length of the gRPC message prefix: a compression flag (1 byte) and the message length (4 bytes).
const PREFIX: usize = 5;

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("HTTP/2: {0}")]
    Http2(#[from] h2::Error),
    #[error("HTTP status {0}")]
    Http(StatusCode),
    /// Servers may percent-encode the spaces in the message.
    #[error("gRPC status {code}: {}", .message.replace("%20", " "))]
    Status { code: String, message: String },
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the server closed the stream early")]
    Closed,
    #[error("the response is compressed, which was not requested")]
    Compressed,
    #[error("unexpected response: {0}")]
    Wrong(&'static str),
    #[error("invalid URL: {0}")]
    Url(#[from] http::uri::InvalidUri),
}

/// The full URI of an RPC.
#[derive(Clone, Debug)]
pub(crate) struct Rpc(Uri);

/// A connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Connection {
    sender: SendRequest<Bytes>,
    headers: HeaderMap,
    base: String,
}

impl Connection {
    /// Connects, and spawns the connection's task on the current runtime.
    pub(crate) async fn open(dialer: &Dialer) -> Result<Self, CallError> {
        Self::open_with_window(dialer, CONNECTION_WINDOW).await
    }

    /// Like [`Self::open`], but the server can send only `window` bytes that have not been read.
    pub(crate) async fn open_with_window(dialer: &Dialer, window: u32) -> Result<Self, CallError> {
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(window)
            .enable_push(false)
            .handshake(dialer.dial().await?)
            .await?;
        // Every stream reports the errors of the connection, so the task's result is ignored.
        drop(tokio::spawn(connection));
        let mut headers = HeaderMap::with_capacity(3);
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        );
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        headers.insert(
            header::USER_AGENT,
            HeaderValue::from_static(concat!("holdfast-bench/", env!("CARGO_PKG_VERSION"))),
        );
        Ok(Self {
            sender,
            headers,
            base: dialer.base(),
        })
    }

    /// The RPC with a path such as `/etcdserverpb.KV/Put`.
    pub(crate) fn rpc(&self, path: &str) -> Result<Rpc, CallError> {
        Ok(Rpc(format!("{}{path}", self.base).parse()?))
    }

    /// Sends a unary request. `read` parses the response message and must not read beyond it.
    pub(crate) async fn call<T>(
        &mut self,
        rpc: &Rpc,
        message: &impl Message,
        read: impl FnOnce(&mut Pieces) -> Result<T, Malformed>,
    ) -> Result<T, CallError> {
        let mut stream = self.open_stream(rpc).await?;
        stream.send.send_data(frame(message), true)?;
        let mut inbound = stream.inbound().await?;
        let answer = inbound.next(read).await?.ok_or(CallError::Closed)?;
        inbound.finish().await?;
        Ok(answer)
    }

    /// Sends a unary request, and decodes the whole response.
    pub(crate) async fn unary<T: Message + Default>(
        &mut self,
        path: &str,
        message: &impl Message,
    ) -> Result<T, CallError> {
        self.call(&self.rpc(path)?, message, decode).await
    }

    /// Opens a stream, and sends bytes from [`frame`]. With `end`, they are the whole request.
    pub(crate) async fn start(
        &mut self,
        path: &str,
        bytes: Bytes,
        end: bool,
    ) -> Result<Stream, CallError> {
        let mut stream = self.open_stream(&self.rpc(path)?).await?;
        stream.send.send_data(bytes, end)?;
        Ok(stream)
    }

    /// Sends a request from [`frame`], and checks only the status of the response.
    pub(crate) async fn execute(&mut self, path: &str, request: Bytes) -> Result<(), CallError> {
        self.start(path, request, true).await?.finish().await
    }

    /// Whether further streams can be opened.
    pub(crate) async fn is_open(&mut self) -> bool {
        poll_fn(|context| self.sender.poll_ready(context))
            .await
            .is_ok()
    }

    /// Opens a bidirectional stream.
    pub(crate) async fn open_stream(&mut self, rpc: &Rpc) -> Result<Stream, CallError> {
        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = rpc.0.clone();
        *request.headers_mut() = self.headers.clone();
        let (response, send) = self.sender.send_request(request, false)?;
        Ok(Stream { send, response })
    }
}

/// A stream whose response headers have not arrived.
pub(crate) struct Stream {
    send: SendStream<Bytes>,
    response: h2::client::ResponseFuture,
}

impl Stream {
    pub(crate) fn send(&mut self, message: &impl Message) -> Result<(), CallError> {
        Ok(self.send.send_data(frame(message), false)?)
    }

    /// Waits for the response headers and splits the stream.
    pub(crate) async fn begin(self) -> Result<(Outbound, Inbound), CallError> {
        let inbound = receive(self.response).await?;
        Ok((Outbound(self.send), inbound))
    }

    /// Discards the response as it arrives, and checks its status.
    pub(crate) async fn finish(self) -> Result<(), CallError> {
        self.inbound().await?.finish().await
    }

    async fn inbound(self) -> Result<Inbound, CallError> {
        receive(self.response).await
    }
}

/// The sending half of a stream. Dropping it before the end of the stream resets the stream.
pub(crate) struct Outbound(SendStream<Bytes>);

impl Outbound {
    pub(crate) fn send(&mut self, message: &impl Message) -> Result<(), CallError> {
        self.send_framed(frame(message))
    }

    /// Sends any number of messages from [`frame`].
    pub(crate) fn send_framed(&mut self, messages: Bytes) -> Result<(), CallError> {
        Ok(self.0.send_data(messages, false)?)
    }
}

/// The receiving half of a stream.
pub(crate) struct Inbound {
    body: RecvStream,
    pieces: Pieces,
}

impl Inbound {
    /// The next message, or `None` if the stream ended without an error.
    pub(crate) async fn next<T>(
        &mut self,
        read: impl FnOnce(&mut Pieces) -> Result<T, Malformed>,
    ) -> Result<Option<T>, CallError> {
        if !self.fill(PREFIX).await? {
            self.finish().await?;
            return Ok(None);
        }
        if self.pieces.get_u8() != 0 {
            return Err(CallError::Compressed);
        }
        let length = usize::try_from(self.pieces.get_u32()).map_err(|_| Malformed)?;
        if !self.fill(length).await? {
            return Err(CallError::Closed);
        }
        let mut message = self.pieces.split_to(length);
        Ok(Some(read(&mut message)?))
    }

    /// Decodes the next message. The end of the stream is an error.
    pub(crate) async fn message<T: Message + Default>(&mut self) -> Result<T, CallError> {
        self.next(decode).await?.ok_or(CallError::Closed)
    }

    /// Waits until `count` bytes are buffered. Returns false if the stream ended before that.
    async fn fill(&mut self, count: usize) -> Result<bool, CallError> {
        while self.pieces.remaining() < count {
            let Some(piece) = self.body.data().await else {
                return Ok(false);
            };
            let piece = piece?;
            self.body.flow_control().release_capacity(piece.len())?;
            self.pieces.push(piece);
        }
        Ok(true)
    }

    /// Reads the trailers and checks the gRPC status.
    pub(crate) async fn finish(&mut self) -> Result<(), CallError> {
        while let Some(piece) = self.body.data().await {
            self.body.flow_control().release_capacity(piece?.len())?;
        }
        match self.body.trailers().await? {
            Some(trailers) => status(&trailers),
            None => Err(CallError::Closed),
        }
    }
}

async fn receive(response: h2::client::ResponseFuture) -> Result<Inbound, CallError> {
    let response = response.await?;
    if response.status() != StatusCode::OK {
        return Err(CallError::Http(response.status()));
    }
    // An error without a message has the status in the response headers.
    if response.headers().contains_key("grpc-status") {
        status(response.headers())?;
    }
    Ok(Inbound {
        body: response.into_body(),
        pieces: Pieces::default(),
    })
}

fn status(headers: &HeaderMap) -> Result<(), CallError> {
    match headers.get("grpc-status").map(HeaderValue::as_bytes) {
        Some(b"0") => Ok(()),
        Some(code) => Err(CallError::Status {
            code: String::from_utf8_lossy(code).into_owned(),
            message: headers
                .get("grpc-message")
                .map(|message| String::from_utf8_lossy(message.as_bytes()).into_owned())
                .unwrap_or_default(),
        }),
        None => Err(CallError::Closed),
    }
}

fn decode<T: Message + Default>(message: &mut Pieces) -> Result<T, Malformed> {
    Ok(T::decode(message)?)
}

/// Encodes a message with its gRPC prefix.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode_raw(&mut frame);
    frame.freeze()
}
