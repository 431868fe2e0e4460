//! A token bucket that limits how many frames of one kind a client may send. It refills with time,
//! at a [`Rate`], and responses earn further tokens.

use crate::limits::Rate;
use std::time::Duration;

/// Tokens are thousandths of a frame, so that each millisecond adds a whole number of them.
const TOKENS_PER_FRAME: i64 = 1_000;

pub(crate) struct FrameBudget {
    rate: Rate,
    available: i64,
    refilled_at_ms: u64,
}

impl FrameBudget {
    pub(crate) fn new(rate: Rate) -> FrameBudget {
        FrameBudget {
            rate,
            available: i64::from(rate.burst) * TOKENS_PER_FRAME,
            refilled_at_ms: 0,
        }
    }

    /// Takes the tokens for `frames`. Returns whether the budget had enough.
    pub(crate) fn spend(&mut self, frames: usize) -> bool {
        self.available -= frames as i64 * TOKENS_PER_FRAME;
        self.available >= 0
    }

    pub(crate) fn earn(&mut self, frames: usize) {
        self.add(frames as i64 * TOKENS_PER_FRAME);
    }

    pub(crate) fn refill(&mut self, now: Duration) {
        let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        let elapsed_ms = now_ms - std::mem::replace(&mut self.refilled_at_ms, now_ms);
        let tokens = elapsed_ms.saturating_mul(u64::from(self.rate.per_second));
        self.add(i64::try_from(tokens).unwrap_or(i64::MAX));
    }

    fn add(&mut self, tokens: i64) {
        let burst = i64::from(self.rate.burst) * TOKENS_PER_FRAME;
        self.available = self.available.saturating_add(tokens).min(burst);
    }
}
