//! Receives the frames that carry no part of a request (RFC 9113, sections 6.3 to 6.9). Each counts
//! against one of two budgets in [`crate::Limits`]: too many *control* frames end the connection,
//! while too many *paced* frames only pause the input.

use super::{Connection, Event, FrameResult, SHUTDOWN_PING, Shutdown};
use crate::error::{ConnectionError, ErrorCode};
use crate::frame::{Frame, PAYLOAD_BYTES_MAX, U31_MAX, flag, kind, setting, u31};

/// A change of the initial window counts as one more control frame for this many open streams.
const STREAMS_PER_CONTROL_FRAME: usize = 128;
/// A `SETTINGS` frame counts as one more control frame for this many entries.
const SETTINGS_PER_CONTROL_FRAME: usize = 16;

const WINDOW_TOO_LARGE: ConnectionError =
    ConnectionError::flow_control("a window would exceed 2^31 - 1 bytes");

impl Connection {
    pub(super) fn on_priority(&mut self, frame: Frame<'_>) -> FrameResult<'static> {
        let [parent @ .., _weight] = frame.fixed_payload::<5>()?;
        self.count_control_frames(1)?;
        if u31(parent) != frame.stream {
            return Ok(None);
        }
        match self.streams.find(frame.stream) {
            Some((key, _)) => self.stream_error(key, ErrorCode::PROTOCOL_ERROR),
            // Only open streams may be reset.
            None => Err(ConnectionError::protocol("a stream depends on itself")),
        }
    }

    pub(super) fn on_reset(&mut self, frame: Frame<'_>) -> FrameResult<'static> {
        let code = ErrorCode(u32::from_be_bytes(frame.fixed_payload()?));
        self.check_not_idle(frame.stream)?;
        self.count_paced_frame();
        let Some((stream, _)) = self.streams.find(frame.stream) else {
            return Ok(None);
        };
        Ok(self.close(stream).then_some(Event::Reset { stream, code }))
    }

    pub(super) fn on_window_update(&mut self, frame: Frame<'_>) -> FrameResult<'static> {
        let increment = i64::from(u31(frame.fixed_payload()?));
        self.count_paced_frame();
        if frame.stream == 0 {
            self.send_window += increment;
            return match increment {
                0 => Err(ConnectionError::protocol("a window update adds nothing")),
                _ if self.send_window > i64::from(U31_MAX) => Err(WINDOW_TOO_LARGE),
                _ => Ok(None),
            };
        }
        self.check_not_idle(frame.stream)?;
        let Some((key, stream)) = self.streams.find(frame.stream) else {
            return Ok(None);
        };
        stream.send_window += increment;
        if increment == 0 {
            return self.stream_error(key, ErrorCode::PROTOCOL_ERROR);
        }
        if stream.send_window > i64::from(U31_MAX) {
            return self.stream_error(key, ErrorCode::FLOW_CONTROL_ERROR);
        }
        self.enqueue(key);
        Ok(None)
    }

    pub(super) fn on_settings(&mut self, frame: Frame<'_>) -> Result<(), ConnectionError> {
        let (entries, rest) = frame.payload.as_chunks::<6>();
        if !rest.is_empty() || frame.has(flag::ACK) && !entries.is_empty() {
            return Err(ConnectionError::frame_size("SETTINGS has the wrong length"));
        }
        self.count_control_frames(1 + entries.len() / SETTINGS_PER_CONTROL_FRAME)?;
        if frame.has(flag::ACK) {
            return Ok(());
        }
        let mut window = self.initial_send_window;
        for [high, low, value @ ..] in entries {
            let value = u32::from_be_bytes(*value);
            match u16::from_be_bytes([*high, *low]) {
                setting::HEADER_TABLE_SIZE => self.output.encoder.limit_table(value),
                setting::ENABLE_PUSH if value > 1 => {
                    return Err(ConnectionError::protocol("ENABLE_PUSH is not 0 or 1"));
                }
                setting::INITIAL_WINDOW_SIZE if value > U31_MAX => return Err(WINDOW_TOO_LARGE),
                setting::INITIAL_WINDOW_SIZE => window = value,
                setting::MAX_FRAME_SIZE
                    if !(PAYLOAD_BYTES_MAX as u32..1 << 24).contains(&value) =>
                {
                    return Err(ConnectionError::protocol("MAX_FRAME_SIZE is out of range"));
                }
                _ => {}
            }
        }
        self.set_initial_window(window)?;
        self.output.frame(kind::SETTINGS, flag::ACK, 0, &[]);
        Ok(())
    }

    fn set_initial_window(&mut self, window: u32) -> Result<(), ConnectionError> {
        let before = std::mem::replace(&mut self.initial_send_window, window);
        if window == before {
            return Ok(());
        }
        self.count_control_frames(self.streams.len() / STREAMS_PER_CONTROL_FRAME)?;
        for key in self.streams.keys() {
            if let Some(stream) = self.streams.get(key) {
                stream.send_window += i64::from(window) - i64::from(before);
                if stream.send_window > i64::from(U31_MAX) {
                    return Err(WINDOW_TOO_LARGE);
                }
            }
            self.enqueue(key);
        }
        Ok(())
    }

    pub(super) fn on_ping(&mut self, frame: Frame<'_>) -> Result<(), ConnectionError> {
        let payload = frame.fixed_payload::<8>()?;
        self.count_control_frames(1)?;
        if !frame.has(flag::ACK) {
            self.output.frame(kind::PING, flag::ACK, 0, &payload);
        } else if payload == SHUTDOWN_PING && self.shutdown == Shutdown::Announced {
            // The client has seen the first GOAWAY, and all its requests have arrived.
            self.shutdown = Shutdown::After(self.last_stream);
            self.output
                .go_away(self.last_stream, ErrorCode::NO_ERROR, "");
        }
        Ok(())
    }

    pub(super) fn on_go_away(&mut self, frame: Frame<'_>) -> Result<(), ConnectionError> {
        if frame.payload.len() < 8 {
            return Err(ConnectionError::frame_size("GOAWAY is too short"));
        }
        self.count_control_frames(1)
    }
}
