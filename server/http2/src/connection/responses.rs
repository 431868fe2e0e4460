//! Sends responses within the client's flow control windows.

use super::Connection;
use crate::error::ErrorCode;
use crate::frame::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX, flag, kind};
use crate::hpack::HeaderBlock;
use crate::streams::{ResponseState, StreamKey};
use bytes::{Buf, Bytes};

/// The maximum number of streams that wait for the end of their request after their response was
/// sent. The caller no longer accounts for them, so they need this limit.
const RESPONDED_STREAMS_MAX: usize = 16;
/// Bytes that are dropped from such a request before its stream is reset.
const DROPPED_BYTES_MAX: u32 = 16 << 10;
/// The frames that each response head or chunk adds to both of the client's budgets. gRPC clients
/// measure the bandwidth with pings, and many clients update both windows for each chunk.
const EARNED_FRAMES: usize = 4;
/// This many bytes of a chunk earn another window update.
const BYTES_PER_EARNED_FRAME: usize = 256;

impl Connection {
    /// Begins a response. Does nothing if it has begun.
    pub fn send_head(&mut self, stream: StreamKey, head: &HeaderBlock) {
        if self.begin_response(stream) {
            self.output.headers(stream.id, head, 0);
        }
    }

    /// Sends a response that is only a head. Does nothing if the response has begun.
    pub fn send_only_head(&mut self, stream: StreamKey, head: &HeaderBlock) {
        if self.begin_response(stream) {
            self.output.headers(stream.id, head, flag::END_STREAM);
            self.end_response(stream);
        }
    }

    /// Sends a whole response in one step, if the windows and the output have room for all of it
    /// now. Otherwise it sends nothing, and returns `false`. This is the way of most unary gRPC
    /// calls.
    pub fn try_send_whole(
        &mut self,
        stream: StreamKey,
        head: &HeaderBlock,
        body: &[u8],
        trailers: &HeaderBlock,
    ) -> bool {
        let (length, is_turn) = (body.len() as i64, self.can_send_now());
        let Some(open) = self.streams.get(stream) else {
            return false;
        };
        let window = open.send_window.min(self.send_window);
        if !is_turn
            || length > window.min(PAYLOAD_BYTES_MAX as i64)
            || !matches!(open.response, ResponseState::NotStarted)
        {
            return false;
        }
        open.send_window -= length;
        self.send_window -= length;
        self.earn(body.len());
        self.output.headers(stream.id, head, 0);
        self.output.frame(kind::DATA, 0, stream.id, body);
        self.output.headers(stream.id, trailers, flag::END_STREAM);
        self.end_response(stream);
        true
    }

    /// Whether the response has begun and has not ended, and all its data is in the output.
    pub fn is_writable(&mut self, stream: StreamKey) -> bool {
        let open = self.streams.get(stream);
        open.is_some_and(|open| {
            matches!(open.response, ResponseState::HeadSent) && open.unsent.is_empty()
        })
    }

    /// A stream that has become writable in [`output`](Self::output). The caller must take them
    /// all.
    pub fn next_writable(&mut self) -> Option<StreamKey> {
        self.writable.pop()
    }

    /// Sends a chunk of the body. It is dropped when its last byte is in the output, so the caller
    /// can count it until then. A stream that is not [writable](Self::is_writable) is reset.
    pub fn send_data(&mut self, stream: StreamKey, chunk: Bytes) {
        self.send_chunk(stream, chunk, ResponseState::HeadSent);
    }

    /// Like [`send_data`](Self::send_data), for the last chunk of a response without trailers. The
    /// chunk may be empty.
    pub fn send_last_data(&mut self, stream: StreamKey, chunk: Bytes) {
        self.send_chunk(stream, chunk, ResponseState::Draining(None));
    }

    /// Ends a response that has begun. The trailers are sent after its data.
    pub fn send_trailers(&mut self, stream: StreamKey, trailers: HeaderBlock) {
        if let Some(open) = self.streams.get(stream)
            && matches!(open.response, ResponseState::HeadSent)
        {
            open.response = ResponseState::Draining(Some(trailers));
            if open.unsent.is_empty() {
                self.send_next_frame(stream);
            }
        }
    }

    /// Closes a stream. What is not in the output yet is not sent.
    pub fn reset(&mut self, stream: StreamKey, code: ErrorCode) {
        if self.streams.get(stream).is_some() {
            self.send_reset(stream.id, code);
            self.close(stream);
        }
    }

    /// If the response ends before the request, keeps the stream open for a short remainder of the
    /// request. By default the stream is reset with `NO_ERROR` (RFC 9113, section 8.1). gRPC
    /// clients expect that, but some other clients report it as a failure.
    pub fn await_request_end(&mut self, stream: StreamKey) {
        if let Some(open) = self.streams.get(stream) {
            open.awaits_request_end = true;
        }
    }

