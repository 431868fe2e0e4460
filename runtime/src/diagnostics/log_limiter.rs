//! A fixed-window rate limit for log lines and traces.
//!
//! Clients and peers can cause some events arbitrarily often, for example a failed handshake. A
//! line for each would fill the disk and hide all other lines. So only the first lines of a time
//! window are admitted, and the next admitted line can report how many were suppressed.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// One user gets a fifth of a window's lines, so that it cannot suppress those of other users.
const USER_SHARE_DIVISOR: u32 = 5;

/// Admits a fixed number of log lines in each time window, and counts the suppressed ones.
pub struct LogLimiter {
    max_lines: u32,
    interval: Duration,
    window: Mutex<Window>,
}

#[derive(Default)]
struct Window {
    started_at: Option<Instant>,
    admitted: u32,
    /// Has at most `admitted` entries. `None` stands for the lines without a user.
    admitted_by_user: HashMap<Option<u64>, u32>,
    /// Since the last admitted line, which may be in an earlier window.
    suppressed: u64,
}

impl LogLimiter {
    /// Admits `max_lines` in each `interval`.
    pub fn new(max_lines: u32, interval: Duration) -> LogLimiter {
        LogLimiter {
            max_lines,
            interval,
            window: Mutex::default(),
        }
    }

    /// Admits `max_lines` in each second.
    pub fn per_second(max_lines: u32) -> LogLimiter {
        LogLimiter::new(max_lines, Duration::from_secs(1))
    }

    /// If a line may be written at `now`, returns how many were suppressed since the last one.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        self.admit_within(None, self.max_lines, now)
    }

    /// Like [`LogLimiter::admit`], but `user` gets at most a fifth of the lines.
    pub fn admit_for_user(&self, user: u64, now: Instant) -> Option<u64> {
        self.admit_within(Some(user), self.max_lines.div_ceil(USER_SHARE_DIVISOR), now)
    }

    fn admit_within(&self, user: Option<u64>, max_user_lines: u32, now: Instant) -> Option<u64> {
        let mut window = self.window.lock();
        let has_ended = |started_at| now.saturating_duration_since(started_at) >= self.interval;
        if window.started_at.is_none_or(has_ended) {
            (window.started_at, window.admitted) = (Some(now), 0);
            window.admitted_by_user = HashMap::new();
        }
        let user_lines = window.admitted_by_user.get(&user).copied().unwrap_or(0);
        if window.admitted >= self.max_lines || user_lines >= max_user_lines {
            window.suppressed += 1;
            return None;
        }
        window.admitted += 1;
        window.admitted_by_user.insert(user, user_lines + 1);
        Some(std::mem::take(&mut window.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_limit_are_suppressed_and_reported_in_the_next_window() {
        let (limiter, now) = (LogLimiter::per_second(2), Instant::now());
        let admit = |at| limiter.admit(at);
        assert_eq!([now; 5].map(admit), [Some(0), Some(0), None, None, None]);
        let later = now + Duration::from_secs(1);
        assert_eq!([later; 3].map(admit), [Some(3), Some(0), None]);
    }

    #[test]
    fn each_user_gets_a_fifth_of_the_lines_until_the_window_is_full() {
        let (limiter, now) = (LogLimiter::per_second(10), Instant::now());
        let admitted = |user| {
            (0..9)
                .filter_map(|_| limiter.admit_for_user(user, now))
                .count()
        };
        assert_eq!([1, 2, 3, 4, 5, 6].map(admitted), [2, 2, 2, 2, 2, 0]);
        let later = now + Duration::from_secs(1);
        // Since the last admitted line, 7 lines of user 5 and 9 lines of user 6 were suppressed.
        assert_eq!(limiter.admit_for_user(6, later), Some(7 + 9));
    }
}
