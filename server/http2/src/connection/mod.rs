//! One connection: its state from the preface to the end.

mod control;
mod requests;
mod responses;
mod timers;

use crate::budget::FrameBudget;
use crate::error::{ConnectionError, ErrorCode};
use crate::frame::{Frame, PREFACE, U31_MAX, flag, kind, setting};
use crate::hpack::Decoder;
use crate::limits::Limits;
use crate::output::Output;
use crate::request_head::RequestHead;
use crate::streams::{ResponseState, StreamKey, Streams};
use crate::window::{INITIAL_BYTES, ReceiveWindow};
use requests::PartialHeaderBlock;
use std::collections::VecDeque;
use std::ops::Range;
use timers::Timers;

/// No input is taken while the output has this many times [`Limits::output_bytes`].
const OUTPUT_FACTOR_MAX: usize = 4;
/// An error of a stream counts as this many control frames.
const STREAM_ERROR_COST: usize = 10;
/// The payload of the ping that follows the first `GOAWAY` of a shutdown.
const SHUTDOWN_PING: [u8; 8] = *b"shutdown";

/// What a client has done. A stream has no more events once the caller has ended its response.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A request has begun. Its headers are in the [`RequestHead`] until the next call.
    Request {
        /// The new stream.
        stream: StreamKey,
        /// Whether the request has no body.
        is_complete: bool,
    },
    /// A part of a request's body, which the caller must [release](Connection::release).
    Data {
        /// The request's stream.
        stream: StreamKey,
        /// Empty only at the end.
        bytes: &'a [u8],
        /// Whether the request ends here.
        is_last: bool,
    },
    /// A stream is closed, by the client or because of its error. It needs no response.
    Reset {
        /// The closed stream.
        stream: StreamKey,
        /// The reason.
        code: ErrorCode,
    },
}

type FrameResult<'a> = Result<Option<Event<'a>>, ConnectionError>;

/// What the client must send next.
#[derive(Clone, Copy, PartialEq)]
enum ExpectedInput {
    Preface,
    Settings,
    Frames,
}

/// The steps of a graceful shutdown (RFC 9113, section 6.8).
#[derive(Clone, Copy, PartialEq)]
enum Shutdown {
    NotStarted,
    /// Requests that were on their way are still served.
    Announced,
    /// Streams after this one are ignored.
    After(u32),
}

/// The server's side of an HTTP/2 connection.
pub struct Connection {
    limits: Limits,
    expected: ExpectedInput,
    shutdown: Shutdown,
    failure: Option<ConnectionError>,
    timers: Timers,
    /// The budget of [`Limits::control_frames`]. A client that exceeds it loses its connection.
    control_frames: FrameBudget,
    /// The budget of [`Limits::paced_frames`]. A client that exceeds it is read more slowly.
    paced_frames: FrameBudget,

    decoder: Decoder,
    /// A header block that `CONTINUATION` frames must complete.
    partial_block: Option<PartialHeaderBlock>,
    receive_window: ReceiveWindow,

    streams: Streams,
    /// The highest identifier that the client has used.
    last_stream: u32,
    /// The most recent range of identifiers that the client has skipped.
    skipped_streams: Range<u32>,
    /// Streams in the state [`ResponseState::Sent`].
    responded_streams: usize,

    output: Output,
    send_window: i64,
    /// The client's `SETTINGS_INITIAL_WINDOW_SIZE`.
    initial_send_window: u32,
    /// Streams that have data and a window, in the order of their turns. Some may have closed.
    send_queue: VecDeque<StreamKey>,
    /// See [`Connection::next_writable`].
    writable: Vec<StreamKey>,
}

