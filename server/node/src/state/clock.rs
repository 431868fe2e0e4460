//! The monotonic clock for leases.

use holdfast_storage::lease::Millis;
use std::time::Instant;

/// Milliseconds since the process started.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started_at: Instant,
}

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Clock {
        Clock {
            started_at: Instant::now(),
        }
    }

    /// The time since the start.
    pub fn now(self) -> Millis {
        Millis(self.started_at.elapsed().as_millis() as u64)
    }
}
