//! Receives the headers and bodies of requests (RFC 9113, sections 6.1, 6.2, 6.10 and 8.1).

use super::{Connection, Event, FrameResult, STREAM_ERROR_COST, Shutdown};
use crate::error::{ConnectionError, ErrorCode};
use crate::frame::{Frame, flag, kind, u31};
use crate::hpack::HeaderBlock;
use crate::request_head::RequestHead;
use crate::streams::{ResponseState, Stream, StreamKey};
use crate::window::ReceiveWindow;
use bytes::Bytes;

/// Headers that exceed their limit are still decoded, so that the connection can go on. The
/// connection ends only if they have this many times the limit before decoding, or
/// [`DECODED_FACTOR_MAX`] times afterwards.
const ENCODED_FACTOR_MAX: usize = 2;
const DECODED_FACTOR_MAX: usize = 4;
const STATUS_HEADERS_TOO_LARGE: u16 = 431;

/// What a `HEADERS` frame says besides its fields.
#[derive(Clone, Copy)]
struct BlockStart {
    stream: u32,
    ends_stream: bool,
    depends_on_itself: bool,
}

/// A header block that is not complete.
pub(super) struct PartialHeaderBlock {
    start: BlockStart,
    bytes: Vec<u8>,
}

impl Connection {
    /// The length of a header block that waits for `CONTINUATION` frames; 0 if there is none.
    pub fn partial_block_bytes(&self) -> usize {
        let block = self.partial_block.as_ref();
        block.map_or(0, |block| block.bytes.len())
    }

    /// Ends the connection, because the caller has no memory for that block. It cannot be skipped:
    /// each block may change HPACK's dynamic table.
    pub fn refuse_partial_block(&mut self) -> ConnectionError {
        self.partial_block = None;
        let reason = "a long header block exceeds the client's share of memory";
        self.fail(ConnectionError::overload(reason))
    }

    /// Frees bytes of [`Event::Data`] that the caller has read, so that the client may send more.
    /// Those of a closed stream are free already.
    pub fn release(&mut self, stream: StreamKey, bytes: usize) {
        let Some(open) = self.streams.get(stream) else {
            return;
        };
        let bytes = bytes.min(open.unreleased as usize) as u32;
        open.unreleased -= bytes;
        if open.is_receiving {
            let increment = open.receive_window.release(bytes);
            self.output.window_update(stream.id, increment);
        }
        self.release_connection_window(bytes);
    }

