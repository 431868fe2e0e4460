//! Carries the throttle's reports between members (docs/accounts.md, "Throttling").

use crate::Node;
use holdfast_accounts::LoadReport;
use std::time::{Duration, Instant};

impl Node {
    /// Counts the latency of a modest account's write, which has just ended.
    pub(crate) fn observe_write(&self, begun: Instant) {
        let report = self.accounts.ledger.observe_latency(begun.elapsed());
        // A user who is alone must not be throttled on one member for its writes on another.
        if let Some(report) = report
            && self.tenants.members().len() > 1
            && self.log_window.is_shared(begun)
        {
            self.send_load_report(report);
        }
    }

    pub(crate) fn receive_load_report(&self, report: holdfast_peer::LoadReport) {
        let reply = self.accounts.ledger.observe_report(LoadReport {
            timely_writes: report.timely_writes,
            late: (report.late_micros > 0).then(|| Duration::from_micros(report.late_micros)),
            is_very_late: report.is_very_late,
            has_busy: report.has_busy,
        });
        if let Some(reply) = reply {
            self.send_load_report(reply);
        }
    }

    fn send_load_report(&self, report: LoadReport) {
        self.cluster.net.report_load(holdfast_peer::LoadReport {
            timely_writes: report.timely_writes,
            late_micros: report.late.map_or(0, |late| late.as_micros() as u64),
            is_very_late: report.is_very_late,
            has_busy: report.has_busy,
        });
    }
}