impl Connection {
    /// A new connection at time zero. Its output begins with the server's settings.
    pub fn new(mut limits: Limits) -> Connection {
        limits.stream_window = limits.stream_window.clamp(INITIAL_BYTES, U31_MAX);
        limits.connection_window = limits.connection_window.clamp(INITIAL_BYTES, U31_MAX);
        limits.output_bytes = limits.output_bytes.max(1);
        let mut settings = Vec::new();
        for (name, value) in [
            (setting::MAX_CONCURRENT_STREAMS, limits.streams),
            (setting::INITIAL_WINDOW_SIZE, limits.stream_window),
            (setting::MAX_HEADER_LIST_SIZE, limits.header_list_bytes),
        ] {
            settings.extend(name.to_be_bytes());
            settings.extend(value.to_be_bytes());
        }
        let mut output = Output::default();
        output.frame(kind::SETTINGS, 0, 0, &settings);
        let increment = limits.connection_window - INITIAL_BYTES;
        output.window_update(0, (increment > 0).then_some(increment));
        Connection {
            limits,
            expected: ExpectedInput::Preface,
            shutdown: Shutdown::NotStarted,
            failure: None,
            timers: Timers::default(),
            control_frames: FrameBudget::new(limits.control_frames),
            paced_frames: FrameBudget::new(limits.paced_frames),
            decoder: Decoder::default(),
            partial_block: None,
            receive_window: ReceiveWindow::new(limits.connection_window),
            streams: Streams::default(),
            last_stream: 0,
            skipped_streams: 0..0,
            responded_streams: 0,
            output,
            send_window: i64::from(INITIAL_BYTES),
            initial_send_window: INITIAL_BYTES,
            send_queue: VecDeque::new(),
            writable: Vec::new(),
        }
    }

    /// Whether [`receive`](Self::receive) takes input. If not, the caller must write the output, or
    /// wait for the [`deadline`](Self::deadline).
    pub fn wants_input(&self) -> bool {
        self.failure.is_none()
            && !self.timers.is_paused()
            && self.output.len() / OUTPUT_FACTOR_MAX < self.limits.output_bytes
    }

