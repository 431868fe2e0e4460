//! Delays the expiry of a tenant's leases while their renewals may wait for its backlog.
//!
//! The delay follows the longest wait, not their sum. So leases also expire in a busy tenant.

use super::Millis;

/// A renewal waits twice, and before that for the previous renewal of its stream.
const WAITS_PER_RENEWAL: u64 = 4;

/// The time for waiting renewals after a backlog. A client repeats one that timed out after 0.5 s.
const GRACE_MAX: Millis = Millis(2_000);

#[derive(Default)]
pub(super) struct ExpiryDelay {
    /// Until then, `horizon` replaces the present time.
    until: Millis,
    horizon: Millis,
    length: Millis,
}

impl ExpiryDelay {
    /// Leases with a later deadline have not expired at `now`.
    pub(super) fn horizon(&self, now: Millis) -> Millis {
        if now < self.until { self.horizon } else { now }
    }

    pub(super) fn begin(&mut self, now: Millis) {
        if now >= self.until {
            (self.horizon, self.length) = (now, Millis(0));
        }
        self.until = Millis(u64::MAX);
    }

    pub(super) fn advance(&mut self, now: Millis, waited: Millis, is_last: bool) {
        self.length = self
            .length
            .max(Millis(waited.0.saturating_mul(WAITS_PER_RENEWAL)));
        self.horizon = self.horizon.max(now.since(self.length));
        if is_last {
            self.until = now.plus(self.length.min(GRACE_MAX));
        }
    }
}
