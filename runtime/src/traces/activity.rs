//! Measures how long the member syncs its log and applies entries.
//!
//! Both are done for many commands at once, on other threads, so a call cannot time them itself.
//! Instead, the call reads these clocks when it submits its command and when it gets the result.
//! The differences say how much of its wait was spent on each activity.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// Adds up the time of an activity, including a period that has not ended yet. One thread at a time
/// starts and stops it; any thread may read it.
pub struct BusyClock {
    epoch: Instant,
    /// `nanoseconds << 1 | is_running`, so that one atomic load reads both. While the clock is
    /// stopped, the nanoseconds are the total. While it runs, the total is the nanoseconds plus the
    /// time since `epoch`.
    state: AtomicI64,
}

impl Default for BusyClock {
    fn default() -> BusyClock {
        BusyClock {
            epoch: Instant::now(),
            state: AtomicI64::new(0),
        }
    }
}

impl BusyClock {
    /// Starts a period.
    pub fn start(&self, now: Instant) {
        let state = (self.nanos(now) - self.since_epoch(now)) << 1 | 1;
        self.state.store(state, Ordering::Relaxed);
    }

    /// Ends the period.
    pub fn stop(&self, now: Instant) {
        self.state.store(self.nanos(now) << 1, Ordering::Relaxed);
    }

    /// The sum of all periods up to `now`.
    pub(crate) fn total(&self, now: Instant) -> Duration {
        Duration::from_nanos(u64::try_from(self.nanos(now)).unwrap_or(0))
    }

    fn nanos(&self, now: Instant) -> i64 {
        let state = self.state.load(Ordering::Relaxed);
        match state & 1 {
            0 => state >> 1,
            _ => (state >> 1) + self.since_epoch(now),
        }
    }

    fn since_epoch(&self, now: Instant) -> i64 {
        now.saturating_duration_since(self.epoch).as_nanos() as i64
    }
}

/// The activities of a member that its commands wait for, also when they serve other commands.
#[derive(Default)]
pub struct MemberActivity {
    /// Writing and syncing the raft log.
    pub log_sync: BusyClock,
    /// Applying entries.
    pub apply: BusyClock,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_counts_before_it_ends() {
        let clock = BusyClock::default();
        let at = |seconds| clock.epoch + Duration::from_secs(seconds);
        clock.start(at(10));
        assert_eq!(clock.total(at(9)), Duration::ZERO);
        assert_eq!(clock.total(at(12)).as_secs(), 2);
        clock.stop(at(13));
        assert_eq!(clock.total(at(50)).as_secs(), 3);
        clock.start(at(60));
        assert_eq!(clock.total(at(61)).as_secs(), 4);
    }
}
