//! Calls over WebSocket: the client's messages are the request body, and each line of the response
//! is a text message.

use super::GatewayCall;
use super::frame_lengths::FrameLengths;
use super::requests::{JsonRequestReader, text_bytes_max};
use crate::calls::connection::Connection;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use holdfast_api::json::{error_body, error_line};
use holdfast_connections::connection_memory::{ConnectionMemory, CountedRequest};
use holdfast_connections::request_body::{RECEIVE_TIMEOUT, receive_timed_out};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::time::Sleep;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_util::io::InspectReader;
use tonic::Status;

/// Longer messages are sent in fragments, because the library keeps a buffer for the longest frame.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// Bytes that are read at once.
const READ_BYTES: usize = 4 << 10;
/// The memory of both buffers while requests are short.
const BUFFER_BYTES: usize = READ_BYTES + FRAME_BYTES_MAX;
/// How long the client may take to confirm the close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

type Inspector = Box<dyn FnMut(&[u8]) + Send>;
type Socket = WebSocketStream<InspectReader<TokioIo<hyper::upgrade::Upgraded>, Inspector>>;
type ReceivedRequest = Result<Bytes, Status>;

/// The WebSocket call of a connection that was upgraded. The task of the connection runs it, so
/// that it ends like any other call when the client's certificate or tenant is no longer valid.
#[derive(Clone, Default)]
pub(crate) struct Upgraded(Arc<Mutex<Option<BoxFuture<'static, ()>>>>);

impl Upgraded {
    /// Serves the WebSocket, if the connection has become one.
    pub(crate) async fn run(&self) {
        let call = self.0.lock().take();
        if let Some(call) = call {
            call.await;
        }
    }
}

pub(super) fn is_requested(parts: &Parts) -> bool {
    let is_websocket =
        |protocol: &HeaderValue| protocol.as_bytes().eq_ignore_ascii_case(b"websocket");
    parts.method == Method::GET && parts.headers.get(UPGRADE).is_some_and(is_websocket)
}

/// The token in the list of sub-protocols `Bearer, TOKEN`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let protocols = headers.get(SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    Some(protocols.strip_prefix("Bearer,")?.trim())
}

/// Browsers cannot set headers of a WebSocket, so the token is a sub-protocol or a cookie.
pub(super) fn add_token(headers: &HeaderMap, metadata: &mut HeaderMap) {
    let cookies = headers.get_all(COOKIE).iter();
    let mut cookies = cookies
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'));
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));
    if let Some(token) = bearer(headers)
        .or(cookie)
        .and_then(|token| token.parse().ok())
    {
        metadata.insert(AUTHORIZATION, token);
    }
}

/// Accepts an upgrade. The call starts when the response is sent.
pub(super) fn accept(
    gateway_call: GatewayCall,
    parts: &mut Parts,
    upgraded: &Upgraded,
) -> Result<Response<Bytes>, Status> {
    let invalid = || {
        Status::invalid_argument("invalid handshake: expected WebSocket version 13 over HTTP/1.1")
    };
    let upgrade = parts.extensions.remove::<OnUpgrade>().ok_or_else(invalid)?;
    let is_known = parts
        .headers
        .get(SEC_WEBSOCKET_VERSION)
        .is_some_and(|version| version == "13");
    let key = parts.headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_known);
    let accepted = key.and_then(|key| derive_accept_key(key.as_bytes()).parse().ok());
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(SEC_WEBSOCKET_ACCEPT, accepted.ok_or_else(invalid)?);
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    if bearer(&parts.headers).is_some() {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    let buffers = BufferAccounting::new(gateway_call.connection.memory.clone())?;
    *upgraded.0.lock() = Some(Box::pin(run(gateway_call, upgrade, buffers)));
    Ok(response)
}

