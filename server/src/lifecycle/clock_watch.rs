//! Detects steps of the system clock, by comparing it with the monotonic clock. After a step, open
//! connections must check the expiry of their certificates again.

use std::time::{Duration, Instant, SystemTime};

/// A smaller difference is clock slewing (NTP), not a step.
const STEP_MIN: Duration = Duration::from_secs(2);

/// The last readings of the system clock and of the monotonic clock.
pub(crate) struct ClockWatch {
    system: SystemTime,
    monotonic: Instant,
}

impl ClockWatch {
    pub(crate) fn new() -> ClockWatch {
        ClockWatch {
            system: SystemTime::now(),
            monotonic: Instant::now(),
        }
    }

    /// By how many milliseconds the clock was stepped since the last call, negative if back; `None`
    /// if it was not.
    pub(crate) fn detect_step(&mut self) -> Option<i64> {
        let before = std::mem::replace(self, ClockWatch::new());
        let elapsed = self.monotonic.saturating_duration_since(before.monotonic);
        let expected = before.system.checked_add(elapsed)?;
        let (step, sign) = match self.system.duration_since(expected) {
            Ok(ahead) => (ahead, 1),
            Err(back) => (back.duration(), -1),
        };
        let millis = i64::try_from(step.as_millis()).unwrap_or(i64::MAX);
        (step > STEP_MIN).then_some(millis * sign)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_the_clock_is_detected_but_its_normal_advance_is_not() {
        let mut watch = ClockWatch::new();
        assert_eq!(watch.detect_step(), None);
        watch.system -= Duration::from_secs(3_600);
        let ahead = watch.detect_step();
        assert!(ahead.is_some_and(|step| (3_590_000..3_610_000).contains(&step)));
        watch.system += Duration::from_secs(3_600);
        let back = watch.detect_step();
        assert!(back.is_some_and(|step| (-3_610_000..-3_590_000).contains(&step)));
        assert_eq!(watch.detect_step(), None);
    }
}
