//! One request with its responses, on any transport.

use super::{http1, http2, json_of, text_of, websocket};
use bytes::Bytes;
use holdfast_harness::{HttpResponse, is_reference, reason, security::dial::Io, soon};
use serde_json::Value;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tonic::{Code, Status};

/// The direction to the server.
pub(crate) enum Sender {
    /// HTTP/1.1 with a `Content-Length`.
    Sized(WriteHalf<Io>),
    Chunked(WriteHalf<Io>),
    Http2(h2::SendStream<Bytes>),
    WebSocket(WriteHalf<Io>),
}

impl Sender {
    /// Sends bytes without the framing of HTTP/1.1 or WebSocket.
    pub(crate) async fn raw(&mut self, data: &[u8]) -> Result<(), String> {
        match self {
            Self::Sized(io) | Self::Chunked(io) | Self::WebSocket(io) => {
                io.write_all(data).await.map_err(text_of)?;
                io.flush().await.map_err(text_of)
            }
            Self::Http2(stream) => http2::send(stream, data).await,
        }
    }

    /// The bytes on the wire for a part of the body, or for a message of a WebSocket.
    pub(crate) fn framed(&self, data: &[u8]) -> Vec<u8> {
        match self {
            Self::Sized(_) | Self::Http2(_) => data.to_vec(),
            Self::Chunked(_) => {
                [format!("{:x}\r\n", data.len()).as_bytes(), data, b"\r\n"].concat()
            }
            Self::WebSocket(_) => websocket::frame(websocket::FIN | websocket::TEXT, data),
        }
    }

    pub(crate) async fn send(&mut self, data: &[u8]) -> Result<(), String> {
        self.raw(&self.framed(data)).await
    }

    /// Ends the body. A WebSocket stays open.
    pub(crate) async fn finish(&mut self) -> Result<(), String> {
        match self {
            Self::Sized(_) | Self::WebSocket(_) => Ok(()),
            Self::Chunked(_) => self.raw(b"0\r\n\r\n").await,
            Self::Http2(stream) => stream.send_data(Bytes::new(), true).map_err(text_of),
        }
    }

    pub(crate) async fn send_all(&mut self, body: &[u8]) -> Result<(), String> {
        self.send(body).await?;
        self.finish().await
    }
}

/// The direction to the client.
pub(crate) enum Receiver {
    Http1(http1::Reader),
    Http2(http2::Reader),
    WebSocket(http1::Reader),
}

impl Receiver {
    pub(crate) async fn head(&mut self) -> Result<HttpResponse, String> {
        match self {
            Self::Http1(reader) | Self::WebSocket(reader) => reader.head().await,
            Self::Http2(reader) => reader.head().await,
        }
    }

    /// The next chunk, DATA frame or WebSocket message; `None` after a regular end.
    pub(crate) async fn piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        let status = self.head().await?.status;
        match self {
            Self::WebSocket(reader) if status == 101 => websocket::message(reader).await,
            Self::Http1(reader) | Self::WebSocket(reader) => reader.chunk().await,
            Self::Http2(reader) => reader.data().await,
        }
    }

    /// Reads the whole response.
    pub(crate) async fn response(&mut self) -> Result<HttpResponse, String> {
        let head = self.head().await?;
        let mut body = Vec::new();
        while let Some(piece) = self.piece().await? {
            body.extend(piece);
        }
        let body = String::from_utf8(body).unwrap();
        Ok(HttpResponse { body, ..head })
    }
}

/// A request in progress. Dropping it closes its connection.
pub(crate) struct Stream {
    pub(crate) sender: Sender,
    pub(crate) receiver: Receiver,
    /// The received bytes after the last whole line.
    rest: Vec<u8>,
}

impl Stream {
    pub(super) fn new(sender: Sender, receiver: Receiver) -> Self {
        Self {
            sender,
            receiver,
            rest: Vec::new(),
        }
    }

    pub(crate) async fn send(&mut self, text: &str) {
        let sent = soon("room to send", self.sender.send(text.as_bytes())).await;
        sent.unwrap();
    }

    pub(crate) async fn head(&mut self) -> HttpResponse {
        soon("a response", self.receiver.head()).await.unwrap()
    }

