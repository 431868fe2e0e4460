//! Times that keep their order when a clock is set, and the revisions that tenants had at them.

use holdfast_storage::TenantId;
use prost::Message;
use std::collections::HashMap;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The number of a [`Period`] times [`PERIOD`], plus the milliseconds since the epoch.
pub(crate) type Stamp = u64;
/// Milliseconds fit below this until the year 2527.
pub(crate) const PERIOD: u64 = 1 << 44;

/// Revisions are read this often, so that a second also has a reading if one is late.
pub(crate) const READING_INTERVAL_MS: u64 = 500;
/// A clock was set if it has moved this far against the monotonic one.
const STEP_MIN_MS: u64 = 500;
/// A member and a manifest remember this many periods.
const PERIODS_MAX: usize = 1_024;
/// The marks that a member keeps of a tenant. Beyond that, the older ones are thinned out.
const MARKS_MAX: usize = 1_024;

/// The milliseconds since the epoch of a time in a manifest.
pub fn unix_ms(stamp: Stamp) -> u64 {
    stamp % PERIOD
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
    /// Its stamp for a time, if it contains that time.
    pub(crate) fn stamp(&self, time_ms: u64) -> Option<Stamp> {
        let times = unix_ms(self.from)..=unix_ms(self.to);
        times
            .contains(&time_ms)
            .then(|| self.from - times.start() + time_ms)
    }
}

/// The first and the last linearizable read that found a tenant at a revision.
#[derive(Clone, Copy, Message)]
pub(crate) struct Mark {
    #[prost(uint64, tag = "1")]
    pub(crate) from: Stamp,
    #[prost(uint64, tag = "2")]
    pub(crate) to: Stamp,
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

/// Converts the stamps of a member to those of a manifest, which numbers its periods differently.
#[derive(Clone, Copy)]
pub(crate) struct Alignment {
    /// The member's first stamp that the manifest can use.
    own: Stamp,
    /// The same moment in the manifest.
    shared: Stamp,
}

impl Alignment {
    pub(crate) fn convert(self, stamp: Stamp) -> Stamp {
        self.shared.saturating_add(stamp.saturating_sub(self.own))
    }
}

/// What one member has observed. Followers keep it, too, for when they lead.
#[derive(Default)]
pub(crate) struct Clock {
    /// Each with the applied index at its end.
    periods: Vec<(Period, u64)>,
    monotonic_ms: u64,
    marks: HashMap<TenantId, Vec<Mark>>,
    /// The time of the last marks.
    pub(crate) marked: Stamp,
}

impl Clock {
    /// Takes the present times and the applied index, and returns the present stamp.
    pub(crate) fn tick(&mut self, time_ms: u64, monotonic_ms: u64, index: u64) -> Stamp {
        let elapsed = monotonic_ms - std::mem::replace(&mut self.monotonic_ms, monotonic_ms);
        let mut now = unix_ms(time_ms);
        if let Some((last, last_index)) = self.periods.last_mut() {
            now += last.to - unix_ms(last.to);
            if now.abs_diff(last.to + elapsed) < STEP_MIN_MS {
                (last.to, *last_index) = (last.to.max(now), index);
                return last.to;
            }
            now = now.saturating_add(PERIOD);
        }
        self.periods.push((Period { from: now, to: now }, index));
        self.periods
            .drain(..self.periods.len().saturating_sub(PERIODS_MAX));
        now
    }

    /// Notes the revisions of all tenants, which were read just before `now`.
    pub(crate) fn mark(&mut self, now: Stamp, revisions: Vec<(TenantId, i64)>) {
        let mut before = std::mem::take(&mut self.marks);
        let second = |stamp| (stamp / PERIOD, unix_ms(stamp).div_ceil(1_000));
        for (id, revision) in revisions {
            let mut marks = before.remove(&id).unwrap_or_default();
            let new = Mark {
                from: now,
                to: now,
                revision,
            };
            match marks.last_mut() {
                Some(last) if last.revision == revision => last.to = now,
                Some(last) if second(last.from) == second(now) => *last = new,
                _ => marks.push(new),
            }
            if marks.len() > MARKS_MAX {
                let newer = marks.split_off(MARKS_MAX / 2);
                marks = marks.into_iter().step_by(2).chain(newer).collect();
            }
            self.marks.insert(id, marks);
        }
        self.marked = now;
    }

    /// Continues a manifest that ends with the period `last`, at a log index.
    pub(crate) fn align(&self, last: Option<&Period>, index: u64) -> Alignment {
        let later = self.periods.iter().find(|(_, end)| *end > index);
        let (first, _) = later.or(self.periods.last()).copied().unwrap_or_default();
        let end = last.map_or(0, |last| last.to);
        let (own, number) = match first.stamp(unix_ms(end)) {
            Some(_) => (first.from, end / PERIOD),
            // This clock is behind. What it showed while another member led is irrelevant.
            None if unix_ms(first.to) < unix_ms(end) => (first.to, end / PERIOD + 1),
            None => (first.from, end / PERIOD + 1),
        };
        let shared = number.saturating_mul(PERIOD) | unix_ms(own);
        Alignment { own, shared }
    }

    /// Brings the periods of a manifest up to date.
    pub(crate) fn extend(&self, alignment: Alignment, periods: &mut Vec<Period>) {
        for (own, _) in self
            .periods
            .iter()
            .filter(|(own, _)| own.to >= alignment.own)
        {
            let [from, to] = [own.from, own.to].map(|stamp| alignment.convert(stamp));
            match periods.last_mut() {
                Some(last) if last.to / PERIOD >= to / PERIOD => last.to = last.to.max(to),
                _ => periods.push(Period { from, to }),
            }
        }
        periods.drain(..periods.len().saturating_sub(PERIODS_MAX));
    }

    /// The marks of a tenant, with the stamps of a manifest.
    pub(crate) fn marks(&self, alignment: Alignment, tenant: TenantId) -> Vec<Mark> {
        let all = self.marks.get(&tenant).into_iter().flatten();
        let convert = |mark: &Mark| Mark {
            from: alignment.convert(mark.from),
            to: alignment.convert(mark.to),
            ..*mark
        };
        all.filter(|mark| mark.to >= alignment.own)
            .map(convert)
            .collect()
    }
}
