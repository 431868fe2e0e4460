//! Delays the expiry of a tenant's leases while the tenant has a backlog: committed commands that
//! wait to be applied.
//!
//! A renewal waits for the backlog. Without a delay, a lease could expire although its client has
//! renewed it in time. So deadlines are compared with an *expiry clock*, which stops when a backlog
//! begins. Whenever a part of the backlog is done, the clock advances to `now − 4 × longest wait`.
//! For example, if commands wait up to 0.5 s, leases expire about 2 s late.
//!
//! The delay depends on the longest wait, not on the sum of all waits. So leases also expire in a
//! tenant whose backlog never ends.

use super::Millis;

/// A renewal waits for the backlog twice. Before that, it may wait for the previous renewal of its
/// stream, which also waits twice.
const WAITS_PER_RENEWAL: u64 = 4;

/// After a backlog has ended, the delay lasts at most this long, so that waiting renewals can
/// finish. A client repeats a renewal that has timed out after 0.5 s.
const GRACE_MAX: Millis = Millis(2_000);

#[derive(Default)]
pub(super) struct ExpiryDelay {
    /// Until this time, `expiry_clock` is used instead of the present time.
    delayed_until: Millis,
    expiry_clock: Millis,
    /// How far the expiry clock stays behind the present time.
    lag: Millis,
}

impl ExpiryDelay {
    /// The time to compare deadlines with: leases with a later deadline have not expired at `now`.
    pub(super) fn expiry_clock(&self, now: Millis) -> Millis {
        if now < self.delayed_until {
            self.expiry_clock
        } else {
            now
        }
    }

    /// Stops the expiry clock, because a backlog begins.
    pub(super) fn begin(&mut self, now: Millis) {
        if now >= self.delayed_until {
            (self.expiry_clock, self.lag) = (now, Millis(0));
        }
        self.delayed_until = Millis(u64::MAX);
    }

    /// Advances the expiry clock after a part of the backlog that was queued for `waited`.
    /// `is_last` means that the backlog has ended.
    pub(super) fn advance(&mut self, now: Millis, waited: Millis, is_last: bool) {
        self.lag = self
            .lag
            .max(Millis(waited.0.saturating_mul(WAITS_PER_RENEWAL)));
        self.expiry_clock = self.expiry_clock.max(now.since(self.lag));
        if is_last {
            self.delayed_until = now.plus(self.lag.min(GRACE_MAX));
        }
    }
}
