//! Everything that depends on the time: deadlines, keep-alive pings, and pauses of the input.

use super::{Connection, ExpectedInput};
use crate::error::{ConnectionError, ErrorCode};
use crate::frame::kind;
use std::time::Duration;

/// How long no input is taken after a client has exceeded [`crate::Limits::paced_frames`].
const INPUT_PAUSE: Duration = Duration::from_millis(20);
const KEEP_ALIVE_PING: [u8; 8] = *b"liveness";

/// The times that deadlines depend on, all measured from the start of the connection.
#[derive(Default)]
pub(super) struct Timers {
    now: Duration,
    last_frame_at: Duration,
    /// When the server has sent a keep-alive ping, if no frame has arrived since.
    ping_sent_at: Option<Duration>,
    /// Since when the server waits for the rest of a frame or header block.
    incomplete_since: Option<Duration>,
    paused_until: Option<Duration>,
}

impl Timers {
    pub(super) fn on_frame_received(&mut self, is_complete: bool) {
        (self.last_frame_at, self.ping_sent_at) = (self.now, None);
        if is_complete {
            self.incomplete_since = None;
        }
    }

    pub(super) fn mark_input_incomplete(&mut self) {
        self.incomplete_since.get_or_insert(self.now);
    }

    pub(super) fn pause(&mut self) {
        self.paused_until = Some(self.now.saturating_add(INPUT_PAUSE));
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }
}

/// What happens at a deadline.
enum DeadlineAction {
    Fail(&'static str),
    Ping,
}

impl Connection {
    /// Sets the time since the connection began. It never goes back. The caller must set it before
    /// it passes new input, and before [`check_deadline`](Self::check_deadline).
    pub fn set_time(&mut self, now: Duration) {
        let now = now.max(self.timers.now);
        self.timers.now = now;
        self.timers.paused_until.take_if(|end| *end <= now);
        self.control_frames.refill(now);
        self.paced_frames.refill(now);
    }

    /// The time at which the caller must call [`check_deadline`](Self::check_deadline), and look
    /// whether input is wanted again.
    pub fn deadline(&self) -> Option<Duration> {
        let action = self.next_action().map(|(time, _)| time);
        action.into_iter().chain(self.timers.paused_until).min()
    }

    /// Does what is due. The caller should first pass the input that has arrived: if the server
    /// itself was delayed, the client is not to blame.
    ///
    /// # Errors
    /// The client is too slow, or has gone. See [`receive`](Self::receive).
    pub fn check_deadline(&mut self) -> Result<(), ConnectionError> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        let now = self.timers.now;
        match self.next_action().filter(|(time, _)| *time <= now) {
            Some((_, DeadlineAction::Fail(reason))) => {
                return Err(self.fail(ConnectionError::new(ErrorCode::NO_ERROR, reason)));
            }
            Some((_, DeadlineAction::Ping)) => {
                let is_first = self.timers.ping_sent_at.replace(now).is_none();
                // Pings must not pile up for a client that reads nothing.
                if is_first || self.wants_input() {
                    self.output.frame(kind::PING, 0, 0, &KEEP_ALIVE_PING);
                }
            }
            None => {}
        }
        Ok(())
    }

    /// The earliest deadline, and what happens at it.
    fn next_action(&self) -> Option<(Duration, DeadlineAction)> {
        let (timers, limits) = (&self.timers, &self.limits);
        if self.expected != ExpectedInput::Frames {
            let reason = "the preface and the settings did not arrive in time";
            return Some((limits.preface_timeout, DeadlineAction::Fail(reason)));
        }
        let incomplete_since = timers.incomplete_since.filter(|_| self.wants_input());
        let frame_deadline = incomplete_since.map(|since| {
            let action = DeadlineAction::Fail("a frame or header block was not completed in time");
            (since.saturating_add(limits.frame_timeout), action)
        });
        let keep_alive =
            limits.keep_alive.map(
                |keep_alive| match (timers.ping_sent_at, keep_alive.timeout) {
                    (Some(ping_sent_at), Some(timeout)) => {
                        let action =
                            DeadlineAction::Fail("a keep-alive ping was not answered in time");
                        (ping_sent_at.saturating_add(timeout), action)
                    }
                    (ping_sent_at, _) => {
                        let since = ping_sent_at.unwrap_or(timers.last_frame_at);
                        (
                            since.saturating_add(keep_alive.interval),
                            DeadlineAction::Ping,
                        )
                    }
                },
            );
        let deadlines = frame_deadline.into_iter().chain(keep_alive);
        deadlines.min_by_key(|(time, _)| *time)
    }
}
