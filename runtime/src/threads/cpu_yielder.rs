//! Yields the CPU during long work.
//!
//! If a high-priority thread wakes up, a low-priority thread still keeps the CPU for a whole
//! scheduler slice (3 ms, Linux 6.6 and later). Frequent yields avoid this delay.

use std::time::{Duration, Instant};

/// Rows between two yields: about 30 µs of work.
const STEPS_PER_YIELD: u32 = 16;

/// Yields the CPU during long work, for at most half of the time. Without this limit, the work
/// would not progress on a busy machine.
#[derive(Debug)]
pub struct CpuYielder {
    started_at: Instant,
    yielded_time: Duration,
    steps: u32,
}

impl Default for CpuYielder {
    fn default() -> CpuYielder {
        CpuYielder {
            started_at: Instant::now(),
            yielded_time: Duration::ZERO,
            steps: 0,
        }
    }
}

impl CpuYielder {
    /// Call this after each row, or after a similar amount of work.
    pub fn tick(&mut self) {
        self.steps += 1;
        if self.steps < STEPS_PER_YIELD {
            return;
        }
        self.steps = 0;
        self.yield_within_budget(Instant::now(), || {
            std::thread::yield_now();
            Instant::now()
        });
    }

    /// Yields unless half of the time so far was spent yielding. `yield_until` yields the CPU, and
    /// returns the time at which this thread runs again.
    fn yield_within_budget(&mut self, now: Instant, yield_until: impl FnOnce() -> Instant) {
        if self.yielded_time <= now.saturating_duration_since(self.started_at) / 2 {
            self.yielded_time += yield_until().saturating_duration_since(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_yields_take_at_most_half_of_the_time() {
        let mut yielder = CpuYielder::default();
        let started_at = yielder.started_at;
        let (work, wait) = (Duration::from_micros(30), Duration::from_millis(20));
        let (mut now, mut yields) = (started_at, 0);
        for _ in 0..100_000 {
            now += work;
            yielder.yield_within_budget(now, || {
                yields += 1;
                now += wait;
                now
            });
        }
        let elapsed = now - started_at;
        assert_eq!(yielder.yielded_time, wait * yields);
        // The last yield may exceed the limit.
        assert!(
            yielder.yielded_time <= elapsed / 2 + wait,
            "{:?}",
            yielder.yielded_time
        );
        assert!(
            yielder.yielded_time + wait >= elapsed / 2,
            "{:?}",
            yielder.yielded_time
        );
    }

    #[test]
    fn fast_yields_are_never_skipped() {
        let mut yielder = CpuYielder::default();
        let mut now = yielder.started_at;
        let mut yields = 0;
        for _ in 0..1_000 {
            now += Duration::from_micros(30);
            yielder.yield_within_budget(now, || {
                yields += 1;
                now + Duration::from_micros(1)
            });
        }
        assert_eq!(yields, 1_000);
    }
}
