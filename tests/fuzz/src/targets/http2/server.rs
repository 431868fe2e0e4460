//! The server application on top of a connection (*the caller*). It makes the calls that the input
//! chooses, and checks their effects.

use super::checker::Checker;
use super::client::{Steps, body, size};
use super::wire::{self, Field, Frame};
use crate::input::Input;
use bytes::Bytes;
use holdfast_http2::{
    Connection, ConnectionError, ErrorCode, Event, HeaderBlock, Limits, PREFACE, RequestHead,
    StreamKey,
};
use std::sync::Arc;
use std::time::Duration;

/// The opcodes of the calls. The comment of an opcode lists its operands in the input. Opcodes from
/// `HEAD` on are first followed by a byte that chooses the stream.
pub(super) mod call {
    /// Size.
    pub(crate) const WRITE: u8 = 0;
    /// A byte, whose square is the milliseconds.
    pub(crate) const WAIT: u8 = 1;
    pub(crate) const SHUT_DOWN: u8 = 2;
    /// Size: this many of the client's next bytes arrive, and the others later. Zero for all.
    pub(crate) const CUT: u8 = 3;
    /// Fields.
    pub(crate) const HEAD: u8 = 4;
    pub(crate) const ONLY_HEAD: u8 = 5;
    pub(crate) const TRAILERS: u8 = 6;
    /// Size.
    pub(crate) const WHOLE: u8 = 7;
    pub(crate) const DATA: u8 = 8;
    pub(crate) const LAST_DATA: u8 = 9;
    pub(crate) const RELEASE: u8 = 10;
    pub(crate) const RESET: u8 = 11;
    pub(crate) const AWAIT_END: u8 = 12;
}

/// No more response data is passed after this many bytes, so that each run is short.
const PASSED_BYTES_MAX: usize = 1 << 20;

/// What the caller knows of a request.
struct Request {
    key: StreamKey,
    is_complete: bool,
    has_started: bool,
    /// Whether the caller has ended the response, or knows of a reset.
    is_over: bool,
    is_reset: bool,
    /// Whether the caller waits for `next_writable`.
    is_blocked: bool,
    /// Bytes of the request body that were received, and not yet released to the window.
    unreleased: usize,
}

/// Response data with a reference count, which shows how many chunks the connection still holds.
struct Chunk {
    bytes: &'static [u8],
    _counted: Arc<()>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        self.bytes
    }
}

pub(super) struct Server {
    connection: Connection,
    head: RequestHead,
    limits: Limits,
    checker: Checker,
    /// Whether the output is checked after each step. That is stricter, but it also lets queued
    /// streams send, and so hides some states.
    checks_each_step: bool,
    requests: Vec<Request>,
    pub(super) client_bytes: Vec<u8>,
    /// How many of `client_bytes` the connection has consumed, and how many it may see so far.
    taken: usize,
    arrived_max: usize,
    /// Bytes of the output that are checked and not written.
    checked: usize,
    /// Bytes of all response bodies that the caller has passed to the connection.
    passed: usize,
    chunks: Arc<()>,
    now: Duration,
    failure: Option<ConnectionError>,
}

impl Steps for Server {
    fn send(&mut self, bytes: &[u8]) -> bool {
        self.client_bytes.extend_from_slice(bytes);
        self.end_step()
    }

    fn call(&mut self, which: u8, input: &mut Input<'_>) -> bool {
        match which {
            call::WRITE => self.write(size(input)),
            call::WAIT => self.wait(Duration::from_millis(u64::from(input.u8()).pow(2))),
            call::SHUT_DOWN => self.connection.shut_down(),
            call::CUT => {
                self.arrived_max = match size(input) {
                    0 => usize::MAX,
                    bytes => self.arrived_max.min(self.client_bytes.len()) + bytes,
                }
            }
            call::HEAD..=call::AWAIT_END => {
                let (choice, count) = (usize::from(input.u8()), self.requests.len());
                if count > 0 {
                    self.call_for(count - 1 - choice % count, which, input);
                }
            }
            _ => self.write(usize::MAX),
        }
        self.end_step()
    }
}

