//! `holdfast-bench nodes`: the most nodes of one Kubernetes cluster that keep a p99 of 100 ms.

use super::{
    comparison::{Comparison, ComparisonArguments},
    kubernetes::{Kubernetes, RESOURCES, Served},
};
use crate::{
    arguments::{count, seconds},
    load::{Class, Timing},
    report::{Run, number},
    servers::Program,
};
use anyhow::{Context, Result};
use std::time::Duration;

pub(super) const API_SERVERS: usize = 3;
const P99_MAX_MS: f64 = 100.0;

/// A client that falls behind its schedule would hide an overload from the latencies.
const COMPLETED_PERCENT_MIN: f64 = 98.0;

/// Backups have a low priority, so a server could keep its latency at their expense. This is three
/// times the default of `--backup-interval`.
const BACKUP_AGE_MAX_SECONDS: f64 = 30.0;

/// The search ends when a size has failed that is at most an eighth above one that has passed.
const RESOLUTION_DIVISOR: usize = 8;

#[derive(clap::Args)]
#[command(mut_arg("seconds", |seconds| seconds.default_value("60")))]
#[command(mut_arg("warmup", |warmup| warmup.default_value("15")))]
#[command(mut_arg("rounds", |rounds| rounds.default_value("1")))]
pub(crate) struct Arguments {
    /// Nodes in the first step of the search
    #[arg(long, default_value = "8000", value_parser = count)]
    nodes: usize,
    /// Maximum steps of the search, each with a fresh cluster
    #[arg(long, default_value = "10", value_parser = count)]
    steps: usize,
    /// Time between compactions; Kubernetes has 300, which needs --seconds of at least 600
    #[arg(long, value_name = "SECONDS", default_value = "15", value_parser = seconds(1.0))]
    compaction_interval: Duration,
    #[command(flatten)]
    comparison: ComparisonArguments,
    #[command(flatten)]
    timing: Timing,
}

/// Returns whether all requests of the reported steps succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let comparison = Comparison::new(&arguments.comparison)?;
    let outcome = comparison.run("nodes", |program, _| search(program, arguments))?;
    Ok(outcome.passed())
}

/// Returns the largest step that has passed. If none has, it returns the last, with 0 nodes.
fn search(program: &Program, arguments: &Arguments) -> Result<Run> {
    let mut kubernetes = Kubernetes {
        nodes: arguments.nodes,
        api_servers: API_SERVERS,
        connections: RESOURCES,
        compaction_interval: arguments.compaction_interval,
    };
    let (mut bounds, mut reported) = (Bounds::default(), None);
    for _ in 0..arguments.steps {
        let served = kubernetes.measure(program, 1, arguments.timing)?;
        let (nodes, passed) = (kubernetes.nodes, keeps_up(&served));
        let figures = served
            .figures()
            .map(|(name, value)| format!("{name} {}", number(value)));
        let details = [figures.to_vec(), served.measurement.errors()]
            .concat()
            .join("; ");
        let verdict = if passed { "pass" } else { "fail" };
        println!("{}, {nodes} nodes: {verdict}; {details}", program.name);
        if passed || bounds.passed == 0 {
            reported = Some(served);
        }
        match bounds.narrow(nodes, passed) {
            Some(next) => kubernetes.nodes = next,
            None => break,
        }
    }
    let served = reported.context("the search had no step")?;
    let mut figures = vec![("most nodes", bounds.passed as f64)];
    figures.extend(served.figures());
    let errors = served.measurement.errors();
    Ok(Run { figures, errors })
}

fn keeps_up(served: &Served) -> bool {
    let total = &served.measurement.total;
    let backup_lags = served.backup_age_seconds > BACKUP_AGE_MAX_SECONDS;
    total.errors == 0
        && total.latency_ms(Class::REQUESTS, 99.0) <= P99_MAX_MS
        && total.latency_ms(&[Class::Event], 99.0) <= P99_MAX_MS
        && served.completed_percent >= COMPLETED_PERCENT_MIN
        && !backup_lags
}

/// An exponential search: it doubles the nodes until a step fails, and then bisects.
#[derive(Default)]
struct Bounds {
    passed: usize,
    failed: Option<usize>,
}

impl Bounds {
    /// Records the result of a step, and returns the nodes of the next one.
    fn narrow(&mut self, nodes: usize, passed: bool) -> Option<usize> {
        if passed {
            self.passed = nodes;
        } else {
            self.failed = Some(nodes);
        }
        let Some(failed) = self.failed else {
            return nodes.checked_mul(2);
        };
        let resolution = (self.passed / RESOLUTION_DIVISOR).max(1);
        (failed - self.passed > resolution).then(|| self.passed.midpoint(failed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_ends_just_below_the_capacity() {
        for capacity in [0, 1, 700, 8_000, 130_000] {
            let (mut bounds, mut next) = (Bounds::default(), Some(8_000));
            while let Some(nodes) = next {
                next = bounds.narrow(nodes, nodes <= capacity);
            }
            assert!((capacity * 8 / 9..=capacity).contains(&bounds.passed));
        }
    }
}
