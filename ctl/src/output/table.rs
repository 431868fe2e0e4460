//! The format `table`: a framed table with upper-case headings that fits the terminal.

use std::io::{self, Write};

/// Formats a table for the width of standard output.
pub(super) fn print(header: &[&str], rows: &[Vec<String>], out: &mut Vec<u8>) -> io::Result<()> {
    print_within(header, rows, super::width(), out)
}

pub(super) fn print_within(
    header: &[&str],
    rows: &[Vec<String>],
    width: usize,
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let header: Vec<String> = header
        .iter()
        .map(|name| name.replace('_', " ").to_uppercase())
        .collect();
    let shown = |cell: &String| super::printable(&cell.trim().replace('\n', " "));
    let rows: Vec<Vec<String>> = rows
        .iter()
        .map(|row| row.iter().map(shown).collect())
        .collect();
    let rows: Vec<Vec<&str>> = rows
        .iter()
        .map(|row| row.iter().map(String::as_str).collect())
        .collect();
    out.write_all(holdfast_runtime::terminal::table(&header, &rows, width).as_bytes())
}

/// Formats aligned columns without a frame. Each row stays on one line, for `grep` and `sort`.
pub(super) fn print_plain(
    header: &[&str],
    rows: &[Vec<String>],
    out: &mut Vec<u8>,
) -> io::Result<()> {
    let mut lines: Vec<Vec<String>> = vec![header.iter().map(|name| name.to_uppercase()).collect()];
    for row in rows {
        lines.push(row.iter().map(|cell| super::printable(cell)).collect());
    }
    let mut widths = vec![0_usize; header.len()];
    for line in &lines {
        for (width, cell) in widths.iter_mut().zip(line) {
            *width = cell.len().max(*width);
        }
    }
    for line in &lines {
        let padded =
            |(cell, width): (&String, &usize)| cell.clone() + &" ".repeat(width - cell.len());
        let cells: Vec<String> = line.iter().zip(&widths).map(padded).collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}
