//! When the leader verifies the members' data.

use std::time::{Duration, Instant};

/// The longest wait before a new leader's first verification, and before the retry of a failed one.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// How many failures in a row are retried as soon as all members are connected: one for each member
/// of a rolling restart. A member that keeps leaving must not make the others read without pause.
const PROMPT_RETRIES_MAX: u32 = 7;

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
    /// The failures since the last success.
    failures: u32,
}

impl Schedule {
    pub(super) fn new(interval: Duration, now: Instant) -> Schedule {
        Schedule {
            interval,
            last_run_at: now,
            outcome: None,
            failures: 0,
        }
    }

    /// Notes that another member leads.
    pub(super) fn follow(&mut self) {
        self.outcome = None;
    }

    pub(super) fn record(&mut self, outcome: Outcome, now: Instant) {
        self.outcome = Some(outcome);
        self.last_run_at = now;
        self.failures = match outcome {
            Outcome::Verified => 0,
            Outcome::MemberMissing | Outcome::Failed => self.failures.saturating_add(1),
        };
    }

    /// Whether the cause of the last failure has gone, so that a verification begins at once. A new
    /// leader's first one usually fails in this way, while its predecessor restarts.
    pub(super) fn has_member_returned(&self, are_all_connected: bool) -> bool {
        self.outcome == Some(Outcome::MemberMissing)
            && are_all_connected
            && self.failures <= PROMPT_RETRIES_MAX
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

    #[test]
    fn a_member_that_keeps_leaving_gets_the_usual_delay_until_a_verification_succeeds() {
        let now = Instant::now();
        let mut schedule = Schedule::new(Duration::from_hours(24), now);
        for failures in 1..2 * PROMPT_RETRIES_MAX {
            schedule.record(Outcome::MemberMissing, now);
            assert_eq!(
                schedule.has_member_returned(true),
                failures <= PROMPT_RETRIES_MAX
            );
        }
        assert!(schedule.is_due(now + RETRY_DELAY, true));
        schedule.record(Outcome::Verified, now);
        schedule.record(Outcome::MemberMissing, now);
        assert!(schedule.has_member_returned(true));
    }
}
