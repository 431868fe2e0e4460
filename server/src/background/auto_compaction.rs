//! Auto-compaction by age or by number of revisions (`--auto-compaction-mode`).

use std::time::{Duration, Instant};

/// Chooses the revisions at which auto-compaction compacts.
pub(crate) struct AutoCompaction {
    mode: holdfast_config::AutoCompaction,
    samples: std::collections::VecDeque<(Instant, i64)>,
    /// The newest revision that is older than the retention.
    aged: i64,
    last: i64,
    compacted_at: Option<Instant>,
}

const HOUR: Duration = Duration::from_secs(3600);

/// Interval of compaction by number of revisions, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

impl AutoCompaction {
    pub(crate) fn new(mode: holdfast_config::AutoCompaction) -> AutoCompaction {
        AutoCompaction {
            mode,
            samples: std::collections::VecDeque::new(),
            aged: 0,
            last: 0,
            compacted_at: None,
        }
    }

    /// How often to call [`AutoCompaction::due`]; `None` if auto-compaction is off.
    pub(crate) fn interval(&self) -> Option<Duration> {
        match self.mode {
            holdfast_config::AutoCompaction::Off => None,
            // A tenth of the retention, but at most a tenth of an hour
            // (docs/internals/etcd-behaviour.md §3.6).
            holdfast_config::AutoCompaction::Periodic(retention) => {
                let unit = retention.min(HOUR) / 10;
                Some(unit.max(Duration::from_millis(100)))
            }
            holdfast_config::AutoCompaction::Revision(_) => Some(REVISION_INTERVAL),
        }
    }

    /// The revision to compact at now, if any.
    pub(crate) fn due(&mut self, now: Instant, current: i64) -> Option<i64> {
        let revision = match self.mode {
            holdfast_config::AutoCompaction::Off => return None,
            holdfast_config::AutoCompaction::Revision(keep) => current - keep,
            holdfast_config::AutoCompaction::Periodic(retention) => {
                self.samples.push_back((now, current));
                while let Some((at, revision)) = self.samples.front()
                    && now.saturating_duration_since(*at) >= retention
                {
                    self.aged = *revision;
                    self.samples.pop_front();
                }
                // Compact once per retention period, but at least once per hour, as etcd does.
                let pause = retention.min(HOUR);
                if self
                    .compacted_at
                    .is_some_and(|at| now.saturating_duration_since(at) < pause)
                {
                    return None;
                }
                self.aged
            }
        };
        if revision <= self.last || revision <= 0 {
            return None;
        }
        self.last = revision;
        self.compacted_at = Some(now);
        Some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_config::AutoCompaction as Mode;

    #[test]
    fn periodic_compaction_keeps_the_retention() {
        let mut auto = AutoCompaction::new(Mode::Periodic(Duration::from_secs(3600)));
        assert_eq!(auto.interval(), Some(Duration::from_secs(360)));
        let begun = Instant::now();
        for step in 0..10 {
            let now = begun + Duration::from_secs(360 * step);
            assert_eq!(auto.due(now, 100 + step as i64), None, "step {step}");
        }
        assert_eq!(auto.due(begun + Duration::from_secs(3600), 110), Some(100));
        for step in 11..20 {
            let now = begun + Duration::from_secs(360 * step);
            assert_eq!(auto.due(now, 110), None, "step {step}");
        }
        assert_eq!(auto.due(begun + Duration::from_secs(7200), 120), Some(110));
    }

    #[test]
    fn revision_compaction_keeps_the_count() {
        let mut auto = AutoCompaction::new(Mode::Revision(10));
        let now = Instant::now();
        assert_eq!(auto.due(now, 10), None);
        assert_eq!(auto.due(now, 15), Some(5));
        assert_eq!(auto.due(now, 15), None);
    }
}
