//! A limit of units per second, for costs that are known only afterwards.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const UNLIMITED: u64 = u64::MAX;
/// How much of its rate an account may use at once after a pause.
const BURST: Duration = Duration::from_secs(1);
/// The longest wait that one account can cause for itself.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The generic cell rate algorithm. Times are relative to any fixed moment.
pub(crate) struct Rate {
    per_second: AtomicU64,
    /// When everything that was used so far is paid for, in nanoseconds.
    paid_at: AtomicU64,
}

impl Default for Rate {
    fn default() -> Rate {
        Rate {
            per_second: AtomicU64::new(UNLIMITED),
            paid_at: AtomicU64::new(0),
        }
    }
}

impl Rate {
    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.per_second.load(Relaxed)).filter(|limit| *limit != UNLIMITED)
    }

    /// A changed limit begins without debt.
    pub(crate) fn set_limit(&self, limit: Option<u64>) {
        if self.limit() != limit {
            self.per_second.store(limit.unwrap_or(UNLIMITED), Relaxed);
            self.paid_at.store(0, Relaxed);
        }
    }

    pub(crate) fn spend(&self, units: u64, now: impl Fn() -> Duration) {
        let Some(limit) = self.limit() else { return };
        let nanos = units.saturating_mul(1_000_000_000) / limit.max(1);
        let now = now().as_nanos() as u64;
        let latest = now + (BURST + WAIT_MAX).as_nanos() as u64;
        let later = |at: u64| Some(at.max(now).saturating_add(nanos).min(latest));
        // Cannot fail: `later` always has a value.
        let _ = self.paid_at.fetch_update(Relaxed, Relaxed, later);
    }

    /// The limit and how long the next request has to wait, if it has to.
    pub(crate) fn wait(&self, now: impl Fn() -> Duration) -> Option<(u64, Duration)> {
        let limit = self.limit()?;
        let wait = match limit {
            0 => WAIT_MAX,
            _ => Duration::from_nanos(self.paid_at.load(Relaxed)).checked_sub(now() + BURST)?,
        };
        Some((limit, wait))
    }
}