impl Server {
    pub(super) fn new(limits: Limits, checks_each_step: bool) -> Server {
        Server {
            connection: Connection::new(limits),
            head: RequestHead::default(),
            limits,
            checker: Checker::new(limits),
            checks_each_step,
            requests: Vec::new(),
            client_bytes: Vec::new(),
            taken: 0,
            arrived_max: usize::MAX,
            checked: 0,
            passed: 0,
            chunks: Arc::new(()),
            now: Duration::ZERO,
            failure: None,
        }
    }

    /// Writes all output. Returns whether there was a request, and no connection error.
    pub(super) fn finish(&mut self) -> bool {
        self.check_output();
        while self.checked > 0 {
            self.write(usize::MAX);
            self.check_output();
        }
        !self.requests.is_empty() && self.failure.is_none()
    }

    fn end_step(&mut self) -> bool {
        self.receive();
        if self.checks_each_step {
            self.check_output();
        }
        true
    }

    /// Feeds the arrived bytes to the connection, and shows the checker each frame that was
    /// consumed.
    fn receive(&mut self) {
        let bytes = std::mem::take(&mut self.client_bytes);
        let mut input = &bytes[self.taken..bytes.len().min(self.arrived_max)];
        loop {
            let before = input;
            let received = self.connection.receive(&mut input, &mut self.head);
            let mut taken = &before[..before.len() - input.len()];
            let is_first = self.taken == 0 && !taken.is_empty();
            self.taken += taken.len();
            if is_first {
                taken = taken.strip_prefix(PREFACE).expect("the preface");
            }
            let mut last = None;
            while !taken.is_empty() {
                let frame = Frame::take(&mut taken).expect("a whole frame");
                self.checker.client_frame(frame);
                last = Some(frame);
            }
            match received {
                Ok(Some(event)) => self.on_event(&event, last.expect("a frame for an event")),
                Ok(None) => {
                    // A complete frame may stay unread only under backpressure.
                    let is_left = self.taken > 0 && Frame::take(&mut input).is_some();
                    assert!(!is_left || !self.connection.wants_input());
                    break assert_eq!(self.failure, None);
                }
                Err(error) => break self.on_failure(error),
            }
        }
        self.client_bytes = bytes;
    }

    fn on_failure(&mut self, error: ConnectionError) {
        assert_eq!(*self.failure.get_or_insert(error), error);
        for request in &mut self.requests {
            (request.is_over, request.is_reset) = (true, true);
        }
    }

    fn on_event(&mut self, event: &Event<'_>, frame: Frame<'_>) {
        let (Event::Request { stream, .. }
        | Event::Data { stream, .. }
        | Event::Reset { stream, .. }) = *event;
        assert_eq!(stream.id(), frame.stream);
        if let Event::Request { is_complete, .. } = *event {
            return self.on_request(stream, is_complete);
        }
        let request = self.requests.iter_mut().rfind(|known| known.key == stream);
        let request = request.expect("a known stream");
        assert!(!request.is_over, "an event after the end: {event:?}");
        if let Event::Data { bytes, is_last, .. } = *event {
            assert!(!request.is_complete && (is_last || !bytes.is_empty()));
            let content = frame.content().filter(|_| frame.kind == wire::DATA);
            assert!(bytes == content.unwrap_or_default());
            request.is_complete = is_last;
            request.unreleased += bytes.len();
            assert!(request.unreleased <= self.limits.stream_window as usize);
        } else {
            (request.is_over, request.is_reset) = (true, true);
        }
    }

