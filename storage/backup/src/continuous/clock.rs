//! The archive's clock, and the marks that say which state a tenant had at a time.
//!
//! A restore asks for a second by the wall clock. But a wall clock can be set back, and the clocks
//! of successive leaders differ, so plain times would not be ordered. Time is therefore divided
//! into numbered *periods*, and a new one begins whenever the clock jumps. A *stamp* is `period ×
//! 2^44 + Unix milliseconds`. For example, if the clock is set back from 12:00 to 11:00, then 11:01
//! in period 1 still sorts after 11:59 in period 0.

use prost::Message;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A time that never decreases: the number of a [`Period`] times [`STAMPS_PER_PERIOD`], plus the
/// milliseconds since the epoch.
pub(crate) type Stamp = u64;
/// Milliseconds fit below this until the year 2527.
pub(crate) const STAMPS_PER_PERIOD: u64 = 1 << 44;

/// States are read twice a second, so that each second has a reading even if one is late.
pub(crate) const READING_INTERVAL_MS: u64 = 500;
/// A clock was set if it has moved this far against the monotonic one.
const CLOCK_JUMP_MIN_MS: u64 = 500;
/// A member and a manifest remember this many periods.
const PERIODS_MAX: usize = 1_024;
/// A second is covered if the tenant's state was read at most this long before it.
pub(crate) const READING_AGE_MAX_MS: u64 = 999;

/// The milliseconds since the epoch of a time in a manifest.
pub fn unix_ms(stamp: Stamp) -> u64 {
    stamp % STAMPS_PER_PERIOD
}

/// The second of a time in a manifest, or of milliseconds since the epoch, in RFC 3339.
pub fn time_text(stamp: Stamp) -> String {
    let time = OffsetDateTime::from_unix_timestamp((unix_ms(stamp) / 1_000) as i64).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_default()
}

/// The first whole second that is not before a stamp.
pub(crate) fn next_second(stamp: Stamp) -> Stamp {
    stamp + (1_000 - unix_ms(stamp) % 1_000) % 1_000
}

/// The whole seconds between two known states that neither covers, if there are any.
pub(crate) fn uncovered_between(earlier: Stamp, later: Stamp) -> Option<Period> {
    let from = next_second(earlier + READING_AGE_MAX_MS + 1);
    (from < later).then(|| Period {
        from,
        to: later - 1,
    })
}

/// An interval in which a clock was observed, and was not set. Also a gap in a backup.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Period {
    #[prost(uint64, tag = "1")]
    pub(crate) from: Stamp,
    #[prost(uint64, tag = "2")]
    pub(crate) to: Stamp,
}

impl Period {
    /// The stamp of a Unix time, if this period contains that time.
    pub(crate) fn stamp(&self, time_ms: u64) -> Option<Stamp> {
        let times = unix_ms(self.from)..=unix_ms(self.to);
        times
            .contains(&time_ms)
            .then(|| self.from - times.start() + time_ms)
    }
}

/// States that a tenant had one state in an interval: from the first to the last reading that found
/// it.
#[derive(Clone, Copy, Message)]
pub(crate) struct RevisionMark {
    #[prost(uint64, tag = "1")]
    pub(crate) from: Stamp,
    #[prost(uint64, tag = "2")]
    pub(crate) to: Stamp,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
    #[prost(enumeration = "MarkedRecords", tag = "4")]
    pub(crate) records: i32,
    /// The compacted revision, or 0 if it is that of the part before.
    #[prost(int64, tag = "5")]
    pub(crate) compacted: i64,
    #[prost(bool, tag = "6")]
    pub(crate) is_importing: bool,
}

/// Which state records a tenant had at a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum MarkedRecords {
    /// The mark is of format level 3, and has only a revision.
    Unknown = 0,
    /// Those of the part before, with the changes that precede the mark in its own part.
    Changed = 1,
    /// Those of its own part.
    Final = 2,
}