    /// Whether [`output`](Self::output) may return any bytes.
    pub fn has_output(&self) -> bool {
        self.output.len() > 0 || self.send_window > 0 && !self.send_queue.is_empty()
    }

    /// The next bytes for the client. Streams with data take turns to fill it, a frame each.
    pub fn output(&mut self) -> &[u8] {
        while self.has_room()
            && let Some(key) = self.send_queue.pop_front()
        {
            let Some(stream) = self.streams.get(key) else {
                continue;
            };
            stream.is_queued = false;
            if stream.unsent.len() > PAYLOAD_BYTES_MAX {
                let room = self.limits.output_bytes - self.output.len();
                let bytes = room.min(stream.unsent.len());
                self.output.reserve(bytes + FRAME_BYTES_MAX);
            }
            self.send_next_frame(key);
            if self.is_writable(key) {
                self.writable.push(key);
            }
        }
        self.output.bytes()
    }

    /// Removes the first bytes of the output, which the caller has written.
    pub fn advance_output(&mut self, bytes: usize) {
        self.output.advance(bytes);
    }

    fn has_room(&self) -> bool {
        self.send_window > 0 && self.output.len() < self.limits.output_bytes
    }

    /// Whether data can be sent now, without passing another stream.
    fn can_send_now(&self) -> bool {
        self.has_room() && self.send_queue.is_empty()
    }

    /// Adds to the client's budgets of frames, for a response head or a chunk of `bytes`.
    fn earn(&mut self, bytes: usize) {
        self.control_frames.earn(EARNED_FRAMES);
        self.paced_frames
            .earn(EARNED_FRAMES + bytes / BYTES_PER_EARNED_FRAME);
    }

    fn begin_response(&mut self, key: StreamKey) -> bool {
        match self.streams.get(key) {
            Some(stream) if matches!(stream.response, ResponseState::NotStarted) => {
                stream.response = ResponseState::HeadSent;
                self.earn(0);
                true
            }
            _ => false,
        }
    }

    fn send_chunk(&mut self, key: StreamKey, chunk: Bytes, next: ResponseState) {
        if !self.is_writable(key) {
            return self.reset(key, ErrorCode::INTERNAL_ERROR);
        }
        self.earn(chunk.len());
        let is_now = chunk.is_empty() || self.can_send_now();
        if let Some(stream) = self.streams.get(key) {
            (stream.unsent, stream.response) = (chunk, next);
        }
        match is_now {
            true => self.send_next_frame(key),
            false => self.enqueue(key),
        }
    }

    /// Lets a stream wait for its turn, if it has data and a window.
    pub(super) fn enqueue(&mut self, key: StreamKey) {
        let Some(stream) = self.streams.get(key) else {
            return;
        };
        if stream.is_queued || stream.unsent.is_empty() || stream.send_window <= 0 {
            return;
        }
        stream.is_queued = true;
        self.send_queue.push_back(key);
        // While the connection has no window, the client can reset any number of queued streams.
        if self.send_queue.len() > 2 * self.streams.len() {
            let streams = &mut self.streams;
            self.send_queue.retain(|key| streams.get(*key).is_some());
        }
    }

    /// Sends as much of a stream's data as one frame and the windows permit, and then maybe its
    /// end.
    fn send_next_frame(&mut self, key: StreamKey) {
        let Some(stream) = self.streams.get(key) else {
            return;
        };
        let window = stream.send_window.min(self.send_window).max(0) as usize;
        let length = stream.unsent.len().min(window).min(PAYLOAD_BYTES_MAX);
        let is_all = length == stream.unsent.len();
        let is_end = is_all && matches!(stream.response, ResponseState::Draining(None));
        if length > 0 || is_end {
            let flags = if is_end { flag::END_STREAM } else { 0 };
            let payload = &stream.unsent[..length];
            self.output.frame(kind::DATA, flags, key.id, payload);
            stream.send_window -= length as i64;
            self.send_window -= length as i64;
        }
        if !is_all {
            stream.unsent.advance(length);
            return self.enqueue(key);
        }
        stream.unsent = Bytes::new();
        if let ResponseState::Draining(trailers) = &stream.response {
            if let Some(trailers) = trailers {
                self.output.headers(key.id, trailers, flag::END_STREAM);
            }
            self.end_response(key);
        }
    }

    /// The last frame of the response is in the output.
    fn end_response(&mut self, key: StreamKey) {
        let Some(stream) = self.streams.get(key) else {
            return;
        };
        if !stream.is_receiving {
            self.close(key);
        } else if stream.awaits_request_end && self.responded_streams < RESPONDED_STREAMS_MAX {
            stream.response = ResponseState::Sent(DROPPED_BYTES_MAX);
            self.responded_streams += 1;
            // Without a window, the client could neither end its request nor reach the reset.
            self.release(key, usize::MAX);
        } else {
            self.reset(key, ErrorCode::NO_ERROR);
        }
    }
}
