//! The limit of a transaction's reads that is checked when the transaction is applied.
//!
//! The result must be the same on all members, also on those of the previous release during a
//! rolling upgrade. So this formula changes only with a format level, and may use only the
//! replicated state.
//!
//! It underestimates reads of old revisions. [`crate::machine::cost`] has a more accurate estimate, which also
//! counts deleted keys that this member has not pruned yet. Their number differs between members.

use crate::answer::Refusal;
use crate::read;
use crate::request::{Compare, Op, Operand, Order, Range, Txn};
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::View;

/// The cost of reading a row. Reading a key in the index costs 1.
const ROW_COST: u64 = 5;
/// Maximum cost of the reads and compares of a transaction that writes.
const READ_COST_MAX: u64 = 20_000 * ROW_COST;

/// Checks how much a transaction that writes would read, based on the state before it.
pub(crate) fn check_applied_reads(view: View<'_>, txn: &Txn) -> Result<(), Refusal> {
    let cost = of_reads(view, txn);
    if cost > READ_COST_MAX {
        return Err(Refusal::TooManyReads {
            limit: READ_COST_MAX / ROW_COST,
            found: cost / ROW_COST,
        });
    }
    Ok(())
}

/// The cost of all reads and compares, at every level and in both arms: which one runs is known
/// only after the compares.
fn of_reads(view: View<'_>, txn: &Txn) -> u64 {
    let compares = txn.compares.iter().map(|compare| of_compare(view, compare));
    let reads = txn.arms().map(|op| match op {
        Op::Range(range) => of_range(view, range),
        Op::Txn(inner) => of_reads(view, inner),
        // Each key is changed at most once.
        Op::Put(_) | Op::DeleteRange(_) => 0,
    });
    compares.chain(reads).fold(0, u64::saturating_add)
}

fn of_compare(view: View<'_>, compare: &Compare) -> u64 {
    let each = match compare.operand {
        Operand::Value(_) => ROW_COST,
        _ => 1,
    };
    keys(view, &compare.keys) * each
}

fn of_range(view: View<'_>, range: &Range) -> u64 {
    let all = keys(view, &range.keys);
    if range.count_only && range.revision <= 0 {
        return 1;
    }
    let stops_early = range.order == Order::Natural && !range.filter.is_set() && range.limit > 0;
    if stops_early {
        all.min(range.limit) * ROW_COST
    } else {
        all * ROW_COST
    }
}

/// Keys in a range, at least 1.
fn keys(view: View<'_>, range: &KeyRange) -> u64 {
    match range {
        KeyRange::Point(_) => 1,
        _ => view.count_at(read::span(range), view.revision()).max(1),
    }
}
