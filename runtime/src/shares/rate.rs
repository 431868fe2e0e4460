//! A limit of units per second, for costs that are known only afterwards.
//!
//! A request is admitted first and charged later, so an account can get into debt. Further requests
//! are refused while the debt exceeds [`BURST`]. At 100 units per second, a request of 300 units is
//! a debt of 3 s, so the next request is accepted after 2 s.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const UNLIMITED: u64 = u64::MAX;
/// How much of its rate an account may use at once after a pause.
const BURST: Duration = Duration::from_secs(1);
/// The longest wait that one account can cause for itself.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The generic cell rate algorithm. Times are relative to any fixed moment.
pub(crate) struct RateLimiter {
    per_second: AtomicU64,
    /// The time at which the debt reaches zero, in nanoseconds.
    debt_ends_at: AtomicU64,
}

impl Default for RateLimiter {
    fn default() -> RateLimiter {
        RateLimiter {
            per_second: AtomicU64::new(UNLIMITED),
            debt_ends_at: AtomicU64::new(0),
        }
    }
}

impl RateLimiter {
    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.per_second.load(Relaxed)).filter(|limit| *limit != UNLIMITED)
    }

    /// A changed limit begins without debt.
    pub(crate) fn set_limit(&self, limit: Option<u64>) {
        if self.limit() != limit {
            self.per_second.store(limit.unwrap_or(UNLIMITED), Relaxed);
            self.debt_ends_at.store(0, Relaxed);
        }
    }

    pub(crate) fn spend(&self, units: u64, now: impl Fn() -> Duration) {
        let Some(limit) = self.limit() else { return };
        let nanos = units.saturating_mul(1_000_000_000) / limit.max(1);
        let now = now().as_nanos() as u64;
        let latest = now + (BURST + WAIT_MAX).as_nanos() as u64;
        let add_debt = |at: u64| Some(at.max(now).saturating_add(nanos).min(latest));
        // Cannot fail: `add_debt` always has a value.
        let _ = self.debt_ends_at.try_update(Relaxed, Relaxed, add_debt);
    }

    /// The limit and how long the next request has to wait, if it has to.
    pub(crate) fn wait(&self, now: impl Fn() -> Duration) -> Option<(u64, Duration)> {
        let limit = self.limit()?;
        let wait = match limit {
            0 => WAIT_MAX,
            _ => {
                Duration::from_nanos(self.debt_ends_at.load(Relaxed)).checked_sub(now() + BURST)?
            }
        };
        Some((limit, wait))
    }
}