    fn on_request(&mut self, key: StreamKey, is_complete: bool) {
        let streams_max = self.limits.streams as usize;
        assert!(key.index() < streams_max && self.connection.open_streams() <= streams_max);
        assert!(self.head.size() <= self.limits.header_list_bytes as usize);
        assert!(key.id() <= self.checker.go_away.unwrap_or(u32::MAX));
        // Stream ids must rise, and two open requests must not share a slot.
        for known in &self.requests {
            assert!(known.key.id() < key.id());
            assert!(known.is_over || known.key.index() != key.index());
        }
        self.checker.stream(key.id()).is_accepted = true;
        self.requests.push(Request {
            key,
            is_complete,
            has_started: false,
            is_over: false,
            is_reset: false,
            is_blocked: false,
            unreleased: 0,
        });
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.connection.set_time(self.now);
        self.receive();
        let is_due = self.connection.deadline().is_some_and(|at| at <= self.now);
        match self.connection.check_deadline() {
            // Otherwise the caller would loop without waiting. Two things can be due at once.
            Ok(()) if self.connection.check_deadline().is_ok() => {
                assert!(self.connection.deadline().is_none_or(|at| at > self.now));
            }
            _ => {
                assert!(is_due || self.failure.is_some());
                let error = self.connection.check_deadline().expect_err("a failure");
                self.on_failure(error);
            }
        }
    }

    fn write(&mut self, bytes: usize) {
        self.check_output();
        let bytes = bytes.min(self.checked);
        self.connection.advance_output(bytes);
        self.checked -= bytes;
    }

    /// Makes the call `which` for the request at `position`, and tells the checker what the client
    /// must then receive.
    fn call_for(&mut self, position: usize, which: u8, input: &mut Input<'_>) {
        let (request, connection) = (&mut self.requests[position], &mut self.connection);
        let (key, sent) = (request.key, self.checker.stream(request.key.id()));
        let may_begin = !request.has_started && !request.is_over;
        match which {
            call::HEAD | call::ONLY_HEAD => {
                let (block, fields) = header_block(true, input);
                match which {
                    call::HEAD => connection.send_head(key, &block),
                    _ => connection.send_only_head(key, &block),
                }
                if may_begin {
                    sent.expected_blocks.push_back(fields);
                    (request.has_started, sent.is_ending) = (true, which == call::ONLY_HEAD);
                }
            }
            call::TRAILERS => {
                let (block, fields) = header_block(false, input);
                connection.send_trailers(key, block);
                if request.has_started && !request.is_over {
                    sent.expected_blocks.push_back(fields);
                    sent.is_ending = true;
                }
            }
            call::WHOLE => {
                let bytes = body(0, size(input));
                let (head, trailers) = (header_block(true, input), header_block(false, input));
                if connection.try_send_whole(key, &head.0, bytes, &trailers.0) {
                    assert!(may_begin);
                    sent.expected_blocks.extend([head.1, trailers.1]);
                    (sent.passed, sent.is_ending) = (bytes.len(), true);
                }
            }
            call::DATA | call::LAST_DATA => {
                let bytes = body(sent.passed, size(input).min(PASSED_BYTES_MAX - self.passed));
                let (length, is_writable) = (bytes.len(), connection.is_writable(key));
                let _counted = self.chunks.clone();
                let chunk = Bytes::from_owner(Chunk { bytes, _counted });
                match which {
                    call::DATA => connection.send_data(key, chunk),
                    _ => connection.send_last_data(key, chunk),
                }
                if is_writable {
                    assert!(request.has_started && !request.is_over);
                    (sent.passed, self.passed) = (sent.passed + length, self.passed + length);
                    sent.is_ending = which == call::LAST_DATA;
                    request.is_blocked = !connection.is_writable(key);
                } else {
                    request.is_reset = true;
                }
            }
            call::RELEASE => {
                let bytes = size(input);
                connection.release(key, bytes);
                request.unreleased = request.unreleased.saturating_sub(bytes);
            }
            call::RESET => {
                connection.reset(key, ErrorCode::CANCEL);
                request.is_reset = true;
            }
            _ => connection.await_request_end(key),
        }
        request.is_over |= request.is_reset || sent.is_ending;
    }

