//! Limits log lines and audit records about other members. Only changes are logged, and at most a
//! few lines per second about unauthenticated clients and snapshots.

use super::hello::Refusal;
use holdfast_runtime::diagnostics::LogLimiter;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum log lines per second about events that others can cause arbitrarily often.
const LINES_PER_SECOND: u32 = 10;
/// Minimum time between two audit records for the same refusal.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum refusals in the audit log per interval. Clients can invent member IDs, and must not
/// displace older records.
const RECORDS_MAX: usize = 128;
/// Maximum member IDs whose last refusal is remembered. More than the number of members.
const REMEMBERED_MAX: usize = 128;

/// State of the limits.
pub(super) struct Notices {
    state: Mutex<State>,
    lines: LogLimiter,
}

impl Default for Notices {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            lines: LogLimiter::per_second(LINES_PER_SECOND),
        }
    }
}

#[derive(Default)]
struct State {
    /// The last refusal of each member ID.
    refused: HashMap<u64, Refusal>,
    /// When each combination of member ID, reason and address was last written to the audit log.
    recorded: HashMap<(u64, &'static str, IpAddr), Instant>,
}

impl Notices {
    /// Whether a rate-limited log line may be written now.
    pub(super) fn pass(&self) -> bool {
        self.lines.admit(Instant::now()).is_some()
    }

    /// Whether to write a refusal to the audit log: the first of its kind in each interval, within
    /// the limit.
    pub(super) fn is_recorded(&self, member: u64, reason: &'static str, source: IpAddr) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        let what = (member, reason, source);
        let recorded = &mut state.recorded;
        recorded.retain(|_, at| now.duration_since(*at) < RECORD_INTERVAL);
        if recorded.contains_key(&what) || recorded.len() >= RECORDS_MAX {
            return false;
        }
        recorded.insert(what, now);
        true
    }

    /// Whether to log a refusal: the reason has changed, and the rate limit permits it. `None`
    /// means that the member is accepted.
    pub(super) fn changed(&self, member: u64, refusal: Option<Refusal>) -> bool {
        let mut state = self.state.lock();
        let Some(refusal) = refusal else {
            state.refused.remove(&member);
            return false;
        };
        if state.refused.get(&member) == Some(&refusal) {
            return false;
        }
        if state.refused.len() >= REMEMBERED_MAX {
            state.refused.clear();
        }
        state.refused.insert(member, refusal);
        self.pass()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_news_until_it_changes() {
        let notices = Notices::default();
        assert!(notices.changed(1, Some(Refusal::Removed)));
        assert!(!notices.changed(1, Some(Refusal::Removed)));
        assert!(notices.changed(1, Some(Refusal::Wiped)));
        assert!(!notices.changed(1, None));
        assert!(notices.changed(1, Some(Refusal::Wiped)));
    }

    #[test]
    fn invented_ids_do_not_fill_the_audit_log() {
        let notices = Notices::default();
        let source = IpAddr::from([10, 0, 0, 7]);
        let recorded = (0..100_000).filter(|id| notices.is_recorded(*id, "key", source));
        assert_eq!(recorded.count(), RECORDS_MAX);
    }

    #[test]
    fn invented_ids_cost_few_lines_and_little_memory() {
        let notices = Notices::default();
        let lines = (0..10_000)
            .filter(|id| notices.changed(*id, Some(Refusal::UnknownMember)))
            .count();
        assert!(lines <= 10 * LINES_PER_SECOND as usize, "{lines}");
        assert!(notices.state.lock().refused.len() <= REMEMBERED_MAX);
    }
}
