//! The table of the faults and operations that have overlapped.

use crate::journal::Journal;
use std::collections::BTreeMap;

/// One row and one column for each kind that has begun.
pub(super) fn report(journal: &Journal) -> String {
    let mut kinds = BTreeMap::<_, (usize, usize)>::new();
    for span in journal.spans() {
        let (begun, completed) = kinds.entry((span.class as u8, span.kind)).or_default();
        *begun += 1;
        *completed += usize::from(span.is_completed);
    }
    let mut table = format!("{:27} begun completed ", "");
    table.extend((1..kinds.len()).map(|column| format!("{column:3}")));
    let (mut pairs, mut overlapped) = (0, 0);
    for (row, ((_, kind), (begun, completed))) in kinds.iter().enumerate() {
        table += &format!("\n{:2} {kind:24} {begun:5} {completed:9} ", row + 1);
        for (_, other) in kinds.keys().take(row) {
            let has_overlapped = journal.have_overlapped(kind, other);
            table += if has_overlapped { "  x" } else { "  ." };
            pairs += 1;
            overlapped += usize::from(has_overlapped);
        }
    }
    format!("{overlapped} of {pairs} pairs have overlapped (x) in the same cluster:\n{table}\n")
}