    /// Checks the new output, and then that nothing is missing from it.
    fn check_output(&mut self) {
        let has_output = self.connection.has_output();
        let output = self.connection.output();
        assert!(has_output || output.is_empty());
        self.checker.server_frames(output, self.checked);
        self.checked = output.len();
        while let Some(key) = self.connection.next_writable() {
            assert!(self.connection.is_writable(key));
            let request = self.requests.iter_mut().rfind(|known| known.key == key);
            request.expect("a known stream").is_blocked = false;
        }
        // A failed connection must end with `GOAWAY`, and must have dropped all chunks.
        if self.failure.is_some() {
            assert_eq!(self.checker.last_frame_kind, wire::GOAWAY);
            return assert_eq!(Arc::strong_count(&self.chunks), 1);
        }
        assert!(self.checker.has_acknowledged_all());
        // A connection that refuses input must have output or a deadline, or it would hang.
        let may_wait = self.checked > 0 || self.connection.deadline().is_some();
        assert!(self.connection.wants_input() || may_wait);
        self.check_streams();
    }

    /// Checks that the caller's and the client's views of each stream agree.
    fn check_streams(&mut self) {
        let (checker, limits) = (&self.checker, &self.limits);
        let has_room = checker.window > 0 && self.checked < limits.output_bytes;
        let (mut unreleased, mut chunks, mut unanswered) = (0, 0, 0);
        for request in &self.requests {
            let sent = &checker.streams[&request.key.id()];
            let window = i64::from(limits.stream_window) + sent.client_credit;
            if sent.is_reset || sent.has_ended {
                assert!(sent.is_reset || sent.has_request_ended || window > 0);
                assert!(request.is_over, "a stream has closed without an event");
                continue;
            }
            assert!(!request.is_reset, "the client does not know of a reset");
            unanswered += 1;
            unreleased += request.unreleased;
            // Data may wait only for a window or for room in the output. Without waiting data, all
            // headers must have been sent, and a started response must be writable.
            if sent.arrived < sent.passed {
                chunks += 1;
                assert!(!has_room || checker.window_of(sent) <= 0, "data waits");
            } else {
                assert!(!sent.is_ending && sent.expected_blocks.is_empty());
                assert!(!request.is_blocked, "a writable stream is not reported");
                assert_eq!(
                    self.connection.is_writable(request.key),
                    request.has_started
                );
            }
            if !sent.has_request_ended {
                check_window(limits.stream_window, window, request.unreleased);
            }
        }
        check_window(limits.connection_window, checker.client_window, unreleased);
        assert_eq!(Arc::strong_count(&self.chunks), 1 + chunks);
        assert!((unanswered..=unanswered + 16).contains(&self.connection.open_streams()));
        // A shutdown sends a `GOAWAY` with the highest possible stream id, and then the final one.
        // After the final one, the connection is done exactly when nothing is left to send.
        let is_done = unanswered == 0 && self.checked == 0;
        match checker.go_away {
            None => assert!(!self.connection.is_done()),
            Some(wire::U31_MAX) => assert!(is_done || !self.connection.is_done()),
            Some(_) => assert_eq!(self.connection.is_done(), is_done),
        }
    }
}

/// The client may send no more than the limit permits, and at least two thirds of that.
fn check_window(limit: u32, announced: i64, unreleased: usize) {
    let withheld = i64::from(limit) - unreleased as i64 - announced;
    assert!((0..=announced / 2).contains(&withheld), "{withheld} bytes");
}

/// A head or trailers, and the fields that the client must decode.
fn header_block(is_head: bool, input: &mut Input<'_>) -> (HeaderBlock, Vec<Field>) {
    let field = |name: &str, value: &str| (name.into(), value.into());
    let choice = input.u8();
    let status = if choice < 0xc0 { 200 } else { 404 };
    let mut fields = Vec::from_iter(is_head.then(|| field(":status", &status.to_string())));
    if choice < 0x80 {
        let (block, last) = match is_head {
            true => (
                HeaderBlock::GRPC_RESPONSE,
                field("content-type", "application/grpc"),
            ),
            false => (HeaderBlock::GRPC_OK, field("grpc-status", "0")),
        };
        fields.push(last);
        return (block, fields);
    }
    // Only some sizes lead to a block that fills its last frame exactly.
    let value = vec![b'v'; (size(input) % 40_000).saturating_sub(usize::from(choice % 16))];
    let others = [(&b"x"[..], &value[..])];
    let block = match is_head {
        true => HeaderBlock::response_with(status, others),
        false => HeaderBlock::trailers(others),
    };
    fields.push((b"x".into(), value));
    (block, fields)
}
