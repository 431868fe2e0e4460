//! Holdfast's HTTP/2 server and that of the crate `h2`, behind one interface. Neither needs a
//! runtime.

use crate::targets::http2::wire::{self, Field, Frame, number};
use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use holdfast_http2::{Connection, Event, HeaderBlock, Limits, PREFACE, RequestHead, StreamKey};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// What a handler gets of a request's head.
#[derive(Debug, PartialEq)]
pub(super) struct Request {
    pub(super) method: Vec<u8>,
    /// `h2` drops the scheme of a request without an authority.
    pub(super) scheme_and_authority: Option<Field>,
    pub(super) path: Vec<u8>,
    /// Sorted by name, because `h2` keeps only the order of fields with the same name.
    pub(super) fields: Vec<Field>,
}

/// What a server does in one step.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Outcome {
    pub(super) request: Option<(u32, Request)>,
    pub(super) body: Vec<u8>,
    /// The stream whose request is complete now.
    pub(super) ended: Option<u32>,
    /// The stream whose handler learns of a reset, and the code.
    pub(super) cancelled: Option<(u32, u32)>,
    /// The stream of a response. If the handler has sent none, its status is 431.
    pub(super) response: Option<u32>,
    /// Stream and code of a `RST_STREAM` frame.
    pub(super) reset: Option<(u32, u32)>,
    /// Type and payload of a frame with the flag `ACK`.
    pub(super) acknowledged: Option<(u8, Vec<u8>)>,
    /// The code of a `GOAWAY` frame. The other fields are then empty.
    pub(super) failure: Option<u32>,
}

/// The sum of a server's window updates for each stream.
pub(super) type Updates = BTreeMap<u32, u64>;

impl Outcome {
    /// Adds what the server's output frames show. Window updates are summed in `updates` instead.
    fn with_output(mut self, mut output: &[u8], updates: &mut Updates) -> Outcome {
        while let Some(frame) = Frame::take(&mut output) {
            let (id, payload) = (frame.stream, frame.payload);
            match frame.kind {
                wire::HEADERS => self.response = Some(id),
                wire::RST_STREAM => self.reset = Some((id, number(payload))),
                wire::WINDOW_UPDATE => {
                    *updates.entry(id).or_default() += u64::from(number(payload));
                }
                wire::GOAWAY => {
                    return Outcome {
                        failure: Some(number(&payload[4..])),
                        ..Outcome::default()
                    };
                }
                kind if frame.has(wire::ACK) => self.acknowledged = Some((kind, payload.into())),
                _ => {}
            }
        }
        if let Some((_, request)) = &mut self.request {
            request.fields.sort_by(|a, b| a.0.cmp(&b.0));
        }
        self
    }
}

/// A step for both servers.
#[derive(Clone, Copy)]
pub(super) enum Step<'a> {
    Receive(&'a [u8]),
    Respond(u32),
    Cancel(u32),
}

pub(super) struct Holdfast {
    connection: Connection,
    /// Whether received body bytes are released to the flow-control window at once.
    releases: bool,
    pub(super) streams: BTreeMap<u32, StreamKey>,
    pub(super) updates: Updates,
    /// Why the connection has failed.
    pub(super) reason: &'static str,
}

impl Holdfast {
    pub(super) fn new(limits: Limits, releases: bool) -> Holdfast {
        let mut server = Holdfast {
            connection: Connection::new(limits),
            releases,
            streams: BTreeMap::new(),
            updates: Updates::new(),
            reason: "",
        };
        server.step(Step::Receive(PREFACE));
        server
    }

    pub(super) fn step(&mut self, step: Step<'_>) -> Outcome {
        let mut outcome = Outcome::default();
        match step {
            Step::Receive(bytes) => self.receive(bytes, &mut outcome),
            Step::Respond(id) | Step::Cancel(id) => {
                let key = self.streams.remove(&id).expect("an open stream");
                let connection = &mut self.connection;
                match step {
                    Step::Respond(_) => connection.send_only_head(key, &HeaderBlock::response(200)),
                    _ => connection.reset(key, holdfast_http2::ErrorCode::CANCEL),
                }
            }
        }
        let outcome = outcome.with_output(self.connection.output(), &mut self.updates);
        self.connection.advance_output(usize::MAX);
        outcome
    }

    fn receive(&mut self, mut bytes: &[u8], outcome: &mut Outcome) {
        let mut head = RequestHead::default();
        match self.connection.receive(&mut bytes, &mut head) {
            Ok(Some(Event::Request {
                stream,
                is_complete,
            })) => {
                self.streams.insert(stream.id(), stream);
                let authority = head.authority();
                let fields = head.fields();
                let request = Request {
                    method: head.method().into(),
                    scheme_and_authority: authority.map(|name| (head.scheme().into(), name.into())),
                    path: head.path().into(),
                    fields: fields.map(|(a, b)| (a.into(), b.into())).collect(),
                };
                outcome.request = Some((stream.id(), request));
                outcome.ended = is_complete.then_some(stream.id());
            }
            Ok(Some(Event::Data {
                stream,
                bytes,
                is_last,
            })) => {
                (outcome.body, outcome.ended) = (bytes.into(), is_last.then_some(stream.id()));
                if self.releases {
                    self.connection.release(stream, bytes.len());
                }
            }
            Ok(Some(Event::Reset { stream, code })) => {
                self.streams.remove(&stream.id());
                outcome.cancelled = Some((stream.id(), code.0));
            }
            Ok(None) => {}
            Err(error) => self.reason = error.reason,
        }
    }
}

