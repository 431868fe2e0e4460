//! Draws a run as one SVG picture, whose panels share the time axis.

use super::{
    alerts::{Alert, State},
    samples::{Measure, Samples},
};
use crate::{journal::Class, world::World};
use std::{
    collections::BTreeMap,
    fmt::{self, Display, Write},
    ops::Range,
    time::Duration,
};

/// The edges of the panels, in pixels like the following sizes.
const LEFT: f64 = 200.0;
const RIGHT: f64 = 1280.0;
const CHART_HEIGHT: f64 = 100.0;
const ROW_HEIGHT: f64 = 14.0;
/// One for each cluster, from the palette of Okabe and Ito for colour-blind readers.
const COLOURS: [&str; 2] = ["#0072b2", "#d55e00"];

/// For each label, the periods to mark, each with its cluster.
type Rows<'a> = BTreeMap<&'a str, Vec<(usize, Range<Duration>)>>;

pub(super) fn draw(
    world: &World,
    samples: &Samples,
    alerts: &BTreeMap<Alert, Vec<Range<Duration>>>,
) -> Result<String, fmt::Error> {
    use Measure::*;
    let end = world.journal.elapsed();
    let mut picture = Picture {
        world,
        samples,
        end,
        svg: String::new(),
        top: 24.0,
    };
    picture.heading()?;
    picture.chart("Latency in ms: p99, and median (pale)", &[P99Ms, MedianMs])?;
    picture.chart("Failed requests in %", &[FailedPercent])?;
    let spans = world.journal.spans();
    for (class, title) in [
        (Class::Upgrade, "Upgrade"),
        (Class::Fault, "Faults"),
        (Class::Operation, "Operations"),
    ] {
        let mut rows = Rows::new();
        for span in spans.iter().filter(|span| span.class == class) {
            let clusters = span.cluster.map_or(0..=1, |it| it..=it);
            let periods = clusters.map(|it| (it, span.start..span.end.unwrap_or(end)));
            rows.entry(span.kind).or_default().extend(periods);
        }
        picture.timeline(title, &rows)?;
    }
    let mut rows = Rows::new();
    for (alert, periods) in alerts.iter().filter(|it| it.0.state == State::Firing) {
        let periods = periods.iter().map(|it| (alert.cluster, it.clone()));
        rows.entry(alert.name.trim_start_matches("Holdfast"))
            .or_default()
            .extend(periods);
    }
    picture.timeline("Alerts", &rows)?;
    picture.chart("Memory of each member in MiB, without code", &[MemoryMib])?;
    picture.chart("File descriptors", &[Descriptors])?;
    picture.chart(
        "Store in MiB, and its reclaimable part (pale)",
        &[StoreMib, ReclaimableMib],
    )?;
    picture.chart("Raft log in MiB, and audit log (pale)", &[LogMib, AuditMib])?;
    let (width, height, svg) = (RIGHT + 30.0, picture.top + 10.0, picture.svg);
    Ok(format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' \
         font-family='sans-serif' font-size='11'>\n\
         <rect width='100%' height='100%' fill='white'/>\n{svg}</svg>\n"
    ))
}

/// The smallest of 1, 2, 5, 10, 20 and so on that is at least `value`.
fn round_up(value: f64) -> f64 {
    let mut steps = (0..12).flat_map(|power| [1.0, 2.0, 5.0].map(|it| it * 10_f64.powi(power)));
    steps.find(|step| *step >= value).unwrap_or(value)
}

struct Picture<'a> {
    world: &'a World,
    samples: &'a Samples,
    /// The time at the right edge.
    end: Duration,
    svg: String,
    /// Where the next panel begins.
    top: f64,
}

