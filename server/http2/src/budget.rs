//! Counts frames against a [`Rate`].

use crate::limits::Rate;
use std::time::Duration;

/// Amounts are thousandths of a frame, so that each millisecond adds a whole number.
const PARTS: i64 = 1_000;

pub(crate) struct Budget {
    rate: Rate,
    left: i64,
    refilled_ms: u64,
}

impl Budget {
    pub(crate) fn new(rate: Rate) -> Budget {
        Budget {
            rate,
            left: i64::from(rate.burst) * PARTS,
            refilled_ms: 0,
        }
    }

    /// Returns whether the frames were within the budget.
    pub(crate) fn spend(&mut self, frames: usize) -> bool {
        self.left -= frames as i64 * PARTS;
        self.left >= 0
    }

    pub(crate) fn earn(&mut self, frames: usize) {
        self.add(frames as i64 * PARTS);
    }

    pub(crate) fn refill(&mut self, now: Duration) {
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let elapsed_ms = now_ms - std::mem::replace(&mut self.refilled_ms, now_ms);
        let parts = elapsed_ms.saturating_mul(u64::from(self.rate.per_second));
        self.add(i64::try_from(parts).unwrap_or(i64::MAX));
    }

    fn add(&mut self, parts: i64) {
        let burst = i64::from(self.rate.burst) * PARTS;
        self.left = self.left.saturating_add(parts).min(burst);
    }
}
