//! Medians and ratios of measured figures, as Markdown tables.

use comfy_table::{CellAlignment, Row, Table, presets::ASCII_MARKDOWN};
use serde_json::{Map, Value, json};
use std::iter::once;

/// The result of one scenario on one server in one round.
pub(crate) struct Run {
    /// Names with their values. A value that was not measured is NaN.
    pub(crate) figures: Vec<(&'static str, f64)>,
    pub(crate) errors: Vec<String>,
}

impl Run {
    fn figure(&self, name: &str) -> f64 {
        let found = self.figures.iter().find(|(known, _)| *known == name);
        found.map_or(f64::NAN, |(_, value)| *value)
    }

    pub(crate) fn to_json(&self) -> Value {
        let entry = |(name, value): &(&str, f64)| ((*name).to_owned(), json!(value));
        let figures: Map<_, _> = self.figures.iter().map(entry).collect();
        json!({ "figures": figures, "errors": self.errors })
    }
}

/// The runs of one scenario on one server, in the order of the rounds.
pub(crate) struct Series {
    pub(crate) server: &'static str,
    pub(crate) runs: Vec<Run>,
}

impl Series {
    pub(crate) fn median(&self, figure: &str) -> f64 {
        median(self.runs.iter().map(|run| run.figure(figure)))
    }

    /// The median of the ratios within each round. A slow phase of the machine affects it less than
    /// the ratio of the medians.
    pub(crate) fn ratio_to(&self, other: &Self, figure: &str) -> f64 {
        let rounds = self.runs.iter().zip(&other.runs);
        median(rounds.map(|(own, other)| own.figure(figure) / other.figure(figure)))
    }
}

/// The runs of one scenario: at least one server, with at least one round.
pub(crate) struct Outcome {
    pub(crate) scenario: String,
    /// The first server is compared with the others.
    pub(crate) series: Vec<Series>,
}

impl Outcome {
    /// Prints all figures and errors.
    pub(crate) fn print(&self) {
        let (first, others) = (&self.series[0], &self.series[1..]);
        let mut header = vec![self.scenario.clone()];
        header.extend(self.series.iter().map(|series| series.server.to_owned()));
        header.extend(
            others
                .iter()
                .map(|other| format!("ratio to {}", other.server)),
        );
        let mut table = table(header);
        for (figure, _) in &first.runs[0].figures {
            let medians = self.series.iter().map(|series| series.median(figure));
            let ratios = others.iter().map(|other| first.ratio_to(other, figure));
            table.add_row(once((*figure).to_owned()).chain(medians.chain(ratios).map(number)));
        }
        println!("\n{table}");
        self.print_errors();
    }

    pub(crate) fn print_errors(&self) {
        for series in &self.series {
            for error in series.runs.iter().flat_map(|run| &run.errors) {
                println!("FAILED on {}: {error}", series.server);
            }
        }
    }

    pub(crate) fn passed(&self) -> bool {
        let mut runs = self.series.iter().flat_map(|series| &series.runs);
        runs.all(|run| run.errors.is_empty())
    }

    /// A cell with a text for each server.
    fn cell(&self, text: impl Fn(&Series) -> String) -> String {
        self.series.iter().map(text).collect::<Vec<_>>().join(" / ")
    }
}

/// Prints one row for each scenario, if there are several.
pub(crate) fn print_summary(outcomes: &[Outcome], figures: &[&str]) {
    let [first, _, ..] = outcomes else { return };
    let servers = first.cell(|series| series.server.to_owned());
    let mut table = table(once(servers.as_str()).chain(figures.iter().copied()));
    for outcome in outcomes {
        let mark = if outcome.passed() { "" } else { " (FAILED)" };
        let cell = |figure: &&str| outcome.cell(|series| number(series.median(figure)));
        table.add_row(once(format!("{}{mark}", outcome.scenario)).chain(figures.iter().map(cell)));
    }
    println!("\n{table}");
}

/// A table with a column of names, followed by columns of numbers.
pub(crate) fn table(header: impl Into<Row>) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN).set_header(header);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Formats a value with about three significant digits.
pub(crate) fn number(value: f64) -> String {
    match value {
        _ if !value.is_finite() => "-".to_owned(),
        0.0 | 100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// The median of the values that were measured; NaN if there are none.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<_> = values.filter(|value| !value.is_nan()).collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        count => values[(count - 1) / 2].midpoint(values[count / 2]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(values: &[f64]) -> Series {
        let run = |value: &f64| Run {
            figures: vec![("rate", *value)],
            errors: Vec::new(),
        };
        Series {
            server: "server",
            runs: values.iter().map(run).collect(),
        }
    }

    #[test]
    fn a_median_ignores_missing_values() {
        assert_eq!(series(&[9.0, 1.0, 2.0]).median("rate"), 2.0);
        assert_eq!(series(&[3.0, f64::NAN, 1.0]).median("rate"), 2.0);
        assert_eq!(number(series(&[1.0]).median("other")), "-");
    }

    #[test]
    fn ratios_are_computed_within_a_round() {
        let (own, other) = (series(&[2.0, 20.0, 9.0]), series(&[1.0, 10.0, 1.0]));
        assert_eq!(own.ratio_to(&other, "rate"), 2.0);
    }
}
