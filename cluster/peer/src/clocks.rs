//! Measures the clock offsets between this member and the others.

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
    settings: Arc<AtomicU64>,
}

/// Change of an offset, in milliseconds, that counts as a clock step.
const SET: u64 = 2_000;

impl MemberClocks {
    /// Records a member's clock, which showed `shown` (milliseconds since 1970) during a round trip
    /// that took `took` and has just ended. 0 means that the message had no time.
    pub(super) fn measured(&self, member: u64, shown: u64, took: Duration) {
        self.measured_at(member, shown, took, unix_millis());
    }

    fn measured_at(&self, member: u64, shown: u64, took: Duration, now_millis: u64) {
        let Ok(shown) = i64::try_from(shown) else {
            return;
        };
        if shown == 0 || took > ROUND_TRIP_MAX {
            return;
        }
        let then = i64::try_from(now_millis).unwrap_or(i64::MAX) - took.as_millis() as i64 / 2;
        let ahead = shown.saturating_sub(then);
        let before = self.ahead.write().insert(member, (ahead, Instant::now()));
        let before = before.map_or(0, |(ahead, _)| ahead);
        if before.abs_diff(ahead) > SET {
            self.settings.fetch_add(1, Ordering::Release);
        }
    }

    /// Adjusts all offsets after this member's clock was set ahead by `by` milliseconds. New
    /// measurements take some time.
    pub fn own_was_set(&self, by: i64) {
        for (ahead, _) in self.ahead.write().values_mut() {
            *ahead = ahead.saturating_sub(by);
        }
        self.settings.fetch_add(1, Ordering::Release);
    }

    pub(super) fn forget(&self, member: u64) {
        self.ahead.write().remove(&member);
    }

    /// Changes whenever a clock step of any member is detected. Results derived from earlier times
    /// must then be computed again.
    pub fn settings(&self) -> u64 {
        self.settings.load(Ordering::Acquire)
    }

    /// Clock offset of a member in whole seconds (positive if ahead); 0 if unknown.
    pub fn ahead_seconds(&self, member: u64) -> i64 {
        let ahead = self.ahead.read().get(&member).copied();
        ahead.map_or(0, |(ahead, _)| ahead) / 1_000
    }
}

/// Maximum age of a reliable measurement. Clocks are measured with each probe.
const MEASURED: Duration = Duration::from_secs(5);

/// Age of a message, by the sender's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Age {
    pub(super) age: Duration,
    /// Whether the clock was measured recently. Otherwise it may have been set since.
    pub(super) is_sure: bool,
}

impl MemberClocks {
    /// Time since a member's clock showed `shown` (milliseconds since 1970); `None` if its offset
    /// is unknown.
    pub(super) fn age(&self, member: u64, shown: u64) -> Option<Age> {
        let (ahead, measured) = *self.ahead.read().get(&member)?;
        let now = unix_millis().checked_add_signed(ahead)?;
        (shown != 0).then(|| Age {
            age: Duration::from_millis(now.saturating_sub(shown)),
            is_sure: measured.elapsed() <= MEASURED,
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
    fn clocks_are_known_by_their_members() {
        let clocks = MemberClocks::default();
        let (begun, now) = (Instant::now(), unix_millis());
        let shown = |ahead: i64| now.saturating_add_signed(ahead);
        clocks.measured_at(1, shown(400_500), Duration::from_millis(2), now);
        clocks.measured_at(2, shown(-70_500), Duration::from_millis(2), now);
        clocks.measured_at(3, 0, Duration::ZERO, now);
        clocks.measured_at(4, u64::MAX, Duration::ZERO, now);
        clocks.measured_at(5, shown(9_500), Duration::from_secs(5), now);
        let known = [1, 2, 3, 4, 5].map(|member| clocks.ahead_seconds(member));
        assert_eq!(known, [400, -70, 0, 0, 0]);
        let before = clocks.settings();
        clocks.own_was_set(-10_000);
        assert_eq!(
            [1, 2].map(|member| clocks.ahead_seconds(member)),
            [410, -60]
        );
        assert_ne!(clocks.settings(), before);
        let age = clocks.age(2, shown(-62_000)).expect("it is known");
        // Half of the round trip adds a millisecond.
        let expected = 1_501..=1_501 + u128::from(unix_millis() - now);
        assert!(expected.contains(&age.age.as_millis()), "{age:?}");
        assert!(age.is_sure || begun.elapsed() > MEASURED);
        assert_eq!(clocks.age(3, shown(0)), None);
        assert_eq!(clocks.age(2, 0), None);
        clocks.forget(1);
        assert_eq!(clocks.ahead_seconds(1), 0);
    }
}
