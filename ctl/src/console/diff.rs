//! The differences between two values, within limits of time and size.

use std::time::{Duration, Instant};

use maud::{Markup, html};
use similar::algorithms::{Capture, Compact, Replace, myers};
use similar::{ChangeTag, DiffOp, group_diff_ops};

use crate::console::{
    html::note,
    json,
    names::visible,
    value::{HEX_LINE_BYTES, MAX_FORMATTED_BYTES, as_text, hex_line},
};

/// After this time, the remaining lines count as replaced. Tests must not depend on their speed.
const DIFF_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 60_000 } else { 100 });
/// Lines of each value that are compared, from the first difference on.
const MAX_COMPARED_LINES: usize = 50_000;
const MAX_SHOWN_LINES: usize = 200;
const CONTEXT_LINES: usize = 3;
/// Longer lines are divided, so that the changed part of one is shown.
const MAX_LINE_BYTES: usize = 240;

/// Shows what changed from `old` to `new`. JSON is compared in its indented form.
pub(crate) fn show(old: &[u8], new: &[u8]) -> Markup {
    if old == new {
        return note("The value is the same.");
    }
    let (Some(old_text), Some(new_text)) = (as_text(old), as_text(new)) else {
        let lines = |value| <[u8]>::chunks(value, HEX_LINE_BYTES);
        return compare(lines(old), lines(new), |number, line| {
            hex_line(number * HEX_LINE_BYTES, line)
        });
    };
    let indented = |value| json::indented(value, MAX_FORMATTED_BYTES).map(json::plain);
    let both = indented(old).zip(indented(new)).filter(|(a, b)| a != b);
    let (old, new) = both.as_ref().map_or((old_text, new_text), |(a, b)| (a, b));
    compare(lines(old), lines(new), |_, line| visible(line))
}

/// The lines of a text, in pieces of at most [`MAX_LINE_BYTES`].
fn lines(text: &str) -> impl Iterator<Item = &[u8]> + Clone {
    text.split('\n').flat_map(|line| {
        let mut rest = Some(line);
        std::iter::from_fn(move || {
            let line = rest?;
            let (piece, after) = line.split_at(line.floor_char_boundary(MAX_LINE_BYTES));
            rest = Some(after).filter(|after| !after.is_empty());
            Some(piece.as_bytes())
        })
    })
}

/// The edits that turn `old` into `new`. `similar::capture_diff` selects its algorithm at run time,
/// so all six would be compiled.
fn operations(old: &[&[u8]], new: &[&[u8]], deadline: Instant) -> Vec<DiffOp> {
    let deadline = Some(deadline);
    let mut hook = Compact::new(Replace::new(Capture::new()), old, new);
    let Ok(()) = myers::diff_deadline(&mut hook, old, 0..old.len(), new, 0..new.len(), deadline);
    hook.into_inner().into_inner().into_ops()
}

/// Renders a diff of two sequences of lines. `show_line` gets each line with its number.
fn compare<'a>(
    old: impl Iterator<Item = &'a [u8]> + Clone,
    new: impl Iterator<Item = &'a [u8]> + Clone,
    show_line: impl Fn(usize, &[u8]) -> String,
) -> Markup {
    let pairs = old.clone().zip(new.clone());
    let equal = pairs.take_while(|(a, b)| a == b).count();
    let skipped = equal.saturating_sub(CONTEXT_LINES);
    let (old, new) = (old.skip(skipped), new.skip(skipped));
    // Otherwise many inserted lines would push the equal end out of the compared part.
    let (old_count, new_count) = (old.clone().count(), new.clone().count());
    let common = old_count.min(new_count).saturating_sub(equal - skipped);
    let ends = (old.clone().skip(old_count - common)).zip(new.clone().skip(new_count - common));
    let equal_end = ends.fold(0_usize, |count, (a, b)| if a == b { count + 1 } else { 0 });
    // The context would lie beyond the cut on one side only.
    let is_cut = old_count.max(new_count) + CONTEXT_LINES > MAX_COMPARED_LINES + equal_end;
    let omitted = equal_end.saturating_sub(if is_cut { 0 } else { CONTEXT_LINES });
    let (old_count, new_count) = (old_count - omitted, new_count - omitted);
    let old = Vec::from_iter(old.take(old_count.min(MAX_COMPARED_LINES)));
    let new = Vec::from_iter(new.take(new_count.min(MAX_COMPARED_LINES)));
    let mut is_truncated = old_count.max(new_count) > MAX_COMPARED_LINES;
    let deadline = Instant::now() + DIFF_TIMEOUT;
    let mut operations = operations(&old, &new, deadline);
    let mut is_inexact = Instant::now() > deadline;
    // The lines after the last equal ones may differ only because of the cut.
    let is_equal = |it: &DiffOp| matches!(it, DiffOp::Equal { .. });
    if is_truncated && let Some(last @ 1..) = operations.iter().rposition(is_equal) {
        operations.truncate(last + 1);
    } else {
        is_inexact |= is_truncated && !old.is_empty() && !new.is_empty();
    }
    let mut shown = Vec::new();
    for group in group_diff_ops(operations, CONTEXT_LINES) {
        if !shown.is_empty() {
            shown.push(html! { span.gap { "  ⋯\n" } });
        }
        for change in group.iter().flat_map(|op| op.iter_changes(&old, &new)) {
            if shown.len() >= MAX_SHOWN_LINES {
                is_truncated = true;
                break;
            }
            let number = change.new_index().or(change.old_index()).unwrap_or(0);
            let line = show_line(skipped + number, change.value());
            shown.push(match change.tag() {
                ChangeTag::Equal => html! { span { "  " (line) "\n" } },
                ChangeTag::Delete => html! { del { "- " (line) "\n" } },
                ChangeTag::Insert => html! { ins { "+ " (line) "\n" } },
            });
        }
    }
    shown.truncate(MAX_SHOWN_LINES);
    html! {
        pre.diff tabindex="0" role="region" aria-label="Differences" {
            @for line in &shown { (line) }
        }
        @if is_inexact {
            (note("The values differ too much for an exact comparison. Marked lines may be in both."))
        }
        @if is_truncated {
            (note("Only the first differences are shown. Download both values to compare them."))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cut_of_a_long_value_is_not_shown_as_a_change() {
        let old = String::from_iter((0..60_000).map(|number| format!("line {number}\n")));
        let changes = |new: &str| {
            let page = show(old.as_bytes(), new.as_bytes()).into_string();
            let is_partial = page.contains("Only the first differences");
            (
                page.matches("<ins>").count(),
                page.matches("<del>").count(),
                is_partial,
            )
        };
        assert_eq!(changes(&format!("new\n{old}")), (1, 0, false));
        assert_eq!(changes(&old.replace("line 7\n", "")), (0, 1, false));
        assert_eq!(changes(&format!("new\n{old}last")), (1, 0, true));
        let far_apart = format!("new\n{}", old.replace("line 9000\n", ""));
        assert_eq!(changes(&far_apart), (1, 1, false));
        assert_eq!(
            changes(&("new\n".repeat(51_000) + &old)),
            (MAX_SHOWN_LINES, 0, true)
        );
    }
}
