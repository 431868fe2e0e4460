//! The figures and the targets, as Markdown tables.

use super::{Settings, client::Record};
use crate::{
    cluster::{
        table::number,
        verdict::{Floor, median, p99, ratios},
    },
    deployment::Mode,
};
use std::{ops::Range, time::Instant};

/// The figures of one run. Latencies are in milliseconds, and NaN without a successful request.
pub(super) struct Run {
    rate: f64,
    busy_p50: f64,
    quiet_p50: f64,
    quiet_p99: f64,
    /// Of both clients, including the warm-up.
    errors: u64,
    first_error: Option<String>,
}

type Figure = fn(&Run) -> f64;

impl Run {
    pub(super) fn new(busy: Record, quiet: Record, period: &Range<Instant>) -> Self {
        // Requests that outlast the period count, so that a stall at its end is not hidden.
        let latencies = |record: &Record| -> Vec<f64> {
            record
                .requests
                .iter()
                .filter(|request| request.start < period.end && request.end >= period.start)
                .map(|request| (request.end - request.start).as_secs_f64() * 1e3)
                .collect()
        };
        let ends = busy.requests.iter().map(|request| request.end);
        let completed = ends.filter(|end| period.contains(end)).count();
        Self {
            rate: completed as f64 / (period.end - period.start).as_secs_f64(),
            busy_p50: median(&latencies(&busy)),
            quiet_p50: median(&latencies(&quiet)),
            quiet_p99: p99(&latencies(&quiet)),
            errors: busy.errors + quiet.errors,
            first_error: (busy
                .first_error
                .map(|error| format!("busy client: {error}")))
            .or(quiet
                .first_error
                .map(|error| format!("quiet client: {error}"))),
        }
    }
}

/// The runs of one case, in the order of the rounds.
#[derive(Default)]
pub(super) struct Row {
    pub(super) name: &'static str,
    /// Whether the busy client has a fixed rate, which then cannot exceed etcd's.
    pub(super) is_paced: bool,
    pub(super) alone: Vec<Run>,
    pub(super) beside: Vec<Run>,
    pub(super) etcd: Vec<Run>,
}

impl Row {
    pub(super) fn holdfast_errors(&self) -> u64 {
        errors(&self.alone) + errors(&self.beside)
    }

    fn series(&self) -> impl Iterator<Item = (&'static str, &Vec<Run>)> {
        let all = [
            ("alone", &self.alone),
            ("both", &self.beside),
            ("both on etcd", &self.etcd),
        ];
        all.into_iter().filter(|(_, runs)| !runs.is_empty())
    }

    pub(super) fn print_figures(&self) {
        for (clients, runs) in self.series() {
            let cell = |figure: Figure| number(median(&values(runs, figure)));
            println!(
                "| {:<11} | {clients:<12} | {:>10} | {:>8} | {:>9} | {:>9} | {:>6} |",
                self.name,
                cell(|run| run.rate),
                cell(|run| run.busy_p50),
                cell(|run| run.quiet_p50),
                cell(|run| run.quiet_p99),
                errors(runs),
            );
        }
    }

    /// The median of the ratios between Holdfast with both clients and `baseline` in each round.
    fn verdict(&self, baseline: &[Run], figure: Figure, target: Floor) -> String {
        if baseline.is_empty() {
            return "-".to_owned();
        }
        let ratio = median(&ratios(
            &values(&self.beside, figure),
            &values(baseline, figure),
        ));
        let word = if target.holds(ratio) { "" } else { " MISS" };
        format!("{ratio:.2}{word}")
    }
}

fn values(runs: &[Run], figure: Figure) -> Vec<f64> {
    runs.iter().map(figure).collect()
}

fn errors(runs: &[Run]) -> u64 {
    runs.iter().map(|run| run.errors).sum()
}

pub(super) fn print_heading(settings: &Settings, mode: Mode) {
    println!(
        "\nThe clients are {}. Members: {}. Medians of {} rounds of {} s; times in ms.\n\n\
         | case        | clients      | busy req/s | busy p50 | quiet p50 | quiet p99 | errors |\n\
         | ----------- | ------------ | ---------: | -------: | --------: | --------: | -----: |",
        mode.description(),
        settings.members,
        settings.rounds,
        settings.duration.as_secs_f64(),
    );
}

pub(super) fn print_verdicts(rows: &[Row]) {
    println!(
        "\n| case        | rate/alone ≥ 0.7 | rate/etcd ≥ 2 | quiet p50/etcd ≤ 0.5 | quiet p99/etcd ≤ 1 |\n\
         | ----------- | ---------------- | ------------- | -------------------- | ------------------ |"
    );
    for row in rows {
        let saturated_etcd: &[Run] = if row.is_paced { &[] } else { &row.etcd };
        println!(
            "| {:<11} | {:<16} | {:<13} | {:<20} | {:<18} |",
            row.name,
            row.verdict(&row.alone, |run| run.rate, Floor::AtLeast(0.7)),
            row.verdict(saturated_etcd, |run| run.rate, Floor::AtLeast(2.0)),
            row.verdict(&row.etcd, |run| run.quiet_p50, Floor::AtMost(0.5)),
            row.verdict(&row.etcd, |run| run.quiet_p99, Floor::AtMost(1.0)),
        );
    }
    for row in rows {
        for (clients, runs) in row.series() {
            if let Some(error) = runs.iter().find_map(|run| run.first_error.as_ref()) {
                println!("\nFAILED: {}, {clients}, {error}", row.name);
            }
        }
    }
}
