//! Detects changes of the system clock.

use std::time::{Duration, Instant, SystemTime};

/// A smaller difference is clock slewing (NTP), not a step.
const SET: Duration = Duration::from_secs(2);

/// The last readings of the system clock and of the monotonic clock.
pub(crate) struct ClockWatch {
    clock: SystemTime,
    steady: Instant,
}

impl ClockWatch {
    pub(crate) fn new() -> ClockWatch {
        ClockWatch {
            clock: SystemTime::now(),
            steady: Instant::now(),
        }
    }

    /// By how many milliseconds the clock was stepped since the last call, negative if back; `None`
    /// if it was not.
    pub(crate) fn was_set(&mut self) -> Option<i64> {
        let before = std::mem::replace(self, ClockWatch::new());
        let passed = self.steady.saturating_duration_since(before.steady);
        let expected = before.clock.checked_add(passed)?;
        let (by, sign) = match self.clock.duration_since(expected) {
            Ok(ahead) => (ahead, 1),
            Err(back) => (back.duration(), -1),
        };
        let millis = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        (by > SET).then_some(millis * sign)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_is_told_from_one_that_goes() {
        let mut watch = ClockWatch::new();
        assert_eq!(watch.was_set(), None);
        watch.clock -= Duration::from_secs(3_600);
        let ahead = watch.was_set();
        assert!(ahead.is_some_and(|by| (3_590_000..3_610_000).contains(&by)));
        watch.clock += Duration::from_secs(3_600);
        let back = watch.was_set();
        assert!(back.is_some_and(|by| (-3_610_000..-3_590_000).contains(&by)));
        assert_eq!(watch.was_set(), None);
    }
}
