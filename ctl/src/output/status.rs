//! The screen of `status`.

use holdfast_client::status::ClusterStatus;

use super::{Format, Style, printable, table};

pub(crate) fn render(style: Style, status: &ClusterStatus) -> Vec<u8> {
    if style.format == Format::Json {
        return format!("{}\n", status.json).into_bytes();
    }
    let lines = status.summary.iter().map(|line| printable(line) + "\n");
    let mut out = lines.collect::<String>().into_bytes();
    // Writing to a vector cannot fail.
    let _ = table::print_within(
        &ClusterStatus::COLUMNS,
        &status.members,
        style.width,
        &mut out,
    );
    for problem in &status.problems {
        let [title, advice, command] = problem.each_ref().map(|text| printable(text));
        out.extend(format!("\n{title}\n  {advice}\n    {command}\n").bytes());
    }
    out
}
