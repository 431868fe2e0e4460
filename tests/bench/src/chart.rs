//! A chart of latency over time, as an SVG file that refers to no other file.

use std::{collections::BTreeMap, ops::Range, time::Duration};

/// The layout, in pixels. The plot is followed by rows: the time axis, marks and notes.
const WIDTH: f64 = 800.0;
const LEFT: f64 = 84.0;
const RIGHT: f64 = 776.0;
const PLOT_HEIGHT: f64 = 240.0;
const ROW_HEIGHT: f64 = 20.0;

/// These have enough contrast on both backgrounds, and differ also for colour-blind readers.
const COLOURS: [&str; 3] = ["#2f81f7", "#d4690f", "#8b949e"];

/// The chart has its own background, because a page's theme may differ from the browser's.
const STYLE: &str = "<style>\
    svg{font:13px system-ui,Helvetica,Arial,sans-serif;fill:#1f2328}\
    .background{fill:#fff}.grid{stroke:#8b949e;stroke-opacity:.35}\
    .title{font-size:17px;font-weight:600}.name{font-weight:600}.note{font-size:12px;opacity:.75}\
    .end{text-anchor:end}.middle{text-anchor:middle}\
    @media(prefers-color-scheme:dark){svg{fill:#e6edf3}.background{fill:#0d1117}}\
    </style>";

pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) notes: Vec<String>,
    pub(crate) period: Duration,
    pub(crate) lines: Vec<Line>,
}

/// The results of one server. Times count from the start of the period.
pub(crate) struct Line {
    pub(crate) name: &'static str,
    pub(crate) version: String,
    /// Texts for the legend.
    pub(crate) figures: Vec<String>,
    pub(crate) slowest_by_second: BTreeMap<u64, Duration>,
    pub(crate) compactions: Vec<Duration>,
    pub(crate) snapshot: Range<Duration>,
}

/// The time axis is linear. The latency axis is logarithmic, from 1 ms to 10^`decades` ms.
struct Axes {
    seconds: f64,
    decades: u32,
    bottom: f64,
}

impl Axes {
    fn x(&self, seconds: f64) -> f64 {
        LEFT + (RIGHT - LEFT) * (seconds / self.seconds).min(1.0)
    }

    fn y(&self, latency: Duration) -> f64 {
        let decades = (latency.as_secs_f64() * 1e3).log10().max(0.0);
        self.bottom - PLOT_HEIGHT * decades / f64::from(self.decades)
    }

    fn draw(&self, svg: &mut Vec<String>) {
        for ms in (0..=self.decades).map(|decade| 10_u64.pow(decade)) {
            let y = self.y(Duration::from_millis(ms));
            svg.push(format!(
                r#"<path class="grid" d="M{LEFT} {y:.1}H{RIGHT}"/>"#
            ));
            svg.push(text(LEFT - 8.0, y + 4.0, "end", &format!("{ms} ms")));
        }
        let step = (self.seconds / 5.0).ceil() as usize;
        for second in (0..=self.seconds as u64).step_by(step) {
            let (x, y) = (self.x(second as f64), self.bottom + ROW_HEIGHT);
            svg.push(text(x, y, "middle", &format!("{second} s")));
        }
    }
}