/// The bytes for the server, and those from it.
#[derive(Clone, Default)]
struct Socket(Rc<RefCell<(Bytes, Vec<u8>)>>);

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let input = &mut self.0.borrow_mut().0;
        if input.is_empty() {
            return Poll::Pending;
        }
        buffer.put_slice(&input.split_to(input.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.borrow_mut().1.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

struct H2Stream {
    body: RecvStream,
    respond: SendResponse<Bytes>,
    has_ended: bool,
}

pub(super) struct H2 {
    socket: Socket,
    streams: BTreeMap<u32, H2Stream>,
    connection: h2::server::Connection<Socket, Bytes>,
    releases: bool,
    pub(super) updates: Updates,
}

impl H2 {
    pub(super) fn new(limits: Limits, releases: bool) -> H2 {
        let socket = Socket::default();
        socket.0.borrow_mut().0 = Bytes::from_static(PREFACE);
        // The defences against floods are off, and nothing depends on the clock.
        let handshake = h2::server::Builder::new()
            .max_concurrent_streams(limits.streams)
            // `h2` refuses a list that has exactly the size of its limit.
            .max_header_list_size(limits.header_list_bytes + 1)
            .initial_connection_window_size(limits.connection_window)
            .max_local_error_reset_streams(None)
            .max_concurrent_reset_streams(usize::MAX)
            .reset_stream_duration(Duration::from_secs(86_400))
            .data_frame_budget(1 << 30)
            .handshake(socket.clone());
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(Ok(connection)) = pin!(handshake).poll(&mut context) else {
            panic!("the handshake needs only the preface");
        };
        let mut server = H2 {
            socket,
            streams: BTreeMap::new(),
            connection,
            releases,
            updates: Updates::new(),
        };
        server.step(Step::Receive(&[]), 0);
        server
    }

    /// `id` is the stream that the step is about.
    pub(super) fn step(&mut self, step: Step<'_>, id: u32) -> Outcome {
        match step {
            Step::Receive(bytes) => self.socket.0.borrow_mut().0 = Bytes::copy_from_slice(bytes),
            Step::Respond(_) | Step::Cancel(_) => {
                let mut respond = self.streams.remove(&id).expect("an open stream").respond;
                match step {
                    Step::Respond(_) => _ = respond.send_response(http::Response::new(()), true),
                    _ => respond.send_reset(h2::Reason::CANCEL),
                }
            }
        }
        let mut outcome = Outcome::default();
        self.accept(&mut outcome);
        self.read(id, &mut outcome);
        // Polling the connection again sends the frames that the read has caused.
        self.accept(&mut outcome);
        let output = std::mem::take(&mut self.socket.0.borrow_mut().1);
        outcome.with_output(&output, &mut self.updates)
    }

    fn accept(&mut self, outcome: &mut Outcome) {
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(Some(Ok((request, respond)))) = self.connection.poll_accept(&mut context)
        else {
            return;
        };
        let (id, (head, body)) = (respond.stream_id().as_u32(), request.into_parts());
        let scheme = head.uri.scheme_str().unwrap_or_default();
        let authority = head.uri.authority();
        let path = head.uri.path_and_query();
        let fields = head.headers.iter();
        let request = Request {
            method: head.method.as_str().into(),
            scheme_and_authority: authority.map(|name| (scheme.into(), name.as_str().into())),
            path: path.map_or("", |path| path.as_str()).into(),
            fields: fields
                .map(|(name, value)| (name.as_str().into(), value.as_bytes().into()))
                .collect(),
        };
        outcome.request = Some((id, request));
        let stream = H2Stream {
            body,
            respond,
            has_ended: false,
        };
        self.streams.insert(id, stream);
    }

    fn read(&mut self, id: u32, outcome: &mut Outcome) {
        let mut context = Context::from_waker(Waker::noop());
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        if let Poll::Ready(reset) = stream.respond.poll_reset(&mut context) {
            let reason = reset.map_or_else(|error| error.reason(), Some);
            outcome.cancelled = reason.map(|reason| (id, reason.into()));
            self.streams.remove(&id);
            return;
        }
        while !stream.has_ended {
            match stream.body.poll_data(&mut context) {
                Poll::Ready(Some(Ok(bytes))) => {
                    if self.releases {
                        _ = stream.body.flow_control().release_capacity(bytes.len());
                    }
                    outcome.body.extend_from_slice(&bytes);
                }
                Poll::Ready(None) => (stream.has_ended, outcome.ended) = (true, Some(id)),
                _ => break,
            }
        }
    }
}
