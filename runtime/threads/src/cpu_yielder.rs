//! Yields the CPU during long work.
//!
//! If a high-priority thread wakes up, a low-priority thread still keeps the CPU for a whole
//! scheduler slice (3 ms, Linux 6.6 and later). Frequent yields avoid this delay.

use std::time::{Duration, Instant};

/// Rows between two yields: about 30 µs of work.
const STEPS: u32 = 16;

/// Yields the CPU during long work, for at most half of the time. Without this limit, the work
/// would not progress on a busy machine.
#[derive(Debug)]
pub struct CpuYielder {
    begun: Instant,
    given: Duration,
    steps: u32,
}

impl Default for CpuYielder {
    fn default() -> CpuYielder {
        CpuYielder {
            begun: Instant::now(),
            given: Duration::ZERO,
            steps: 0,
        }
    }
}

impl CpuYielder {
    /// Call this after each row, or after a similar amount of work.
    pub fn tick(&mut self) {
        self.steps += 1;
        if self.steps < STEPS {
            return;
        }
        self.steps = 0;
        self.turn(Instant::now(), || {
            std::thread::yield_now();
            Instant::now()
        });
    }

    fn turn(&mut self, now: Instant, yield_until: impl FnOnce() -> Instant) {
        if self.given <= now.saturating_duration_since(self.begun) / 2 {
            self.given += yield_until().saturating_duration_since(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_half_of_the_time_is_given_away() {
        let mut yielder = CpuYielder::default();
        let begun = yielder.begun;
        let (work, wait) = (Duration::from_micros(30), Duration::from_millis(20));
        let (mut now, mut yields) = (begun, 0);
        for _ in 0..100_000 {
            now += work;
            yielder.turn(now, || {
                yields += 1;
                now += wait;
                now
            });
        }
        let passed = now - begun;
        assert_eq!(yielder.given, wait * yields);
        // The last yield may exceed the limit.
        assert!(yielder.given <= passed / 2 + wait, "{:?}", yielder.given);
        assert!(yielder.given + wait >= passed / 2, "{:?}", yielder.given);
    }

    #[test]
    fn yields_that_cost_nothing_go_on() {
        let mut yielder = CpuYielder::default();
        let mut now = yielder.begun;
        let mut yields = 0;
        for _ in 0..1_000 {
            now += Duration::from_micros(30);
            yielder.turn(now, || {
                yields += 1;
                now + Duration::from_micros(1)
            });
        }
        assert_eq!(yields, 1_000);
    }
}
