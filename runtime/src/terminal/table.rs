//! Tables that fit a width without dropping or cutting a cell.

use std::iter::once;

use comfy_table::{CellAlignment, LineStyle, Table, TableStyle, presets::UTF8_FULL_CONDENSED};

const FRAME: TableStyle = UTF8_FULL_CONDENSED
    .with_solid_inner_borders()
    .row_separator(LineStyle::none());

/// The frame takes this many columns for each column of a table, and one more.
const FRAME_PER_COLUMN: usize = 3;

/// Formats a table in the first of these forms that fits `width`:
///
/// 1. etcdctl's: centred headings and right-aligned cells;
/// 2. the same with headings of several lines;
/// 3. transposed, with a line for each heading and as many rows side by side as fit;
/// 4. one block per row, without a frame. Only here can a line be too long: for a single word.
pub fn table(header: &[String], rows: &[Vec<&str>], width: usize) -> String {
    let heading_widths: Vec<usize> = header.iter().map(|name| text_width(name)).collect();
    let wrapped_heading_widths: Vec<usize> = header.iter().map(|name| longest_word(name)).collect();
    for min_width in [heading_widths, wrapped_heading_widths] {
        let widths: Vec<usize> = (min_width.iter().enumerate())
            .map(|(index, min_width)| {
                widest(rows.iter().map(|row| cell(row, index))).max(*min_width)
            })
            .collect();
        if framed_width(&widths) <= width {
            return format_framed(header, rows, &widths);
        }
    }
    let label_width = widest(header.iter().map(String::as_str));
    let available_width = width.saturating_sub(framed_width(&[label_width, 0]));
    if rows
        .iter()
        .flatten()
        .all(|text| longest_word(text) <= available_width)
    {
        format_transposed(header, rows, available_width)
    } else {
        format_blocks(header, rows, width)
    }
}

fn format_framed(header: &[String], rows: &[Vec<&str>], widths: &[usize]) -> String {
    let mut table = Table::new();
    table.load_style(FRAME.header_separator(match rows {
        [] => LineStyle::none(),
        _ => LineStyle::new('├', '─', '┼', '┤'),
    }));
    // comfy-table would put an odd space before a centred heading. etcdctl puts it after.
    table.set_header(header.iter().zip(widths).map(|(name, &width)| {
        let lines = wrap_words(name, width).into_iter();
        let centred: Vec<String> = lines.map(|line| format!("{line:^width$}")).collect();
        centred.join("\n")
    }));
    table.add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}

/// Formats the table with its rows as columns. `available_width` is the width beside the headings.
fn format_transposed(header: &[String], rows: &[Vec<&str>], available_width: usize) -> String {
    let mut text = String::new();
    let mut rest = rows;
    loop {
        // Each pass formats one table, with as many of the remaining rows as fit side by side.
        let mut count = 0;
        let mut remaining_width = available_width + FRAME_PER_COLUMN;
        for row in rest {
            let row_width = widest(row.iter().copied()).min(available_width);
            let Some(after) = remaining_width.checked_sub(row_width + FRAME_PER_COLUMN) else {
                break;
            };
            count += 1;
            remaining_width = after;
        }
        let group;
        (group, rest) = rest.split_at(count);
        let mut table = Table::new();
        table.load_style(FRAME);
        for (index, name) in header.iter().enumerate() {
            let cells = group
                .iter()
                .map(|row| wrap_words(cell(row, index), available_width).join("\n"));
            table.add_row(once(name.clone()).chain(cells));
        }
        text += &format!("{table}\n");
        if rest.is_empty() {
            return text;
        }
    }
}

fn format_blocks(header: &[String], rows: &[Vec<&str>], width: usize) -> String {
    let block = |row: &Vec<&str>| {
        let mut text = String::new();
        for (name, value) in header.iter().zip(row) {
            let line = format!("{name}: {value}");
            if text_width(&line) <= width {
                text += &format!("{}\n", line.trim_end());
            } else {
                let value = wrap_words(value, width.saturating_sub(2)).join("\n  ");
                text += &format!("{name}:\n  {value}\n");
            }
        }
        text
    };
    rows.iter().map(block).collect::<Vec<_>>().join("\n")
}

/// Breaks `text` into at least one line, only between words. comfy-table would also split IDs and
/// URLs.
fn wrap_words(text: &str, available_width: usize) -> Vec<String> {
    if text_width(text) <= available_width {
        return vec![text.into()];
    }
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in words(text) {
        if !line.is_empty() && text_width(&line) + text_width(word.trim_end()) > available_width {
            lines.push(line.trim_end().to_owned());
            line.clear();
        }
        line.push_str(word);
    }
    lines.push(line.trim_end().to_owned());
    lines
}

/// Each word with the space or the comma that ends it. Lists of URLs have only commas.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive([' ', ','])
}

fn cell<'a>(row: &[&'a str], index: usize) -> &'a str {
    row.get(index).copied().unwrap_or_default()
}

fn text_width(text: &str) -> usize {
    text.chars().count()
}

fn widest<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(text_width).max().unwrap_or(0)
}

fn longest_word(text: &str) -> usize {
    widest(words(text).map(str::trim_end))
}

fn framed_width(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + FRAME_PER_COLUMN * widths.len() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_each_width_without_splitting_a_word() {
        let header = ["ID", "PEER ADDRESSES", "RAFT APPLIED INDEX", "ERRORS"].map(str::to_owned);
        let urls = "https://a-member-with-a-long-name:2380,https://[::1]:2380";
        let rows = vec![
            vec!["bdae9bbc11dd390d", urls, "7", "alarm NOSPACE, no leader"],
            vec!["1", "", "123456", ""],
            vec!["2", "http://b:1", "8", ""],
        ];
        for width in 41..160 {
            let text = table(&header, &rows, width);
            assert!(text.lines().all(|line| text_width(line) <= width), "{text}");
            let cells = rows.iter().flatten().copied();
            for word in cells.flat_map(words) {
                assert!(text.contains(word.trim_end()), "{word} in\n{text}");
            }
        }
    }
}
