//! Decides when a leader transfers the leadership, and to whom.

use crate::{HealthReport, Peer, QUIET_ROUNDS, RECOVERY_ROUNDS, Verdict, WINDOW_ROUNDS};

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

/// One member's part in the transfers. The fields other than `priority` count rounds.
#[derive(Debug, Default)]
pub struct Leadership {
    priority: u32,
    led: u32,
    until_retry: u32,
    until_quiet: u32,
    until_priority: u32,
}

impl Leadership {
    /// For a member with this `--leader-priority`.
    pub fn new(priority: u32) -> Leadership {
        Leadership {
            priority,
            ..Leadership::default()
        }
    }

    /// Counts a round, and completes this member's report.
    pub fn count_round(&mut self, leads: bool, report: &mut HealthReport) {
        self.until_quiet = self.until_quiet.saturating_sub(1);
        self.until_priority = self.until_priority.saturating_sub(1);
        if !leads && std::mem::take(&mut self.until_retry) > 0 {
            self.until_quiet = QUIET_ROUNDS;
        }
        self.until_retry = self.until_retry.saturating_sub(1);
        self.led = if leads { self.led.saturating_add(1) } else { 0 };
        report.priority = self.priority;
        report.has_transferred = self.until_quiet > 0;
    }

    /// Whether this member should now transfer the leadership to the one with the report `next`.
    pub fn reason(
        &self,
        verdict: Verdict,
        voters: &[Peer],
        next: HealthReport,
    ) -> Option<TransferReason> {
        if self.led == 0 || self.until_retry > 0 {
            return None;
        }
        if verdict.is_unavailable() && !next.has_stalled {
            return Some(TransferReason::Health);
        }
        let mut reports = voters.iter().filter_map(|peer| peer.report);
        if next.is_sick
            || next.has_stalled
            || self.until_quiet > 0
            || reports.any(|it| it.has_transferred)
        {
            return None;
        }
        if verdict.is_sick() {
            return Some(TransferReason::Health);
        }
        // A member that has handed over in order to stop needs time for that.
        let is_due = next.is_quiet && self.led > RECOVERY_ROUNDS && self.until_priority == 0;
        (is_due && next.priority > self.priority).then_some(TransferReason::Priority)
    }

    /// Records an attempt. Raft takes no proposals during one, so the next must wait.
    pub fn attempted(&mut self, reason: TransferReason) {
        match reason {
            TransferReason::Health => self.until_retry = WINDOW_ROUNDS,
            TransferReason::Priority => self.until_priority = QUIET_ROUNDS,
        }
    }
}
