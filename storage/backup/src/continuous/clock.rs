//! The archive's clock, and the revisions that tenants had at each time.
//!
//! A restore asks for a second by the wall clock. But a wall clock can be set back, and the clocks
//! of successive leaders differ, so plain times would not be ordered. Time is therefore divided
//! into numbered *periods*, and a new one begins whenever the clock jumps. A *stamp* is `period ×
//! 2^44 + Unix milliseconds`. For example, if the clock is set back from 12:00 to 11:00, then 11:01
//! in period 1 still sorts after 11:59 in period 0.

use holdfast_storage::TenantId;
use prost::Message;
use std::collections::HashMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A time that never decreases: the number of a [`Period`] times [`STAMPS_PER_PERIOD`], plus the
/// milliseconds since the epoch.
pub(crate) type Stamp = u64;
/// Milliseconds fit below this until the year 2527.
pub(crate) const STAMPS_PER_PERIOD: u64 = 1 << 44;

/// Revisions are read twice a second, so that each second has a reading even if one is late.
pub(crate) const READING_INTERVAL_MS: u64 = 500;
/// A clock was set if it has moved this far against the monotonic one.
const CLOCK_JUMP_MIN_MS: u64 = 500;
/// A member and a manifest remember this many periods.
const PERIODS_MAX: usize = 1_024;
/// The marks that a member keeps of a tenant. Beyond that, the older ones are thinned out.
const MARKS_MAX: usize = 1_024;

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

/// An interval in which a clock was observed, and was not set.
#[derive(Clone, Copy, Message)]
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

/// States that a tenant had `revision` in an interval: from the first to the last linearizable read
/// that found this revision.
#[derive(Clone, Copy, Message)]
pub(crate) struct RevisionMark {
    #[prost(uint64, tag = "1")]
    pub(crate) from: Stamp,
    #[prost(uint64, tag = "2")]
    pub(crate) to: Stamp,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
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
    pub(crate) fn convert(self, stamp: Stamp) -> Stamp {
        self.in_manifest
            .saturating_add(stamp.saturating_sub(self.local))
    }
}

/// The periods and marks that one member has observed. Followers record them too, so that a new
/// leader can upload the marks that its predecessor has not.
#[derive(Default)]
pub(crate) struct ArchiveClock {
    /// The periods, oldest first, each with the applied index at its end.
    periods: Vec<(Period, u64)>,
    /// The monotonic time of the last tick.
    monotonic_ms: u64,
    marks: HashMap<TenantId, Vec<RevisionMark>>,
    /// The time of the last marks.
    pub(crate) last_marked_at: Stamp,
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

    /// Records the revisions of all tenants, which were read just before `now`.
    pub(crate) fn mark(&mut self, now: Stamp, revisions: Vec<(TenantId, i64)>) {
        let mut before = std::mem::take(&mut self.marks);
        let second = |stamp| (stamp / STAMPS_PER_PERIOD, unix_ms(stamp).div_ceil(1_000));
        for (id, revision) in revisions {
            let mut marks = before.remove(&id).unwrap_or_default();
            let new = RevisionMark {
                from: now,
                to: now,
                revision,
            };
            // A restore asks for whole seconds, so a mark replaces one that began in the same
            // second.
            match marks.last_mut() {
                Some(last) if last.revision == revision => last.to = now,
                Some(last) if second(last.from) == second(now) => *last = new,
                _ => marks.push(new),
            }
            // Thin out the older half by dropping every second mark.
            if marks.len() > MARKS_MAX {
                let newer = marks.split_off(MARKS_MAX / 2);
                marks = marks.into_iter().step_by(2).chain(newer).collect();
            }
            self.marks.insert(id, marks);
        }
        self.last_marked_at = now;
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

    /// The marks of a tenant, with the stamps of a manifest.
    pub(crate) fn marks(&self, alignment: ClockAlignment, tenant: TenantId) -> Vec<RevisionMark> {
        let all = self.marks.get(&tenant).into_iter().flatten();
        let convert = |mark: &RevisionMark| RevisionMark {
            from: alignment.convert(mark.from),
            to: alignment.convert(mark.to),
            ..*mark
        };
        all.filter(|mark| mark.to >= alignment.local)
            .map(convert)
            .collect()
    }
}
