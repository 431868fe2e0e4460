//! The results of a run: latencies, and errors by their text.

use crate::load::{LoadError, histogram};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// Maximum number of different texts of errors that are kept.
const MAX_TEXTS: usize = 20;

/// What a latency is measured of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timed {
    /// A create, update or delete.
    Write,
    Get,
    /// One page of a list.
    Page,
    /// The time from before a value is sent until a watch has received it.
    Event,
}

/// The latencies of one kind, in microseconds.
pub(super) type Latencies = Histogram<u64>;

/// The results of all tenants.
pub(super) struct Tally {
    measures: AtomicBool,
    latencies: Mutex<[Latencies; 4]>,
    errors: Mutex<Errors>,
}

/// The texts of errors, and how often each occurred.
pub(super) type Errors = BTreeMap<String, u64>;

impl Tally {
    pub(super) fn new() -> Result<Self, LoadError> {
        Ok(Self {
            measures: AtomicBool::new(false),
            latencies: Mutex::new([histogram()?, histogram()?, histogram()?, histogram()?]),
            errors: Mutex::default(),
        })
    }

    /// Begins or ends the measurement of latencies. Errors are always counted.
    pub(super) fn measure(&self, measures: bool) {
        self.measures.store(measures, Ordering::Release);
    }

    pub(super) fn record(&self, timed: Timed, latency: Duration) {
        if !self.measures.load(Ordering::Acquire) {
            return;
        }
        let microseconds = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        if let Some(histogram) = self.latencies.lock().get_mut(timed as usize) {
            histogram.saturating_record(microseconds);
        }
    }

    /// Counts an error. `whose` says where it occurred; errors with the same text are counted
    /// together.
    pub(super) fn fail(&self, whose: &str, error: &impl Display) {
        let mut errors = self.errors.lock();
        let text = format!("{whose}: {error}");
        if errors.len() < MAX_TEXTS || errors.contains_key(&text) {
            *errors.entry(text).or_default() += 1;
        }
    }

    /// The latencies in the order of [`Timed`].
    pub(super) fn latencies(&self) -> [Latencies; 4] {
        self.latencies.lock().clone()
    }

    pub(super) fn errors(&self) -> Errors {
        self.errors.lock().clone()
    }
}
