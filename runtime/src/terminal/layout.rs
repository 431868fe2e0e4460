//! Fits text to the width of the terminal.

use std::os::fd::AsFd;

use textwrap::{Options, WordSplitter};

/// The width without a terminal, in columns.
pub const DEFAULT_WIDTH: usize = 80;
/// Narrower terminals get lines of this width, because no layout is readable below it.
const MIN_WIDTH: usize = 40;
/// The minimum width of the second column of [`definitions`].
const MIN_DESCRIPTION_WIDTH: usize = 40;
/// The indentation of descriptions that have no room beside their terms.
const NARROW_INDENT: usize = 8;

/// The columns available on `output`: the variable `COLUMNS` (POSIX), else the terminal's width,
/// else [`DEFAULT_WIDTH`].
pub fn width_of(output: impl AsFd) -> usize {
    let variable = std::env::var("COLUMNS").ok();
    let configured = variable.and_then(|text| text.parse::<u16>().ok());
    let measured = rustix::termios::tcgetwinsize(output).ok();
    // A serial line, or a pseudoterminal whose size was never set, reports 0.
    [configured, measured.map(|size| size.ws_col)]
        .into_iter()
        .flatten()
        .find(|columns| *columns > 0)
        .map_or(DEFAULT_WIDTH, |columns| usize::from(columns).max(MIN_WIDTH))
}

/// Wraps each line of `text` and keeps its indentation. Every line of the result ends with a
/// newline.
pub fn wrap(text: &str, width: usize) -> String {
    let wrapped = text.lines().map(|line| {
        let (indent, words) = line.split_at(line.len() - line.trim_start_matches(' ').len());
        hanging(indent, words, indent.len(), width)
    });
    wrapped.collect()
}

/// Wraps `text` after `head`, with `indent` spaces before each further line. Only a word that is
/// longer than a whole line is split.
pub fn hanging(head: &str, text: &str, indent: usize, width: usize) -> String {
    let indent = " ".repeat(indent);
    let options = Options::new(width)
        .initial_indent(head)
        .subsequent_indent(&indent)
        // Flags have hyphens, and must stay whole for copying and searching.
        .word_splitter(WordSplitter::NoHyphenation);
    let lines = textwrap::wrap(text, options);
    let ended = lines.iter().map(|line| format!("{}\n", line.trim_end()));
    ended.collect()
}

/// An indented list of terms with their descriptions in a second column. A term that is too long
/// for the first column gets a line of its own.
pub fn definitions(entries: &[(String, String)], width: usize) -> String {
    // A term has two spaces on each side.
    let needed = |term: &String| term.chars().count() + 4;
    let fitting = entries.iter().map(|(term, _)| needed(term));
    let column = fitting
        .filter(|column| column + MIN_DESCRIPTION_WIDTH <= width)
        .max()
        .unwrap_or(NARROW_INDENT);
    let mut text = String::new();
    for (term, description) in entries {
        let mut head = format!("  {term}");
        if needed(term) > column {
            text.push_str(&wrap(&head, width));
            head.clear();
        }
        let head = format!("{head:column$}");
        text.push_str(&hanging(&head, description, column, width));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_keep_their_indentation_and_flags_stay_whole() {
        assert_eq!(
            wrap(
                "see --listen-client-urls\n\n  one two three four five six",
                22
            ),
            "see\n--listen-client-urls\n\n  one two three four\n  five six\n"
        );
    }

    #[test]
    fn a_long_term_gets_a_line_of_its_own() {
        let entries = [("a", "first"), ("a-very-long-term", "second")];
        let entries = entries.map(|(term, text)| (term.to_owned(), text.to_owned()));
        assert_eq!(
            definitions(&entries, 50),
            "  a  first\n  a-very-long-term\n     second\n"
        );
    }
}