async fn run(gateway_call: GatewayCall, upgrade: OnUpgrade, mut buffers: BufferAccounting) {
    let Ok(stream) = upgrade.await else { return };
    let text_bytes_max = text_bytes_max(gateway_call.bytes_max());
    let stream = InspectReader::new(TokioIo::new(stream), buffers.inspector(text_bytes_max));
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(4 * FRAME_BYTES_MAX)
        .max_message_size(Some(text_bytes_max))
        .max_frame_size(Some(text_bytes_max));
    let socket = Socket::from_raw_socket(stream, Role::Server, Some(config)).await;
    let (mut sink, mut messages) = socket.split();
    let reader = JsonRequestReader::new(gateway_call.route, gateway_call.bytes_max());
    let connection = gateway_call.connection.clone();
    let (sender, requests) = mpsc::channel(1);
    tokio::select! {
        () = receive(&connection, &mut messages, reader, &mut buffers, sender) => {}
        _ = respond(gateway_call, requests, &mut sink) => {}
    }
    // Closing a socket with unread bytes would discard what the client has not received yet.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, async {
        let _ = sink.close().await;
        while let Ok(Some(_)) = buffers.next_message(&mut messages, 0).await {
            tokio::task::yield_now().await;
        }
        // The library does not flush its answer to a close frame.
        if let Ok(mut socket) = sink.reunite(messages) {
            let _ = socket.get_mut().shutdown().await;
        }
    })
    .await;
}

/// Reads the client's messages, within limits of memory and time. It charges the client for the
/// WebSocket's buffers, which stay as large as the longest message. A read fails if a request stays
/// incomplete for [`RECEIVE_TIMEOUT`].
struct BufferAccounting {
    memory: Arc<ConnectionMemory>,
    charge: CountedRequest,
    /// The size up to which the buffers for requests may grow without a further charge.
    peak_bytes: usize,
    /// The longest payload that a frame has announced.
    announced: Arc<AtomicUsize>,
    /// Bytes that the connection had received when the last message was complete.
    message_end_offset: u64,
    /// Set while a request is incomplete.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl BufferAccounting {
    fn new(memory: Arc<ConnectionMemory>) -> Result<BufferAccounting, Status> {
        let charge = CountedRequest::new(memory.clone());
        charge.add(BUFFER_BYTES)?;
        Ok(BufferAccounting {
            message_end_offset: memory.received_bytes(),
            // What `count` computes for a message of `READ_BYTES`. The fixed charge above covers
            // such short messages, so only longer ones add to it.
            peak_bytes: 4 * READ_BYTES,
            announced: Arc::default(),
            deadline: None,
            memory,
            charge,
        })
    }

    /// A callback that records the announced lengths of frames, and must get all bytes from the
    /// client. It ignores frames of more than `bytes_max`, which the library refuses.
    fn inspector(&self, bytes_max: usize) -> Inspector {
        let (announced, mut lengths) = (self.announced.clone(), FrameLengths::default());
        Box::new(move |bytes| {
            let longest = lengths.longest_in(bytes);
            if longest <= bytes_max {
                announced.fetch_max(longest, Ordering::Relaxed);
            }
        })
    }

    /// Charges for the incomplete message and for `buffered` bytes of earlier ones. Returns their
    /// sum.
    fn count(&mut self, buffered: usize) -> Result<usize, Status> {
        let length = buffered + (self.memory.received_bytes() - self.message_end_offset) as usize;
        // A message is in memory up to four times: in the library's buffer, in the reader's, and as
        // two encoded requests.
        let needed = length.max(self.announced.load(Ordering::Relaxed)) + 3 * length;
        if needed > self.peak_bytes {
            self.charge.add(needed - self.peak_bytes)?;
            self.peak_bytes = needed;
        }
        Ok(length)
    }

