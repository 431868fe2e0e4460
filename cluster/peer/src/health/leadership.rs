//! Decides when a leader transfers the leadership, and to whom.
//!
//! A leader hands over if it is sick, or if a *quiet* voter (one without a recent fault) has a
//! higher `--leader-priority`. Raft accepts no proposals during a transfer, and a fault may follow
//! the leader. So transfers are rate-limited, or the leadership would circle between the members.

use crate::health::{HealthReport, Peer, QUIET_ROUNDS, RECOVERY_ROUNDS, Verdict, WINDOW_ROUNDS};

/// Orders the candidates for any transfer; the best is the greatest.
pub fn rank(report: Option<HealthReport>, is_disk_low: bool) -> impl Ord {
    let report = report.unwrap_or_default();
    (
        !report.is_sick,
        !is_disk_low,
        report.is_quiet,
        report.priority,
    )
}

/// Why a leader transfers the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferReason {
    /// It is degraded or unavailable.
    Health,
    /// Another member has a higher priority.
    Priority,
}

/// Decides and rate-limits this member's leadership transfers. All fields but `priority` count
/// rounds.
#[derive(Debug, Default)]
pub struct TransferPolicy {
    priority: u32,
    rounds_as_leader: u32,
    /// Rounds until a transfer for health may be attempted again.
    until_retry: u32,
    /// Rounds for which this member still reports that it has handed over for its health.
    until_quiet: u32,
    /// Rounds until the next transfer for priority.
    until_priority: u32,
}

impl TransferPolicy {
    /// For a member with this `--leader-priority`.
    pub fn new(priority: u32) -> TransferPolicy {
        TransferPolicy {
            priority,
            ..TransferPolicy::default()
        }
    }

    /// Counts a round, and completes this member's report.
    pub fn count_round(&mut self, leads: bool, report: &mut HealthReport) {
        self.until_quiet = self.until_quiet.saturating_sub(1);
        self.until_priority = self.until_priority.saturating_sub(1);
        // The member no longer leads shortly after an attempt for its health, so the transfer has
        // worked.
        if !leads && std::mem::take(&mut self.until_retry) > 0 {
            self.until_quiet = QUIET_ROUNDS;
        }
        self.until_retry = self.until_retry.saturating_sub(1);
        self.rounds_as_leader = if leads {
            self.rounds_as_leader.saturating_add(1)
        } else {
            0
        };
        report.priority = self.priority;
        report.has_transferred = self.until_quiet > 0;
    }

    /// Whether this member should now transfer the leadership to the one with the report
    /// `candidate`.
    pub fn reason(
        &self,
        verdict: Verdict,
        voters: &[Peer],
        candidate: HealthReport,
    ) -> Option<TransferReason> {
        if self.rounds_as_leader == 0 || self.until_retry > 0 {
            return None;
        }
        // An unavailable leader hands over to any member that has not stalled.
        if verdict.is_unavailable() && !candidate.has_stalled {
            return Some(TransferReason::Health);
        }
        // Any other transfer needs a healthy candidate, and no recent transfer for health by any
        // voter.
        let reports = || voters.iter().filter_map(|peer| peer.report);
        if candidate.is_sick
            || candidate.has_stalled
            || self.until_quiet > 0
            || reports().any(|it| it.has_transferred)
        {
            return None;
        }
        if verdict.is_sick() {
            return Some(TransferReason::Health);
        }
        // A new leader waits: the member with the higher priority may have handed over in order to
        // shut down. A voter with a hung disk responds to heartbeats, but cannot vote.
        let is_due = candidate.is_quiet
            && !reports().any(|it| it.has_stalled)
            && self.rounds_as_leader > RECOVERY_ROUNDS
            && self.until_priority == 0;
        (is_due && candidate.priority > self.priority).then_some(TransferReason::Priority)
    }

    /// Records an attempt. Raft takes no proposals during one, so the next must wait.
    pub fn record_attempt(&mut self, reason: TransferReason) {
        match reason {
            TransferReason::Health => self.until_retry = WINDOW_ROUNDS,
            TransferReason::Priority => self.until_priority = QUIET_ROUNDS,
        }
    }
}
