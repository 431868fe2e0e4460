//! Decides whether the server withstood an attack of A on the victim B, and formats the figures.

use super::{
    administration::{ROLE_CHANGES, Step},
    victim::{LOCK_TOLERANCE, Observations, Samples},
};
use crate::report::number;
use std::{
    ops::Range,
    time::{Duration, Instant},
};

/// The target for B's p99 under attack is the larger of this time and a multiple of the calm p99.
const TARGET_P99: Duration = Duration::from_millis(50);
const TARGET_P99_FACTOR: u32 = 10;

const MAX_STEP_DURATION: Duration = Duration::from_secs(2);

/// The headings of [`Row::cells`].
pub(super) const COLUMNS: [&str; 12] = [
    "attack",
    "A ok/s",
    "A refused/s",
    "B errors",
    "B calm",
    "B attacked",
    "B slowest",
    "events calm",
    "events attacked",
    "lock late",
    "RSS MiB",
    "root slowest",
];

/// The result of one attack.
pub(super) struct Row {
    /// The measured periods before and during the attack.
    pub(super) calm: Range<Instant>,
    pub(super) attacked: Range<Instant>,
    pub(super) has_latency_target: bool,
    pub(super) has_started: bool,
    /// How long A took to reach its full size.
    pub(super) build_up: Duration,
    pub(super) reached_full_size: bool,
    /// How many of A's requests succeeded, and how many were refused.
    pub(super) ok: u64,
    pub(super) refused: u64,
    pub(super) first_refusal: Option<String>,
    pub(super) observations: Observations,
    /// The highest of all members; `None` if one has exited.
    pub(super) peak_memory_bytes: Option<u64>,
    pub(super) steps: Vec<Step>,
    /// Failures of root's requests other than the steps.
    pub(super) root_errors: Vec<anyhow::Error>,
    pub(super) audited_role_changes: Option<usize>,
}

impl Row {
    /// Prints the verdict with its notes, and returns whether it passed.
    pub(super) fn print_verdict(&self, name: &str, memory_limit_bytes: u64) -> bool {
        let failures = self.failures(memory_limit_bytes);
        let mut verdict = if !failures.is_empty() {
            format!("FAIL: {}", failures.join(", "))
        } else {
            "PASS".to_owned()
        };
        let missed = self.missed_targets();
        if !self.has_latency_target {
            verdict.push_str(" (no targets)");
        } else if !missed.is_empty() {
            verdict.push_str(&format!(" (MISS: {})", missed.join(", ")));
        }
        println!("{name}: {verdict}");
        self.print_notes();
        failures.is_empty()
    }

    pub(super) fn cells(&self, name: &str) -> [String; COLUMNS.len()] {
        let Observations {
            requests,
            events,
            errors,
            ..
        } = &self.observations;
        let seconds = (self.attacked.end - self.attacked.start).as_secs_f64();
        let slowest = self.steps.iter().max_by_key(|step| step.duration);
        [
            name.to_owned(),
            number(self.ok as f64 / seconds),
            number(self.refused as f64 / seconds),
            errors.to_string(),
            pair(requests, &self.calm),
            pair(requests, &self.attacked),
            milliseconds(requests.percentile(&self.attacked, 100)),
            pair(events, &self.calm),
            pair(events, &self.attacked),
            milliseconds(self.lock_lateness()),
            self.peak_memory_bytes
                .map_or("-".to_owned(), |bytes| (bytes >> 20).to_string()),
            slowest.map_or("-".to_owned(), |step| {
                format!("{} {}", step.name, step.duration.as_millis())
            }),
        ]
    }

    fn print_notes(&self) {
        if self.build_up.as_secs() > 0 {
            let (seconds, ok) = (self.build_up.as_secs_f64(), self.ok);
            println!("    A: built up for {seconds:.1} s; {ok} ok in all");
        }
        if let Some(refusal) = &self.first_refusal {
            println!("    A: {refusal}");
        }
        if let Some(error) = &self.observations.first_error {
            println!("    B: {error:#}");
        }
        let lists = &self.observations.long_lists;
        if lists.percentile(&self.calm, 50).is_some() {
            let (calm, attacked) = (pair(lists, &self.calm), pair(lists, &self.attacked));
            println!("    B: long list {calm} calm, {attacked} attacked");
        }
        for step in &self.steps {
            if let Err(error) = &step.result {
                println!("    root, {}: {error:#}", step.name);
            }
        }
        for error in &self.root_errors {
            println!("    root: {error:#}");
        }
        if let Some(found) = self.audited_role_changes {
            println!("    audit log: {found} of {ROLE_CHANGES} role changes");
        }
    }

    /// The names of the requirements that do not hold.
    fn failures(&self, memory_limit_bytes: u64) -> Vec<&'static str> {
        let steps_succeeded = self.steps.iter().all(|step| step.result.is_ok());
        unmet(&[
            ("no attack", self.has_started),
            ("below full size", self.reached_full_size),
            ("errors", self.observations.errors == 0),
            ("election", self.observations.terms.len() <= 1),
            ("a member exited", self.peak_memory_bytes.is_some()),
            (
                "memory",
                self.peak_memory_bytes.unwrap_or(0) <= memory_limit_bytes,
            ),
            ("root", steps_succeeded && self.root_errors.is_empty()),
            (
                "audit",
                self.audited_role_changes
                    .is_none_or(|found| found == ROLE_CHANGES),
            ),
        ])
    }

    /// The names of the latency targets that were missed. They are printed, but do not fail the
    /// run.
    fn missed_targets(&self) -> Vec<&'static str> {
        let is_fast = |step: &Step| step.duration < MAX_STEP_DURATION;
        unmet(&[
            ("p99", self.keeps_latency(&self.observations.requests)),
            ("events", self.keeps_latency(&self.observations.events)),
            ("lock", self.lock_lateness() <= Some(LOCK_TOLERANCE)),
            ("root slow", self.steps.iter().all(is_fast)),
        ])
    }

    fn keeps_latency(&self, samples: &Samples) -> bool {
        let calm = samples.percentile(&self.calm, 99);
        let attacked = samples.percentile(&self.attacked, 99);
        calm.zip(attacked)
            .is_some_and(|(calm, attacked)| attacked <= TARGET_P99.max(TARGET_P99_FACTOR * calm))
    }

    fn lock_lateness(&self) -> Option<Duration> {
        self.observations
            .lock_lateness
            .percentile(&self.attacked, 100)
    }
}

fn unmet(criteria: &[(&'static str, bool)]) -> Vec<&'static str> {
    let unmet = criteria.iter().filter(|(_, holds)| !holds);
    unmet.map(|(name, _)| *name).collect()
}

/// Formats the latencies of a period as `p50/p99`.
fn pair(samples: &Samples, period: &Range<Instant>) -> String {
    [50, 99]
        .map(|percent| milliseconds(samples.percentile(period, percent)))
        .join("/")
}

fn milliseconds(duration: Option<Duration>) -> String {
    duration.map_or("-".to_owned(), |duration| {
        number(duration.as_secs_f64() * 1e3)
    })
}