    /// Waits for the next message, and returns its bytes. A ping or pong yields empty bytes, and
    /// the end of the connection `None`. `buffered` is the number of bytes from earlier messages
    /// that are not yet a complete request.
    async fn next_message(
        &mut self,
        messages: &mut SplitStream<Socket>,
        buffered: usize,
    ) -> Result<Option<Bytes>, Status> {
        let message = poll_fn(|context| {
            let message = messages.poll_next_unpin(context);
            let unfinished = self.count(buffered)?;
            // The timeout runs only while a request is incomplete. An idle client may stay.
            if message.is_pending() && unfinished > 0 {
                let start_timer = || Box::pin(tokio::time::sleep(RECEIVE_TIMEOUT));
                ready!(
                    self.deadline
                        .get_or_insert_with(start_timer)
                        .as_mut()
                        .poll(context)
                );
                return Poll::Ready(Err(receive_timed_out()));
            }
            if message.is_pending() {
                self.deadline = None;
            }
            message.map(Ok)
        });
        match message.await? {
            // Pings may come between the fragments of a message.
            Some(Ok(Message::Ping(ping) | Message::Pong(ping))) => {
                // The header of a client's control frame has six bytes.
                let after = self.message_end_offset + ping.len() as u64 + 6;
                self.message_end_offset = after.min(self.memory.received_bytes());
                Ok(Some(Bytes::new()))
            }
            Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => {
                self.message_end_offset = self.memory.received_bytes();
                Ok(Some(message.into_data()))
            }
            Some(Err(Error::Capacity(error))) => Err(Status::resource_exhausted(error.to_string())),
            _ => Ok(None),
        }
    }
}

/// Passes the client's requests on. Returns when the client has gone.
async fn receive(
    connection: &Connection,
    messages: &mut SplitStream<Socket>,
    mut reader: JsonRequestReader,
    buffers: &mut BufferAccounting,
    requests: mpsc::Sender<ReceivedRequest>,
) {
    let received = async {
        while let Some(bytes) = buffers.next_message(messages, reader.buffered()).await? {
            // A call with one request takes no further ones.
            if !requests.is_closed() {
                reader.push(&bytes);
            }
            drop(bytes);
            loop {
                // A message may have a million requests.
                tokio::task::yield_now().await;
                let request;
                (request, reader) = reader.next(connection).await?;
                let Some(request) = request else { break };
                buffers.deadline = None;
                if requests.send(Ok(request)).await.is_err() {
                    reader.clear();
                }
            }
        }
        Ok(())
    };
    if let Err(status) = received.await
        && requests.send(Err(status)).await.is_ok()
    {
        // Returning would cancel `respond`. Give it time to send this error, which ends the call.
        // The sleep runs out only if the client does not read.
        tokio::time::sleep(RECEIVE_TIMEOUT).await;
    }
}

/// Makes the call, and sends its response.
async fn respond(
    gateway_call: GatewayCall,
    mut requests: mpsc::Receiver<ReceivedRequest>,
    sink: &mut SplitSink<Socket, Message>,
) -> Result<(), Error> {
    let error_text = match gateway_call.route.streams_responses {
        true => error_line,
        false => error_body,
    };
    let failure = |status: Status| Message::text(error_text(&status).trim_end());
    let mut responses = if gateway_call.route.streams_requests {
        gateway_call
            .call_with_stream(ReceiverStream::new(requests).boxed())
            .await
    } else {
        let first = tokio::time::timeout(RECEIVE_TIMEOUT, requests.recv()).await;
        drop(requests);
        match first
            .ok()
            .flatten()
            .unwrap_or_else(|| Err(receive_timed_out()))
        {
            Ok(request) => gateway_call.call(request).await,
            Err(status) => return sink.send(failure(status)).await,
        }
    };
    // The first frame of a message has the opcode `Text`, and the further ones `Continue`.
    let mut kind = Data::Text;
    while let Some(part) = responses.next().await {
        let part = match part {
            Ok(part) => part,
            Err(status) => return sink.send(failure(status)).await,
        };
        let mut rest = part.text;
        if part.ends_message && rest.ends_with(b"\n") {
            rest.truncate(rest.len() - 1);
        }
        while !rest.is_empty() {
            let fragment = rest.split_to(rest.len().min(FRAME_BYTES_MAX));
            let is_last = part.ends_message && rest.is_empty();
            let frame = Frame::message(fragment, OpCode::Data(kind), is_last);
            sink.send(Message::Frame(frame)).await?;
            kind = if is_last { Data::Text } else { Data::Continue };
        }
    }
    Ok(())
}
