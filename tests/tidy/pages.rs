//! Checks the form of the Markdown pages.

use super::{none, root, tracked_files};
use std::{fs, path::PathBuf};

/// A table with longer cells cannot be read in an editor, and hardly in a browser.
const MAX_CELL_CHARACTERS: usize = 100;

fn pages() -> impl Iterator<Item = PathBuf> {
    let files = tracked_files().into_iter();
    files.filter(|path| path.extension().is_some_and(|ending| ending == "md"))
}

/// The text without the targets of its links, which a reader does not see.
fn visible(text: &str) -> String {
    let mut parts = text.split("](");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |seen, part| {
        seen + "]" + part.split_once(')').map_or(part, |(_, rest)| rest)
    })
}

/// The numbers of the lines that have a table cell which is too long.
fn long_cells(page: &str) -> Vec<usize> {
    let mut is_code = false;
    let mut found = Vec::new();
    for (number, line) in (1..).zip(page.lines().map(str::trim)) {
        is_code ^= line.starts_with("```");
        let is_long = |cell: &str| cell.trim().chars().count() > MAX_CELL_CHARACTERS;
        let row = visible(line).replace("\\|", "/");
        if !is_code && row.starts_with('|') && row.split('|').any(is_long) {
            found.push(number);
        }
    }
    found
}

#[test]
fn table_cells_are_short() {
    let mut wrong = Vec::new();
    for path in pages() {
        let lines = long_cells(&fs::read_to_string(root().join(&path)).unwrap());
        wrong.extend(lines.iter().map(|at| format!("{}:{at}", path.display())));
    }
    none("table cells above 100 characters; write a list", &wrong);
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let summary = PathBuf::from("docs/SUMMARY.md");
    let contents = fs::read_to_string(root().join(&summary)).unwrap();
    let below_docs = |path: PathBuf| Some(path.strip_prefix("docs").ok()?.display().to_string());
    let is_missing = |page: &String| !contents.contains(&format!("]({page})"));
    let others = pages().filter(|path| *path != summary);
    let missing: Vec<_> = others.filter_map(below_docs).filter(is_missing).collect();
    none("pages that docs/SUMMARY.md does not link to", &missing);
}

#[test]
fn pages_install_the_image_of_this_version() {
    let mut wrong = Vec::new();
    for path in pages() {
        let page = fs::read_to_string(root().join(&path)).unwrap();
        for (number, line) in (1..).zip(page.lines()) {
            let is_other_version = |tag: &str| {
                tag.starts_with(|first: char| first.is_ascii_digit())
                    && !tag.starts_with(env!("CARGO_PKG_VERSION"))
            };
            let tags = [" tag: ", " holdfast:"].map(|start| line.split(start).skip(1));
            if tags.into_iter().flatten().any(is_other_version) {
                wrong.push(format!("{}:{number}", path.display()));
            }
        }
    }
    none("image tags that are not the version in Cargo.toml", &wrong);
}

#[test]
fn a_long_cell_is_found() {
    let (half, full) = ("x".repeat(50), "ä".repeat(100));
    let page = format!(
        "| {full} | {full} |\n| a | {full}x |\n| {half}\\|{half} |\n| [a]({full}) |\n```\n| {full}x |\n```"
    );
    assert_eq!(long_cells(&page), [2, 3]);
}