impl Picture<'_> {
    fn x(&self, at: Duration) -> f64 {
        LEFT + (RIGHT - LEFT) * at.div_duration_f64(self.end)
    }

    fn text(&mut self, x: f64, y: f64, style: &str, text: impl Display) -> fmt::Result {
        writeln!(
            self.svg,
            "<text x='{x:.1}' y='{y:.1}' {style}>{text}</text>"
        )
    }

    fn heading(&mut self) -> fmt::Result {
        let World {
            options, clusters, ..
        } = self.world;
        let mut text = format!("Seed {}, {} tenants", options.seed, options.tenants());
        for (cluster, colour) in clusters.iter().zip(COLOURS) {
            write!(
                text,
                "<tspan dx='24' fill='{colour}'>■ {}</tspan>",
                cluster.name
            )?;
        }
        self.text(LEFT, self.top, "font-size='16'", text)
    }

    /// Draws the title and the time axis of the next panel, and returns its upper edge.
    fn panel(&mut self, title: &str, height: f64) -> Result<f64, fmt::Error> {
        let top = self.top + 28.0;
        self.top = top + height + 13.0;
        self.text(LEFT, top - 7.0, "font-weight='bold'", title)?;
        let minutes = self.end.as_secs() / 60;
        for minute in (0..=minutes).step_by(round_up(minutes as f64 / 15.0) as usize) {
            let x = self.x(Duration::from_secs(minute * 60));
            writeln!(self.svg, "<path d='M{x:.1} {top}v{height}' stroke='#ddd'/>")?;
            let style = "text-anchor='middle' fill='#777'";
            self.text(x, self.top, style, format_args!("{minute} min"))?;
        }
        Ok(top)
    }

    fn grid_line(&mut self, y: f64, label: impl Display) -> fmt::Result {
        writeln!(self.svg, "<path d='M{LEFT} {y:.1}H{RIGHT}' stroke='#ddd'/>")?;
        self.text(LEFT - 8.0, y + 4.0, "text-anchor='end'", label)
    }

    /// Draws one or two measures of all clusters or members that have them.
    fn chart(&mut self, title: &str, measures: &[Measure]) -> fmt::Result {
        let bottom = self.panel(title, CHART_HEIGHT)? + CHART_HEIGHT;
        let samples = self.samples.values().flatten();
        let values = samples.flat_map(|sample| measures.iter().filter_map(|it| sample.get(*it)));
        let max = values.fold(2.0, f64::max);
        // Faults raise latencies by orders of magnitude.
        let is_logarithmic = measures.contains(&Measure::P99Ms);
        let step = round_up(max / 5.0);
        let in_steps = |value: f64| match is_logarithmic {
            true => value.max(1.0).log10(),
            false => value / step,
        };
        let steps = in_steps(max).ceil();
        let y = |value| bottom - CHART_HEIGHT * in_steps(value) / steps;
        for line in 0..=steps as i32 {
            let value = match is_logarithmic {
                true => 10_f64.powi(line),
                false => step * f64::from(line),
            };
            self.grid_line(y(value), value)?;
        }
        for (source, samples) in self.samples {
            let colour = COLOURS[usize::from(source.starts_with(self.world.clusters[1].name))];
            for (measure, opacity) in measures.iter().zip([0.9, 0.3]) {
                // A missing value interrupts the line.
                let parts = samples.split(|it| it.get(*measure).is_none());
                for part in parts.filter(|part| !part.is_empty()) {
                    let points = String::from_iter(part.iter().map(|sample| {
                        format!("{:.1},{:.1} ", self.x(sample.at), y(sample.values[measure]))
                    }));
                    let style = format!("fill='none' stroke='{colour}' opacity='{opacity}'");
                    writeln!(self.svg, "<polyline points='{points}' {style}/>")?;
                }
            }
        }
        Ok(())
    }

    /// Marks the periods of the first cluster above the line of each row, and the others below it.
    fn timeline(&mut self, title: &str, rows: &Rows) -> fmt::Result {
        if rows.is_empty() {
            return Ok(());
        }
        let top = self.panel(title, ROW_HEIGHT * rows.len() as f64)?;
        for (row, (label, periods)) in rows.iter().enumerate() {
            let middle = top + ROW_HEIGHT * (row as f64 + 0.5);
            self.grid_line(middle, label)?;
            for (cluster, period) in periods {
                let (x, height, colour) =
                    (self.x(period.start), [-5, 5][*cluster], COLOURS[*cluster]);
                let width = (self.x(period.end) - x).max(1.5);
                let outline = format!("M{x:.1} {middle}h{width:.1}v{height}H{x:.1}");
                writeln!(self.svg, "<path d='{outline}' fill='{colour}'/>")?;
            }
        }
        Ok(())
    }
}
