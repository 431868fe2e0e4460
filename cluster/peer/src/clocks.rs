//! Measures the clock offsets between this member and the others.
//!
//! Each response to a probe carries the peer's wall-clock time, which is assumed to be from the
//! middle of the round trip. The offsets let this member interpret a peer's timestamps, in tokens
//! and in message batches. A *clock step* is a sudden change of a clock, as by an administrator or
//! NTP.

use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Round trips that take longer are too inaccurate to measure a clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Clock offsets of the other members, measured with each round trip. Clones share their state.
#[derive(Clone, Default)]
pub struct MemberClocks {
    /// For each member, its clock offset in milliseconds (positive if ahead), and the time of the
    /// measurement.
    ahead: Arc<RwLock<HashMap<u64, (i64, Instant)>>>,
    /// Number of detected clock steps.
    step_count: Arc<AtomicU64>,
}

/// Change of an offset, in milliseconds, that counts as a clock step.
const CLOCK_STEP_MILLIS_MIN: u64 = 2_000;

impl MemberClocks {
    /// Records a member's clock, which showed `peer_millis` (milliseconds since 1970) during a
    /// round trip that took `took` and has just ended. 0 means that the message had no time.
    pub(super) fn record(&self, member: u64, peer_millis: u64, took: Duration) {
        self.record_at(member, peer_millis, took, unix_millis());
    }

    fn record_at(&self, member: u64, peer_millis: u64, took: Duration, now_millis: u64) {
        let Ok(peer_millis) = i64::try_from(peer_millis) else {
            return;
        };
        if peer_millis == 0 || took > ROUND_TRIP_MAX {
            return;
        }
        let then = i64::try_from(now_millis).unwrap_or(i64::MAX) - took.as_millis() as i64 / 2;
        let ahead = peer_millis.saturating_sub(then);
        let before = self.ahead.write().insert(member, (ahead, Instant::now()));
        let before = before.map_or(0, |(ahead, _)| ahead);
        if before.abs_diff(ahead) > CLOCK_STEP_MILLIS_MIN {
            self.step_count.fetch_add(1, Ordering::Release);
        }
    }

    /// Adjusts all offsets after this member's clock was set ahead by `by` milliseconds. New
    /// measurements take some time.
    pub fn adjust_for_own_clock_step(&self, by: i64) {
        for (ahead, _) in self.ahead.write().values_mut() {
            *ahead = ahead.saturating_sub(by);
        }
        self.step_count.fetch_add(1, Ordering::Release);
    }

    pub(super) fn forget(&self, member: u64) {
        self.ahead.write().remove(&member);
    }

    /// Changes whenever a clock step of any member is detected. Results derived from earlier times
    /// must then be computed again.
    pub fn step_count(&self) -> u64 {
        self.step_count.load(Ordering::Acquire)
    }

    /// Clock offset of a member in whole seconds (positive if ahead); 0 if unknown.
    pub fn ahead_seconds(&self, member: u64) -> i64 {
        let ahead = self.ahead.read().get(&member).copied();
        ahead.map_or(0, |(ahead, _)| ahead) / 1_000
    }
}

/// Maximum age of a reliable measurement. Clocks are measured with each probe.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(5);

/// Age of a message, by the sender's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Age {
    pub(super) age: Duration,
    /// Whether the clock was measured recently. Otherwise it may have been set since.
    pub(super) is_reliable: bool,
}

impl MemberClocks {
    /// Time since a member's clock showed `peer_millis` (milliseconds since 1970); `None` if its
    /// offset is unknown.
    pub(super) fn age(&self, member: u64, peer_millis: u64) -> Option<Age> {
        let (ahead, measured) = *self.ahead.read().get(&member)?;
        let now = unix_millis().checked_add_signed(ahead)?;
        (peer_millis != 0).then(|| Age {
            age: Duration::from_millis(now.saturating_sub(peer_millis)),
            is_reliable: measured.elapsed() <= MEASUREMENT_AGE_MAX,
        })
    }
}

/// Current time in milliseconds since 1970.
pub(super) fn unix_millis() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offsets_and_steps_are_tracked_for_each_member() {
        let clocks = MemberClocks::default();
        let (started_at, now) = (Instant::now(), unix_millis());
        let peer_millis = |ahead: i64| now.saturating_add_signed(ahead);
        clocks.record_at(1, peer_millis(400_500), Duration::from_millis(2), now);
        clocks.record_at(2, peer_millis(-70_500), Duration::from_millis(2), now);
        // These are ignored: no time, an invalid time, and a round trip that took too long.
        clocks.record_at(3, 0, Duration::ZERO, now);
        clocks.record_at(4, u64::MAX, Duration::ZERO, now);
        clocks.record_at(5, peer_millis(9_500), Duration::from_secs(5), now);
        let known = [1, 2, 3, 4, 5].map(|member| clocks.ahead_seconds(member));
        assert_eq!(known, [400, -70, 0, 0, 0]);
        let before = clocks.step_count();
        clocks.adjust_for_own_clock_step(-10_000);
        assert_eq!(
            [1, 2].map(|member| clocks.ahead_seconds(member)),
            [410, -60]
        );
        assert_ne!(clocks.step_count(), before);
        let age = clocks.age(2, peer_millis(-62_000)).expect("it is known");
        // Half of the round trip adds a millisecond.
        let expected = 1_501..=1_501 + u128::from(unix_millis() - now);
        assert!(expected.contains(&age.age.as_millis()), "{age:?}");
        assert!(age.is_reliable || started_at.elapsed() > MEASUREMENT_AGE_MAX);
        assert_eq!(clocks.age(3, peer_millis(0)), None);
        assert_eq!(clocks.age(2, 0), None);
        clocks.forget(1);
        assert_eq!(clocks.ahead_seconds(1), 0);
    }
}