impl Chart {
    pub(crate) fn to_svg(&self) -> String {
        let rows = |count: usize| ROW_HEIGHT * count as f64;
        let latencies = self
            .lines
            .iter()
            .flat_map(|it| it.slowest_by_second.values());
        let slowest_ms = latencies.max().map_or(0, Duration::as_millis);
        let top = rows(self.lines.len() + 4);
        let axes = Axes {
            seconds: self.period.as_secs_f64(),
            decades: slowest_ms.max(1).ilog10() + 1,
            bottom: top + PLOT_HEIGHT,
        };
        let axis_title = "Slowest request of each second (logarithmic; lower is better)";
        let mut svg = vec![
            text(16.0, 28.0, "title", &self.title),
            text(16.0, top - 16.0, "", axis_title),
        ];
        axes.draw(&mut svg);
        for (index, (line, colour)) in self.lines.iter().zip(COLOURS).enumerate() {
            svg.push(format!(r#"<g fill="{colour}">"#));
            line.draw_legend(&mut svg, 54.0 + rows(index));
            line.draw_latencies(&mut svg, &axes, colour);
            line.draw_marks(&mut svg, &axes, axes.bottom + rows(index + 2));
            svg.push("</g>".to_owned());
        }
        let mut y = axes.bottom + rows(self.lines.len() + 2);
        svg.push(triangle(LEFT + 5.0, y) + &text(LEFT + 16.0, y, "", "compaction"));
        svg.push(bar(200.0..216.0, y) + &text(222.0, y, "", "snapshot download"));
        y += 8.0;
        for note in &self.notes {
            y += ROW_HEIGHT - 3.0;
            svg.push(text(16.0, y, "note", note));
        }
        let (height, elements) = (y + 14.0, svg.join("\n"));
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
             viewBox=\"0 0 {WIDTH} {height}\">\n{STYLE}\n\
             <rect class=\"background\" width=\"100%\" height=\"100%\" rx=\"6\"/>\n\
             {elements}\n</svg>\n"
        )
    }
}

impl Line {
    fn draw_legend(&self, svg: &mut Vec<String>, y: f64) {
        let label = format!("{} {}", self.name, self.version);
        svg.push(text(16.0, y, "name", &label));
        for (column, figure) in self.figures.iter().enumerate() {
            svg.push(text(150.0 + 125.0 * column as f64, y, "", figure));
        }
    }

    fn draw_latencies(&self, svg: &mut Vec<String>, axes: &Axes, colour: &str) {
        let point = |(second, latency): (&u64, &Duration)| {
            format!(
                "{:.1},{:.1}",
                axes.x(*second as f64 + 0.5),
                axes.y(*latency)
            )
        };
        let points = Vec::from_iter(self.slowest_by_second.iter().map(point)).join(" ");
        svg.push(format!(
            "<polyline fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\" \
             stroke-linejoin=\"round\" points=\"{points}\"/>"
        ));
    }

    /// Each server has its own row, because the compactions of each run begin at a random time.
    fn draw_marks(&self, svg: &mut Vec<String>, axes: &Axes, y: f64) {
        let x = |time: Duration| axes.x(time.as_secs_f64());
        svg.push(text(LEFT - 8.0, y, "end", self.name));
        svg.push(bar(x(self.snapshot.start)..x(self.snapshot.end), y));
        svg.extend(self.compactions.iter().map(|time| triangle(x(*time), y)));
    }
}

fn text(x: f64, y: f64, class: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text x="{x:.1}" y="{y:.1}" class="{class}">{content}</text>"#)
}

fn triangle(x: f64, y: f64) -> String {
    format!(r#"<path d="M{x:.1} {y:.1}h5l-5 -10l-5 10z"/>"#)
}

fn bar(x: Range<f64>, y: f64) -> String {
    // A download of less than a second must still be visible.
    let (left, width) = (x.start, (x.end - x.start).max(3.0));
    format!(r#"<path opacity=".6" d="M{left:.1} {y:.1}v-10h{width:.1}v10z"/>"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_and_marks_are_drawn_at_their_places_on_the_axes() {
        let ms = Duration::from_millis;
        let line = Line {
            name: "etcd",
            version: "<3".to_owned(),
            figures: Vec::new(),
            slowest_by_second: [(0, ms(0)), (1, ms(10)), (3, ms(100))].into(),
            compactions: vec![ms(2_000)],
            snapshot: ms(3_000)..ms(9_000),
        };
        let chart = Chart {
            title: String::new(),
            notes: Vec::new(),
            period: ms(4_000),
            lines: vec![line],
        };
        let svg = chart.to_svg();
        // The plot spans x from 84 to 776, and three decades from y = 340 up to 100.
        for expected in [
            r#"points="170.5,340.0 343.5,260.0 689.5,180.0""#,
            ">1000 ms<",
            "M430.0 380.0h5",
            "M603.0 380.0v-10h173.0",
            "etcd &lt;3",
        ] {
            assert!(svg.contains(expected), "{expected} is not in {svg}");
        }
    }
}
