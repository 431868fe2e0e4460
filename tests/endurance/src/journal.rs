//! The record of a run: what happened when, and what was found.

use anyhow::Result;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    fs::File,
    io::Write,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

/// Further findings of a check go only to the file, so that they do not hide those of others.
const PRINTED_FINDINGS_MAX: usize = 20;

/// What a [`Span`] records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Fault,
    Operation,
    Upgrade,
}

/// The time during which a fault, an operation or a step of the upgrade was in effect.
#[derive(Clone)]
pub(crate) struct Span {
    pub(crate) kind: &'static str,
    pub(crate) class: Class,
    /// The index of the affected cluster, or `None` for both.
    pub(crate) cluster: Option<usize>,
    pub(crate) detail: String,
    /// Counted from the start of the run, like `end`.
    pub(crate) start: Duration,
    pub(crate) end: Option<Duration>,
    pub(crate) is_completed: bool,
}

impl Span {
    /// Whether it is in effect now, in `cluster` or, with `None`, in any.
    pub(crate) fn is_active_in(&self, cluster: Option<usize>) -> bool {
        self.end.is_none() && self.cluster.zip(cluster).is_none_or(|(a, b)| a == b)
    }
}

/// Writes each event to `journal.log` and to the standard error.
pub(crate) struct Journal {
    started_at: Instant,
    file: File,
    spans: Mutex<Vec<Span>>,
    overlaps: Mutex<BTreeSet<[&'static str; 2]>>,
    findings: Mutex<BTreeMap<&'static str, usize>>,
}

impl Journal {
    pub(crate) fn create(directory: &Path) -> Result<Self> {
        Ok(Self {
            started_at: Instant::now(),
            file: File::create_new(directory.join("journal.log"))?,
            spans: Mutex::default(),
            overlaps: Mutex::default(),
            findings: Mutex::default(),
        })
    }

    /// The time since the start of the run.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// The line begins with the time of day in UTC, as in the members' logs.
    fn write(&self, text: impl Display) -> String {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (seconds, millis) = (now.as_secs(), now.subsec_millis());
        let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        let line = format!("{hour:02}:{minute:02}:{second:02}.{millis:03} {text}\n");
        // The result of the run does not depend on the file.
        let _ = (&self.file).write_all(line.as_bytes());
        line
    }

    /// Records an event only in the file.
    pub(crate) fn detail(&self, text: impl Display) {
        self.write(text);
    }

    pub(crate) fn note(&self, text: impl Display) {
        eprint!("{}", self.write(text));
    }

    /// Records that `check` has failed. The run goes on, and fails at its end.
    pub(crate) fn finding(&self, check: &'static str, text: impl Display) {
        let line = self.write(format_args!("FINDING {check}: {text:#}"));
        let mut findings = self.findings.lock();
        let count = findings.entry(check).or_default();
        *count += 1;
        if *count <= PRINTED_FINDINGS_MAX {
            eprint!("{line}");
        }
    }

    /// Records an error as a finding.
    pub(crate) fn check<T>(&self, check: &'static str, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.finding(check, error)).ok()
    }

    /// The number of findings of each check.
    pub(crate) fn findings(&self) -> BTreeMap<&'static str, usize> {
        self.findings.lock().clone()
    }

    /// Begins a span, and returns its number for [`Self::end`].
    pub(crate) fn begin(
        &self,
        class: Class,
        kind: &'static str,
        cluster: Option<usize>,
        detail: impl Display,
    ) -> usize {
        self.note(format_args!("begin {kind}: {detail}"));
        let mut spans = self.spans.lock();
        for other in spans.iter().filter(|span| span.is_active_in(cluster)) {
            let pairs = [[kind, other.kind], [other.kind, kind]];
            self.overlaps.lock().extend(pairs);
        }
        spans.push(Span {
            kind,
            class,
            cluster,
            detail: detail.to_string(),
            start: self.elapsed(),
            end: None,
            is_completed: false,
        });
        spans.len() - 1
    }

    pub(crate) fn end(&self, number: usize, is_completed: bool) {
        let (span, now) = (&mut self.spans.lock()[number], self.elapsed());
        (span.end, span.is_completed) = (Some(now), is_completed);
        let verb = if is_completed { "end" } else { "abandon" };
        let took = (now - span.start).as_secs();
        self.note(format_args!(
            "{verb} {} after {took} s: {}",
            span.kind, span.detail
        ));
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }

    pub(crate) fn has_completed(&self, kind: &str) -> bool {
        self.spans
            .lock()
            .iter()
            .any(|span| span.is_completed && span.kind == kind)
    }

    /// Whether two kinds were ever in effect in the same cluster at the same time.
    pub(crate) fn have_overlapped(&self, a: &'static str, b: &'static str) -> bool {
        self.overlaps.lock().contains(&[a, b])
    }
}
