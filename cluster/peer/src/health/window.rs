//! The samples of the last rounds.

use crate::health::WINDOW_ROUNDS;
use std::time::Duration;

/// The longest delay of each of the last rounds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DelayWindow([Duration; WINDOW_ROUNDS as usize]);

impl DelayWindow {
    pub(crate) fn push(&mut self, delay: Duration) {
        self.0.rotate_right(1);
        self.0[0] = delay;
    }

    /// The delay that was reached or exceeded in `rounds` rounds, from 1 (the longest delay) to
    /// [`WINDOW_ROUNDS`] (the shortest).
    pub(crate) fn nth_longest(mut self, rounds: u32) -> Duration {
        self.0.sort_unstable();
        self.0[(WINDOW_ROUNDS - rounds) as usize]
    }
}
