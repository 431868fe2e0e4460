//! The latencies and errors that a client has observed.

use super::workload::Operation;
use anyhow::{Error, Result};
use hdrhistogram::Histogram;
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

/// Longer latencies are recorded as this one, an hour.
const MAX_LATENCY_MICROS: u64 = 3_600_000_000;

/// The measured period. It is set when all clients have connected.
pub(super) type Period = Arc<OnceLock<Range<Instant>>>;

/// What is timed.
#[derive(Clone, Copy)]
pub(crate) enum Class {
    Write,
    Get,
    List,
    /// From sending a put to receiving its event.
    Event,
}

impl Class {
    pub(crate) const REQUESTS: &[Self] = &[Self::Write, Self::Get, Self::List];
    const COUNT: usize = Self::Event as usize + 1;
}

#[derive(Clone)]
pub(crate) struct Record {
    period: Period,
    latencies_micros: [Histogram<u64>; Class::COUNT],
    completed: [u64; Class::COUNT],
    /// For each second of the period, the latency of the slowest request that began in it.
    pub(crate) slowest_by_second: BTreeMap<u64, Duration>,
    /// When each compaction began, from the start of the period.
    pub(crate) compactions: Vec<Duration>,
    /// The bytes of the values that were put in the period.
    pub(crate) put_bytes: u64,
    /// Includes the errors outside of the period.
    pub(crate) errors: u64,
    first_error: Option<String>,
}

impl Record {
    pub(super) fn new(period: Period) -> Result<Self> {
        let empty = Histogram::new_with_max(MAX_LATENCY_MICROS, 3)?;
        Ok(Self {
            period,
            latencies_micros: std::array::from_fn(|_| empty.clone()),
            completed: [0; Class::COUNT],
            slowest_by_second: BTreeMap::new(),
            compactions: Vec::new(),
            put_bytes: 0,
            errors: 0,
            first_error: None,
        })
    }

    pub(super) fn succeed(&mut self, class: Class, time: Range<Instant>) {
        let Some(period) = self.period.get() else {
            return;
        };
        self.completed[class as usize] += u64::from(period.contains(&time.end));
        // Requests that outlast the period count, so that a stall at its end is not hidden.
        if time.start < period.end && time.end >= period.start {
            let micros = (time.end - time.start).as_micros() as u64;
            self.latencies_micros[class as usize].saturating_record(micros);
        }
    }

    /// Notes when a request began. No user waits for a compaction, so its latency is left out.
    pub(super) fn add_to_timeline(&mut self, operation: Operation, time: &Range<Instant>) {
        let Some(period) = self.period.get().filter(|it| it.contains(&time.start)) else {
            return;
        };
        let offset = time.start - period.start;
        if operation == Operation::Compact {
            self.compactions.push(offset);
        } else {
            self.keep_slowest(offset.as_secs(), time.end - time.start);
        }
    }

    fn keep_slowest(&mut self, second: u64, latency: Duration) {
        let slowest = self.slowest_by_second.entry(second).or_default();
        *slowest = latency.max(*slowest);
    }

    pub(super) fn count_put_bytes(&mut self, bytes: usize, time: Instant) {
        if self
            .period
            .get()
            .is_some_and(|period| period.contains(&time))
        {
            self.put_bytes += bytes as u64;
        }
    }

    pub(super) fn fail(&mut self, prefix: &str, error: &Error) {
        self.errors += 1;
        self.first_error
            .get_or_insert_with(|| format!("{prefix}: {error:#}"));
    }

    pub(super) fn add(&mut self, other: &Self) {
        for class in 0..Class::COUNT {
            self.latencies_micros[class] += &other.latencies_micros[class];
            self.completed[class] += other.completed[class];
        }
        for (second, latency) in &other.slowest_by_second {
            self.keep_slowest(*second, *latency);
        }
        self.compactions.extend(&other.compactions);
        self.put_bytes += other.put_bytes;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error.clone());
    }

    /// Successes per second.
    pub(crate) fn rate(&self, classes: &[Class]) -> f64 {
        let counts = classes.iter().map(|class| self.completed[*class as usize]);
        let length = self.period.get().map(|period| period.end - period.start);
        counts.sum::<u64>() as f64 / length.unwrap_or_default().as_secs_f64()
    }

    /// A percentile of the latencies; NaN if there are none.
    pub(crate) fn latency_ms(&self, classes: &[Class], percent: f64) -> f64 {
        let latencies = |class: &Class| self.latencies_micros[*class as usize].clone();
        let all: Histogram<u64> = classes.iter().map(latencies).sum();
        if all.is_empty() {
            return f64::NAN;
        }
        all.value_at_percentile(percent) as f64 / 1e3
    }

    pub(crate) fn error_summary(&self) -> Option<String> {
        let first = self.first_error.as_ref()?;
        Some(format!("{first} (errors: {})", self.errors))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warm_up_is_ignored_and_a_stall_at_the_end_is_not() {
        let origin = Instant::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let mut record = Record::new(Arc::new((at(10)..at(12)).into())).unwrap();
        for time in [0..9, 10..11, 11..15, 13..30] {
            record.succeed(Class::Get, at(time.start)..at(time.end));
        }
        assert_eq!(record.rate(Class::REQUESTS), 0.5);
        assert!((4_000.0..4_010.0).contains(&record.latency_ms(Class::REQUESTS, 100.0)));
        assert!(record.latency_ms(&[Class::Event], 50.0).is_nan());
    }

    #[test]
    fn the_timeline_has_the_slowest_request_of_each_second_and_the_compactions() {
        let (origin, seconds) = (Instant::now(), Duration::from_secs);
        let at = |offset| origin + seconds(offset);
        let mut record = Record::new(Arc::new((at(10)..at(12)).into())).unwrap();
        for time in [9..20, 10..13, 10..11, 11..12, 12..20] {
            record.add_to_timeline(Operation::Get, &(at(time.start)..at(time.end)));
        }
        record.add_to_timeline(Operation::Compact, &(at(11)..at(19)));
        let expected = [(0, seconds(3)), (1, seconds(1))];
        assert_eq!(record.slowest_by_second, expected.into());
        assert_eq!(record.compactions, [seconds(1)]);
    }
}