    /// Takes frames from `input` until there is an event. Returns `None` if no complete frame is
    /// left, or if it [wants no input](Self::wants_input). The caller must pass the rest again
    /// later.
    ///
    /// # Errors
    /// The connection has ended, with all its streams. The caller should write the output, and
    /// close.
    pub fn receive<'a>(
        &mut self,
        input: &mut &'a [u8],
        head: &mut RequestHead,
    ) -> Result<Option<Event<'a>>, ConnectionError> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        self.next_event(input, head)
            .map_err(|error| self.fail(error))
    }

    fn next_event<'a>(&mut self, input: &mut &'a [u8], head: &mut RequestHead) -> FrameResult<'a> {
        if self.expected == ExpectedInput::Preface {
            if !PREFACE.starts_with(&input[..input.len().min(PREFACE.len())]) {
                return Err(ConnectionError::protocol("the preface is not HTTP/2's"));
            }
            if input.split_off(..PREFACE.len()).is_none() {
                return Ok(None);
            }
            self.expected = ExpectedInput::Settings;
        }
        while self.wants_input() {
            let Some(frame) = Frame::take(input)? else {
                if !input.is_empty() || self.partial_block.is_some() {
                    self.timers.mark_input_incomplete();
                }
                return Ok(None);
            };
            let event = self.on_frame(frame, head)?;
            self.timers.on_frame_received(self.partial_block.is_none());
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    fn on_frame<'a>(&mut self, frame: Frame<'a>, head: &mut RequestHead) -> FrameResult<'a> {
        if self.expected == ExpectedInput::Settings {
            if frame.kind != kind::SETTINGS || frame.has(flag::ACK) {
                return Err(ConnectionError::protocol("the first frame is not SETTINGS"));
            }
            self.expected = ExpectedInput::Frames;
        }
        if let Some(block) = self.partial_block.take() {
            return self.on_continuation(block, frame, head);
        }
        match (frame.kind, frame.stream) {
            (kind::DATA, 1..) => self.on_data(frame),
            (kind::HEADERS, 1..) => self.on_headers(frame, head),
            (kind::PRIORITY, 1..) => self.on_priority(frame),
            (kind::RST_STREAM, 1..) => self.on_reset(frame),
            (kind::WINDOW_UPDATE, _) => self.on_window_update(frame),
            (kind::SETTINGS, 0) => self.on_settings(frame).map(|()| None),
            (kind::PING, 0) => self.on_ping(frame).map(|()| None),
            (kind::GOAWAY, 0) => self.on_go_away(frame).map(|()| None),
            (kind::PUSH_PROMISE, _) => Err(ConnectionError::protocol("a client must not push")),
            (kind::CONTINUATION, _) => Err(ConnectionError::protocol(
                "CONTINUATION does not follow a header block",
            )),
            (..=kind::CONTINUATION, _) => Err(ConnectionError::protocol(
                "a frame has the wrong stream for its type",
            )),
            _ => self.count_control_frames(1).map(|()| None),
        }
    }

    /// Begins a graceful shutdown. The client is told to open no more streams, and those that it
    /// has opened are served. The caller must limit how long it waits for
    /// [`is_done`](Self::is_done).
    pub fn shut_down(&mut self) {
        if self.shutdown == Shutdown::NotStarted && self.failure.is_none() {
            self.shutdown = Shutdown::Announced;
            self.output.go_away(U31_MAX, ErrorCode::NO_ERROR, "");
            self.output.frame(kind::PING, 0, 0, &SHUTDOWN_PING);
        }
    }

    /// Whether a shutdown is complete, and all output is written.
    pub fn is_done(&self) -> bool {
        matches!(self.shutdown, Shutdown::After(_))
            && self.streams.len() == self.responded_streams
            && self.output.len() == 0
    }

    /// The number of streams that are not closed.
    pub fn open_streams(&self) -> usize {
        self.streams.len()
    }

    fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        let last = match self.shutdown {
            Shutdown::After(last) => last,
            _ => self.last_stream,
        };
        self.output.go_away(last, error.code, error.reason);
        (self.streams, self.responded_streams) = (Streams::default(), 0);
        *self.failure.insert(error)
    }

    fn count_control_frames(&mut self, frames: usize) -> Result<(), ConnectionError> {
        let flood = ConnectionError::overload("too many frames that belong to no valid request");
        self.control_frames.spend(frames).then_some(()).ok_or(flood)
    }

    fn count_paced_frame(&mut self) {
        if !self.paced_frames.spend(1) {
            self.timers.pause();
        }
    }

    /// Checks that the client has opened this stream, or a later one.
    fn check_not_idle(&self, id: u32) -> Result<(), ConnectionError> {
        if id > self.last_stream || id.is_multiple_of(2) {
            return Err(ConnectionError::protocol(
                "a frame is for a stream that was never opened",
            ));
        }
        Ok(())
    }

    /// Forgets a stream, and returns whether the caller was still handling it.
    fn close(&mut self, key: StreamKey) -> bool {
        let Some(stream) = self.streams.remove(key) else {
            return false;
        };
        self.responded_streams -= usize::from(matches!(stream.response, ResponseState::Sent(_)));
        self.release_connection_window(stream.unreleased);
        stream.is_handled()
    }

    fn release_connection_window(&mut self, bytes: u32) {
        let increment = self.receive_window.release(bytes);
        self.output.window_update(0, increment);
    }

    fn send_reset(&mut self, id: u32, code: ErrorCode) {
        self.output.reset(id, code);
        self.streams.remember_reset(id);
    }

    /// Resets an open stream because of the client's error.
    fn stream_error(&mut self, stream: StreamKey, code: ErrorCode) -> FrameResult<'static> {
        self.count_control_frames(STREAM_ERROR_COST)?;
        self.send_reset(stream.id, code);
        Ok(self.close(stream).then_some(Event::Reset { stream, code }))
    }
}