    /// The next message; `None` after a regular end.
    pub(crate) async fn try_next(&mut self) -> Result<Option<Value>, String> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.rest[searched..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<_> = self.rest.drain(..=searched + at).collect();
                return Ok(Some(json_of(str::from_utf8(&line).unwrap())));
            }
            searched = self.rest.len();
            match self.receiver.piece().await? {
                None if self.rest.is_empty() => return Ok(None),
                // The response of a unary call ends without a newline.
                None => self.rest.push(b'\n'),
                Some(piece) => {
                    if matches!(self.receiver, Receiver::WebSocket(_)) {
                        assert!(!piece.contains(&b'\n'), "a newline in a message");
                        return Ok(Some(json_of(str::from_utf8(&piece).unwrap())));
                    }
                    self.rest.extend(piece);
                }
            }
        }
    }

    pub(crate) async fn next(&mut self) -> Option<Value> {
        soon("a message or the end", self.try_next()).await.unwrap()
    }

    /// The next message without its envelope, or its error.
    pub(crate) async fn outcome(&mut self) -> Result<Value, Status> {
        match self.next().await {
            Some(message) => outcome(message),
            None => panic!("the stream ended without a message"),
        }
    }

    /// The next message, which must be a result of a stream.
    pub(crate) async fn result(&mut self) -> Value {
        let mut message = self.next().await.unwrap_or_default();
        assert!(message["result"].is_object(), "no result: {message}");
        message["result"].take()
    }

    /// Reads until the stream ends in any way, and returns the messages before that.
    pub(crate) async fn ends(&mut self) -> Vec<Value> {
        let mut messages = Vec::new();
        soon("the end of the stream", async {
            while let Ok(Some(message)) = self.try_next().await {
                messages.push(message);
            }
        })
        .await;
        messages
    }

    /// Checks that the HTTP status fits the first message.
    pub(super) async fn check_status(&mut self, first: &Result<Value, Status>) {
        let head = self.head().await;
        let expected = match first {
            Err(status) if !status.metadata().contains_key(CANCEL_REASON) => {
                http_status(status.code()).0
            }
            _ => 200,
        };
        assert_eq!(head.status, expected, "{first:?}");
        assert_eq!(head.header("content-type"), Some("application/json"));
    }
}

/// Marks an error that is the reason of a canceled watch, and so has status 200.
const CANCEL_REASON: &str = "cancel-reason";

/// The content of a message, or its error. A watch that is canceled with a status is an error, too.
///
/// Also checks that Holdfast's errors have the JSON fields of both etcd 3.5 and 3.6.
#[track_caller]
pub(crate) fn outcome(mut message: Value) -> Result<Value, Status> {
    // A stream wraps each message in `result` or `error`. A unary response has no such envelope,
    // and is an error if it has a `code`.
    if message["result"].is_object() {
        let text = message["result"]["cancel_reason"].as_str();
        let Some(text) = text.filter(|text| text.starts_with("rpc error")) else {
            return Ok(message["result"].take());
        };
        let mut status = reason(text);
        let mark = "true".parse().unwrap();
        status.metadata_mut().insert(CANCEL_REASON, mark);
        return Err(status);
    }
    let in_stream = message["error"].is_object();
    let error = if in_stream {
        &message["error"]
    } else {
        &message
    };
    let Some(code) = error["code"].as_i64() else {
        assert!(!in_stream, "an error without a code: {message}");
        return Ok(message);
    };
    let code = Code::from(i32::try_from(code).unwrap());
    if !is_reference() && in_stream {
        assert_eq!(error["grpc_code"], error["code"], "{message}");
        assert_eq!(error["http_code"], http_status(code).0, "{message}");
        assert!(error["http_status"].is_string(), "{message}");
        if let Some(text) = http_status(code).1 {
            assert_eq!(error["http_status"], text, "{message}");
        }
    } else if !is_reference() {
        assert_eq!(error["error"], error["message"], "{message}");
    }
    Err(Status::new(code, error["message"].as_str().unwrap()))
}

/// The HTTP status of a gRPC code, and its standard text.
fn http_status(code: Code) -> (u16, Option<&'static str>) {
    let (status, text) = match code {
        Code::Ok => (200, "OK"),
        Code::Cancelled => return (499, None),
        Code::Unknown | Code::Internal | Code::DataLoss => (500, "Internal Server Error"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => (400, "Bad Request"),
        Code::DeadlineExceeded => (504, "Gateway Timeout"),
        Code::NotFound => (404, "Not Found"),
        Code::AlreadyExists | Code::Aborted => (409, "Conflict"),
        Code::PermissionDenied => (403, "Forbidden"),
        Code::ResourceExhausted => (429, "Too Many Requests"),
        Code::Unimplemented => (501, "Not Implemented"),
        Code::Unavailable => (503, "Service Unavailable"),
        Code::Unauthenticated => (401, "Unauthorized"),
    };
    (status, Some(text))
}
