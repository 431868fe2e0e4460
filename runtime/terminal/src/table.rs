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
/// 3. turned, with a line for each heading and as many rows side by side as fit;
/// 4. one block per row, without a frame. Only here can a line be too long: for a single word.
pub fn table(header: &[String], rows: &[Vec<&str>], width: usize) -> String {
    let whole: Vec<usize> = header.iter().map(|name| columns(name)).collect();
    let by_word: Vec<usize> = header.iter().map(|name| longest_word(name)).collect();
    for least in [whole, by_word] {
        let widths: Vec<usize> = (least.iter().enumerate())
            .map(|(at, least)| widest(rows.iter().map(|row| cell(row, at))).max(*least))
            .collect();
        if framed_width(&widths) <= width {
            return upright(header, rows, &widths);
        }
    }
    let label_width = widest(header.iter().map(String::as_str));
    let room = width.saturating_sub(framed_width(&[label_width, 0]));
    if rows.iter().flatten().all(|text| longest_word(text) <= room) {
        turned(header, rows, room)
    } else {
        blocks(header, rows, width)
    }
}

fn upright(header: &[String], rows: &[Vec<&str>], widths: &[usize]) -> String {
    let mut table = Table::new();
    table.load_style(FRAME.header_separator(match rows {
        [] => LineStyle::none(),
        _ => LineStyle::new('├', '─', '┼', '┤'),
    }));
    // comfy-table would put an odd space before a centred heading. etcdctl puts it after.
    table.set_header(header.iter().zip(widths).map(|(name, &width)| {
        let lines = fold(name, width).into_iter();
        let centred: Vec<String> = lines.map(|line| format!("{line:^width$}")).collect();
        centred.join("\n")
    }));
    table.add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_cell_alignment(CellAlignment::Right);
    }
    format!("{table}\n")
}

/// `room` is the width of a row that has the table for itself.
fn turned(header: &[String], rows: &[Vec<&str>], room: usize) -> String {
    let mut text = String::new();
    let mut rest = rows;
    loop {
        let mut count = 0;
        let mut left = room + FRAME_PER_COLUMN;
        for row in rest {
            let own = widest(row.iter().copied()).min(room);
            let Some(after) = left.checked_sub(own + FRAME_PER_COLUMN) else {
                break;
            };
            count += 1;
            left = after;
        }
        let group;
        (group, rest) = rest.split_at(count);
        let mut table = Table::new();
        table.load_style(FRAME);
        for (at, name) in header.iter().enumerate() {
            let cells = group.iter().map(|row| fold(cell(row, at), room).join("\n"));
            table.add_row(once(name.clone()).chain(cells));
        }
        text += &format!("{table}\n");
        if rest.is_empty() {
            return text;
        }
    }
}

fn blocks(header: &[String], rows: &[Vec<&str>], width: usize) -> String {
    let block = |row: &Vec<&str>| {
        let mut text = String::new();
        for (name, value) in header.iter().zip(row) {
            let line = format!("{name}: {value}");
            if columns(&line) <= width {
                text += &format!("{}\n", line.trim_end());
            } else {
                let value = fold(value, width.saturating_sub(2)).join("\n  ");
                text += &format!("{name}:\n  {value}\n");
            }
        }
        text
    };
    rows.iter().map(block).collect::<Vec<_>>().join("\n")
}

/// Breaks `text` into at least one line, only between words. comfy-table would also split IDs and
/// URLs.
fn fold(text: &str, room: usize) -> Vec<String> {
    if columns(text) <= room {
        return vec![text.into()];
    }
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in words(text) {
        if !line.is_empty() && columns(&line) + columns(word.trim_end()) > room {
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

fn cell<'a>(row: &[&'a str], at: usize) -> &'a str {
    row.get(at).copied().unwrap_or_default()
}

fn columns(text: &str) -> usize {
    text.chars().count()
}

fn widest<'a>(texts: impl Iterator<Item = &'a str>) -> usize {
    texts.map(columns).max().unwrap_or(0)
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
    fn every_width_is_kept_and_every_word_stays_whole() {
        let header = ["ID", "PEER ADDRESSES", "RAFT APPLIED INDEX", "ERRORS"].map(str::to_owned);
        let urls = "https://a-member-with-a-long-name:2380,https://[::1]:2380";
        let rows = vec![
            vec!["bdae9bbc11dd390d", urls, "7", "alarm NOSPACE, no leader"],
            vec!["1", "", "123456", ""],
            vec!["2", "http://b:1", "8", ""],
        ];
        for width in 41..160 {
            let text = table(&header, &rows, width);
            assert!(text.lines().all(|line| columns(line) <= width), "{text}");
            let cells = rows.iter().flatten().copied();
            for word in cells.flat_map(words) {
                assert!(text.contains(word.trim_end()), "{word} in\n{text}");
            }
        }
    }
}