    pub(super) fn on_headers(
        &mut self,
        frame: Frame<'_>,
        head: &mut RequestHead,
    ) -> FrameResult<'static> {
        if frame.stream.is_multiple_of(2) {
            return Err(ConnectionError::protocol("a client's streams must be odd"));
        }
        let mut block = frame.unpadded()?;
        let mut start = BlockStart {
            stream: frame.stream,
            ends_stream: frame.has(flag::END_STREAM),
            depends_on_itself: false,
        };
        if frame.has(flag::PRIORITY) {
            let Some(([parent @ .., _weight], rest)) = block.split_first_chunk::<5>() else {
                return Err(ConnectionError::frame_size("HEADERS lacks its priority"));
            };
            (start.depends_on_itself, block) = (u31(*parent) == frame.stream, rest);
        }
        if frame.has(flag::END_HEADERS) {
            return self.on_block(start, block, head);
        }
        let bytes = block.to_vec();
        self.partial_block = Some(PartialHeaderBlock { start, bytes });
        Ok(None)
    }

    pub(super) fn on_continuation(
        &mut self,
        mut block: PartialHeaderBlock,
        frame: Frame<'_>,
        head: &mut RequestHead,
    ) -> FrameResult<'static> {
        if frame.kind != kind::CONTINUATION || frame.stream != block.start.stream {
            return Err(ConnectionError::protocol("a header block is interrupted"));
        }
        self.count_control_frames(1)?;
        let bytes_max = self.header_list_bytes().saturating_mul(ENCODED_FACTOR_MAX);
        if block.bytes.len() + frame.payload.len() > bytes_max {
            return Err(ConnectionError::overload("a header block is far too long"));
        }
        block.bytes.extend_from_slice(frame.payload);
        if frame.has(flag::END_HEADERS) {
            return self.on_block(block.start, &block.bytes, head);
        }
        self.partial_block = Some(block);
        Ok(None)
    }

    fn header_list_bytes(&self) -> usize {
        self.limits.header_list_bytes as usize
    }

    /// Handles a complete header block: a new request, or the trailers of an open one.
    fn on_block(
        &mut self,
        start: BlockStart,
        block: &[u8],
        head: &mut RequestHead,
    ) -> FrameResult<'static> {
        // Even an ignored block must be decoded, because it changes HPACK's dynamic table.
        let size_max = self.header_list_bytes().saturating_mul(DECODED_FACTOR_MAX);
        self.decoder.decode(block, head, size_max)?;
        let id = start.stream;
        if id > self.last_stream {
            if id - self.last_stream > 2 {
                self.skipped_streams = self.last_stream + 1..id;
            }
            self.last_stream = id;
            return self.on_request(start, head);
        }
        if let Some((key, _)) = self.streams.find(id) {
            return self.on_trailers(key, start, head);
        }
        if self.is_ignored(id) {
            return self.count_control_frames(STREAM_ERROR_COST).map(|()| None);
        }
        Err(match self.skipped_streams.contains(&id) {
            true => {
                ConnectionError::protocol("a new stream has a lower number than an earlier one")
            }
            false => ConnectionError::new(ErrorCode::STREAM_CLOSED, "HEADERS on a closed stream"),
        })
    }

    /// Whether the client may not know yet that this stream is closed.
    fn is_ignored(&self, id: u32) -> bool {
        matches!(self.shutdown, Shutdown::After(last) if id > last) || self.streams.was_reset(id)
    }

    /// Opens the stream of a new request, or refuses it.
    fn on_request(&mut self, start: BlockStart, head: &RequestHead) -> FrameResult<'static> {
        let (id, is_complete) = (start.stream, start.ends_stream);
        let lacks_body = is_complete && head.content_length.is_some_and(|length| length > 0);
        if matches!(self.shutdown, Shutdown::After(_)) {
            self.count_paced_frame();
        } else if head.size() > self.header_list_bytes() {
            self.count_control_frames(STREAM_ERROR_COST)?;
            let refusal = HeaderBlock::response(STATUS_HEADERS_TOO_LARGE);
            self.output.headers(id, &refusal, flag::END_STREAM);
            if !is_complete {
                self.send_reset(id, ErrorCode::NO_ERROR);
            }
        } else if start.depends_on_itself || lacks_body || !head.is_valid_request() {
            self.count_control_frames(STREAM_ERROR_COST)?;
            self.send_reset(id, ErrorCode::PROTOCOL_ERROR);
        } else if self.streams.len() >= self.limits.streams as usize {
            self.count_paced_frame();
            self.send_reset(id, ErrorCode::REFUSED_STREAM);
        } else {
            let stream = self.streams.insert(Stream {
                id,
                is_receiving: !is_complete,
                receive_window: ReceiveWindow::new(self.limits.stream_window),
                unreleased: 0,
                content_left: head.content_length,
                response: ResponseState::NotStarted,
                awaits_request_end: false,
                send_window: i64::from(self.initial_send_window),
                unsent: Bytes::new(),
                is_queued: false,
            });
            return Ok(Some(Event::Request {
                stream,
                is_complete,
            }));
        }
        Ok(None)
    }

    fn on_trailers(
        &mut self,
        key: StreamKey,
        start: BlockStart,
        head: &RequestHead,
    ) -> FrameResult<'static> {
        let is_valid = start.ends_stream
            && !start.depends_on_itself
            && head.is_valid_trailers()
            && head.size() <= self.header_list_bytes();
        let is_receiving = self.streams.get(key).is_some_and(|open| open.is_receiving);
        if is_receiving && !is_valid {
            return self.stream_error(key, ErrorCode::PROTOCOL_ERROR);
        }
        self.on_body(key, &[], 0, true)
    }

    pub(super) fn on_data<'a>(&mut self, frame: Frame<'a>) -> FrameResult<'a> {
        self.check_not_idle(frame.stream)?;
        let (bytes, is_last) = (frame.unpadded()?, frame.has(flag::END_STREAM));
        let length = frame.payload.len() as u32;
        if !self.receive_window.take(length) {
            return Err(ConnectionError::flow_control(
                "DATA exceeds the connection's window",
            ));
        }
        if bytes.is_empty() && !is_last {
            self.count_control_frames(1)?;
        }
        let event = match self.streams.find(frame.stream) {
            Some((key, _)) => self.on_body(key, bytes, length, is_last)?,
            None => {
                self.count_paced_frame();
                if !self.is_ignored(frame.stream) {
                    self.send_reset(frame.stream, ErrorCode::STREAM_CLOSED);
                }
                None
            }
        };
        // The caller releases the bytes that it gets. Padding and dropped data are free at once.
        let delivered = match event {
            Some(Event::Data { bytes, .. }) => bytes.len() as u32,
            _ => 0,
        };
        self.release_connection_window(length - delivered);
        Ok(event)
    }

    /// Takes a part of a body. With its padding, it has used `length` bytes of the windows.
    fn on_body<'a>(
        &mut self,
        key: StreamKey,
        bytes: &'a [u8],
        length: u32,
        is_last: bool,
    ) -> FrameResult<'a> {
        let Some(stream) = self.streams.get(key) else {
            return Ok(None);
        };
        if !stream.is_receiving {
            return self.stream_error(key, ErrorCode::STREAM_CLOSED);
        }
        if !stream.receive_window.take(length) {
            return self.stream_error(key, ErrorCode::FLOW_CONTROL_ERROR);
        }
        // The body must have exactly the length that `content-length` has announced.
        if let Some(left) = stream.content_left {
            stream.content_left = left.checked_sub(bytes.len() as u64);
            if stream.content_left.is_none_or(|left| is_last && left > 0) {
                return self.stream_error(key, ErrorCode::PROTOCOL_ERROR);
            }
        }
        stream.is_receiving = !is_last;
        // Once the caller has ended its response, the rest of the request is dropped here.
        match &mut stream.response {
            ResponseState::NotStarted | ResponseState::HeadSent => {}
            ResponseState::Sent(_) if is_last => _ = self.close(key),
            ResponseState::Sent(left) if *left < length => self.reset(key, ErrorCode::NO_ERROR),
            ResponseState::Sent(left) => *left -= length,
            // Some clients read no response before they have sent their whole request.
            ResponseState::Draining(_) if !is_last => {
                let increment = stream.receive_window.release(length);
                self.output.window_update(key.id, increment);
            }
            ResponseState::Draining(_) => {}
        }
        let Some(stream) = self.streams.get(key).filter(|open| open.is_handled()) else {
            return Ok(None);
        };
        stream.unreleased += bytes.len() as u32;
        if !is_last {
            let padding = length - bytes.len() as u32;
            let increment = stream.receive_window.release(padding);
            self.output.window_update(key.id, increment);
        }
        Ok((is_last || !bytes.is_empty()).then_some(Event::Data {
            stream: key,
            bytes,
            is_last,
        }))
    }
}