/// Converts the stamps of a member to those of a manifest, which numbers its periods differently.
#[derive(Clone, Copy)]
pub(crate) struct ClockAlignment {
    /// The member's first stamp that the manifest can use.
    local: Stamp,
    /// The same moment in the manifest.
    in_manifest: Stamp,
}

impl ClockAlignment {
    /// The member's stamp for one of the manifest. Earlier ones than it can use precede them all.
    pub(crate) fn to_local(self, stamp: Stamp) -> Stamp {
        match stamp.checked_sub(self.in_manifest) {
            Some(elapsed) => self.local + elapsed,
            None => self.local.saturating_sub(1),
        }
    }

    pub(crate) fn convert(self, stamp: Stamp) -> Stamp {
        self.in_manifest
            .saturating_add(stamp.saturating_sub(self.local))
    }
}

/// The periods that one member has observed.
#[derive(Default)]
pub(crate) struct ArchiveClock {
    /// The periods, oldest first, each with the applied index at its end.
    periods: Vec<(Period, u64)>,
    /// The monotonic time of the last tick.
    monotonic_ms: u64,
}

impl ArchiveClock {
    /// Takes the present times and the applied index, and returns the present stamp.
    pub(crate) fn tick(&mut self, time_ms: u64, monotonic_ms: u64, index: u64) -> Stamp {
        let elapsed = monotonic_ms - std::mem::replace(&mut self.monotonic_ms, monotonic_ms);
        let mut now = unix_ms(time_ms);
        if let Some((last, last_index)) = self.periods.last_mut() {
            // The last period continues if the wall clock has advanced as far as the monotonic one.
            // Otherwise the clock was set, and the next period begins.
            now += last.to - unix_ms(last.to);
            if now.abs_diff(last.to + elapsed) < CLOCK_JUMP_MIN_MS {
                (last.to, *last_index) = (last.to.max(now), index);
                return last.to;
            }
            now = now.saturating_add(STAMPS_PER_PERIOD);
        }
        self.periods.push((Period { from: now, to: now }, index));
        self.periods
            .drain(..self.periods.len().saturating_sub(PERIODS_MAX));
        now
    }

    /// Finds how this member's stamps continue a manifest that ends with the period `last`, and was
    /// written at the log index `index`.
    pub(crate) fn align(&self, last: Option<&Period>, index: u64) -> ClockAlignment {
        // Use this member's first period that ends after the manifest was written. If it contains
        // the manifest's last time, it continues the manifest's last period. Otherwise it gets the
        // next number.
        let later = self.periods.iter().find(|(_, end)| *end > index);
        let (first, _) = later.or(self.periods.last()).copied().unwrap_or_default();
        let end = last.map_or(0, |last| last.to);
        let (local, number) = match first.stamp(unix_ms(end)) {
            Some(_) => (first.from, end / STAMPS_PER_PERIOD),
            // This member's clock is behind the manifest. Its earlier times are not used, because
            // another member was the leader then.
            None if unix_ms(first.to) < unix_ms(end) => (first.to, end / STAMPS_PER_PERIOD + 1),
            None => (first.from, end / STAMPS_PER_PERIOD + 1),
        };
        let in_manifest = number.saturating_mul(STAMPS_PER_PERIOD) | unix_ms(local);
        ClockAlignment { local, in_manifest }
    }

    /// Brings the periods of a manifest up to date.
    pub(crate) fn extend(&self, alignment: ClockAlignment, periods: &mut Vec<Period>) {
        for (local, _) in self
            .periods
            .iter()
            .filter(|(local, _)| local.to >= alignment.local)
        {
            let [from, to] = [local.from, local.to].map(|stamp| alignment.convert(stamp));
            match periods.last_mut() {
                Some(last) if last.to / STAMPS_PER_PERIOD >= to / STAMPS_PER_PERIOD => {
                    last.to = last.to.max(to)
                }
                _ => periods.push(Period { from, to }),
            }
        }
        periods.drain(..periods.len().saturating_sub(PERIODS_MAX));
    }
}
