//! Result tables of the comparison.

use super::{
    cases::{Against, Case},
    results::{Results, against, bound},
};
use crate::server_process::Kind;
use std::fmt::Write;

/// The medians of one case.
pub(super) fn case(results: &Results, case: &Case) -> String {
    let has_before = results
        .versions
        .iter()
        .any(|(kind, _)| *kind == Kind::Before);
    let mut kinds = vec![Kind::Etcd, Kind::Holdfast, Kind::Noop];
    kinds.extend(has_before.then_some(Kind::Before));
    let others = || kinds.iter().copied().filter(|kind| *kind != Kind::Holdfast);
    let mut text = format!("\n{:<34}", case.name);
    for kind in &kinds {
        let _ = write!(text, "{:>12}", kind.name());
    }
    for other in others() {
        let _ = write!(text, "{:>10}", format!("to {}", other.name()));
    }
    text.push('\n');
    for figure in case.shown {
        let _ = write!(text, "  {:<32}", figure.name());
        for kind in &kinds {
            let value = results.median(case.name, *kind, *figure);
            let _ = write!(text, "{:>12}", number(value));
        }
        for other in others() {
            let ratio = results.ratio(case.name, other, *figure);
            let ratio = ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}×"));
            let _ = write!(text, "{ratio:>10}");
        }
        text.push('\n');
    }
    text
}

/// The verdict for every target, and all failures.
pub(super) fn verdicts(results: &Results) -> String {
    let mut text = String::new();
    let verdicts = results.verdicts();
    if !verdicts.is_empty() {
        text.push_str("\nTargets\n");
    }
    for verdict in &verdicts {
        let target = &verdict.target;
        let wanted = if target.against == Against::Nothing {
            format!("{} {}", bound(target.bound), verdict.limit)
        } else {
            format!(
                "{} {:.2}× {}",
                bound(target.bound),
                verdict.limit,
                against(target.against)
            )
        };
        let _ = writeln!(
            text,
            "  {} {:<28}{:<24}{:<28}{:>10.2}",
            if verdict.pass { "pass" } else { "MISS" },
            verdict.case.name,
            target.figure.name(),
            wanted,
            verdict.value
        );
    }
    let missed = verdicts.iter().filter(|verdict| !verdict.pass).count();
    if !verdicts.is_empty() {
        let _ = writeln!(text, "{missed} of {} targets missed", verdicts.len());
    }
    for failure in results.failures() {
        let _ = writeln!(text, "FAILED: {failure}");
    }
    text
}

fn number(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(value) if value >= 100.0 => format!("{value:.0}"),
        Some(value) => format!("{value:.2}"),
    }
}
