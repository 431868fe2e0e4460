//! When the leader verifies the members' data.

use std::time::{Duration, Instant};

/// The longest wait before a new leader's first verification, and before the retry of a failed one.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// How a verification has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Verified,
    /// It has failed while a member was not connected.
    MemberMissing,
    Failed,
}

pub(super) struct Schedule {
    interval: Duration,
    /// The end of the last verification, or else the start of the process.
    last_run_at: Instant,
    /// `None` until this member has verified since it became the leader.
    outcome: Option<Outcome>,
}

impl Schedule {
    pub(super) fn new(interval: Duration, now: Instant) -> Schedule {
        Schedule {
            interval,
            last_run_at: now,
            outcome: None,
        }
    }

    /// Notes that another member leads.
    pub(super) fn follow(&mut self) {
        self.outcome = None;
    }

    pub(super) fn record(&mut self, outcome: Outcome, now: Instant) {
        (self.outcome, self.last_run_at) = (Some(outcome), now);
    }

    /// Whether the cause of the last failure has gone, so that a verification begins at once. A new
    /// leader's first one usually fails in this way, while its predecessor restarts.
    pub(super) fn has_member_returned(&self, are_all_connected: bool) -> bool {
        self.outcome == Some(Outcome::MemberMissing) && are_all_connected
    }

    pub(super) fn is_due(&self, now: Instant, are_all_connected: bool) -> bool {
        let is_early = match self.outcome {
            None => true,
            Some(Outcome::Verified) => false,
            Some(Outcome::MemberMissing | Outcome::Failed) => are_all_connected,
        };
        let waited = now - self.last_run_at;
        waited >= self.interval || (is_early && waited >= RETRY_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_for_a_missing_member_is_retried_as_soon_as_all_are_connected() {
        let (start, day) = (Instant::now(), Duration::from_hours(24));
        let mut schedule = Schedule::new(day, start);
        assert!(!schedule.is_due(start, true));
        let elected = start + RETRY_DELAY;
        assert!(schedule.is_due(elected, false));

        schedule.record(Outcome::MemberMissing, elected);
        assert!(!schedule.has_member_returned(false));
        assert!(!schedule.is_due(elected + RETRY_DELAY, false));
        assert!(schedule.has_member_returned(true));

        schedule.record(Outcome::Failed, elected);
        assert!(!schedule.has_member_returned(true) && !schedule.is_due(elected, true));
        assert!(schedule.is_due(elected + RETRY_DELAY, true));

        schedule.record(Outcome::Verified, elected);
        assert!(!schedule.is_due(elected + RETRY_DELAY, true));
        assert!(schedule.is_due(elected + day, false));
    }
}
