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
    /// The last measurement of each member.
    measurements: Arc<RwLock<HashMap<u64, Measurement>>>,
    /// Number of detected clock steps.
    step_count: Arc<AtomicU64>,
}

#[derive(Clone, Copy)]
struct Measurement {
    /// The offset of the member's clock in milliseconds, positive if ahead.
    ahead: i64,
    /// What the member's clock showed, in milliseconds since 1970.
    peer_millis: u64,
    at: Instant,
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
        let Ok(signed_millis) = i64::try_from(peer_millis) else {
            return;
        };
        if peer_millis == 0 || took > ROUND_TRIP_MAX {
            return;
        }
        let then = i64::try_from(now_millis).unwrap_or(i64::MAX) - took.as_millis() as i64 / 2;
        let ahead = signed_millis.saturating_sub(then);
        let measurement = Measurement {
            ahead,
            peer_millis,
            at: Instant::now(),
        };
        let before = self.measurements.write().insert(member, measurement);
        let before = before.map_or(0, |it| it.ahead);
        if before.abs_diff(ahead) > CLOCK_STEP_MILLIS_MIN {
            self.step_count.fetch_add(1, Ordering::Release);
        }
    }

    /// Adjusts all offsets after this member's clock was set ahead by `by` milliseconds. New
    /// measurements take some time.
    pub fn adjust_for_own_clock_step(&self, by: i64) {
        for measurement in self.measurements.write().values_mut() {
            measurement.ahead = measurement.ahead.saturating_sub(by);
        }
        self.step_count.fetch_add(1, Ordering::Release);
    }

    pub(super) fn forget(&self, member: u64) {
        self.measurements.write().remove(&member);
    }

    /// Changes whenever a clock step of any member is detected. Results derived from earlier times
    /// must then be computed again.
    pub fn step_count(&self) -> u64 {
        self.step_count.load(Ordering::Acquire)
    }

    /// Clock offset of a member in whole seconds (positive if ahead); 0 if unknown.
    pub fn ahead_seconds(&self, member: u64) -> i64 {
        let measurement = self.measurements.read().get(&member).copied();
        measurement.map_or(0, |it| it.ahead) / 1_000
    }

    /// The median of the members' clocks in seconds since 1970; the earlier one if there are two.
    /// Deadlines that erase data use it, so that one wrong clock does not bring them forward. It
    /// does not use the offsets, which are wrong for a moment after a step of this member's clock.
    pub fn median_unix_seconds(&self) -> u64 {
        let measurements = self.measurements.read();
        let peers = measurements
            .values()
            .map(|it| it.peer_millis + it.at.elapsed().as_millis() as u64);
        let mut times = Vec::from_iter(peers.chain([unix_millis()]));
        times.sort_unstable();
        times[(times.len() - 1) / 2] / 1_000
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
        let Measurement { ahead, at, .. } = *self.measurements.read().get(&member)?;
        let now = unix_millis().checked_add_signed(ahead)?;
        (peer_millis != 0).then(|| Age {
            age: Duration::from_millis(now.saturating_sub(peer_millis)),
            is_reliable: at.elapsed() <= MEASUREMENT_AGE_MAX,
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

    #[test]
    fn one_wrong_clock_does_not_bring_the_median_forward() {
        const DAY_MILLIS: i64 = 86_400_000;
        // The offsets of the peers in days, and that of the median.
        let cases: [(&[i64], i64); 5] = [
            (&[], 0),
            (&[0, 1], 0),
            (&[0, -1], 0),
            // This member's own clock is ahead, with and without an answer of the third member.
            (&[-1, -1], -1),
            (&[-1], -1),
        ];
        for (peers, expected) in cases {
            let clocks = MemberClocks::default();
            let in_days = |days: i64| unix_millis().saturating_add_signed(days * DAY_MILLIS);
            for (member, days) in (1..).zip(peers) {
                clocks.record(member, in_days(*days), Duration::ZERO);
            }
            let error = (in_days(expected) / 1_000).abs_diff(clocks.median_unix_seconds());
            assert!(error < 3_600, "{peers:?}");
        }
    }
}
