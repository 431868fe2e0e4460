//! What a transaction that writes reads and compares, estimated from the index. The unit of cost is
//! that of [`crate::machine::cost`].

use crate::answer::Refusal;
use crate::applied_reads::check_applied_reads;
use crate::bounds::{APPLIED_ROWS_MAX, ROW_COST};
use crate::own_puts::OwnPuts;
use crate::read;
use crate::request::{Compare, Op, Operand, Order, Range, Txn};
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::View;

/// The number of keys that can be visited at an old revision at a cost of 1. Such a visit takes
/// some 0.1 µs, whether or not the key existed then.
const OLD_KEYS_PER_COST: u64 = 5;

/// The number of keys that can be filtered and sorted in the index, or copied from it, at a cost
/// of 1.
const SORTED_KEYS_PER_COST: u64 = 2;

/// The number of keys whose revision, version or lease can be compared at a cost of 1.
const COMPARED_KEYS_PER_COST: u64 = 20;

/// The number of rows that can be selected for a [deferred](crate::deferred) read at a cost of 1.
const DEFERRED_ROWS_PER_COST: u64 = 10;

/// Maximum cost of the reads and compares of a transaction that writes, as if none were deferred.
pub(crate) const READ_COST_MAX: u64 = 20_000 * ROW_COST;

/// Maximum values that such a transaction may compare or sort by, if commands are kept short. They
/// cannot be deferred, and take up to 10 ms.
const EXAMINED_VALUES_MAX: u64 = 2_000;

/// Maximum ranges of old revisions in such a transaction. Commands that precede it in the log can
/// fill them with deleted keys, which no check sees.
const OLD_RANGES_MAX: u64 = 128;

/// The reads and compares at every level and in both arms: which one runs is known only after the
/// compares.
#[derive(Clone, Copy, Default)]
pub(crate) struct Reads {
    /// Their cost with all rows of the answer.
    total_cost: u64,
    /// The cost of what is done while the transaction is applied.
    pub(crate) applied_cost: u64,
    /// Values that are compared or sorted.
    pub(crate) examined_values: u64,
}

impl Reads {
    pub(crate) fn of_txn(view: View<'_>, txn: &Txn) -> Reads {
        Reads::of_level(view, txn, &OwnPuts::of(txn))
    }

    fn of_level(view: View<'_>, txn: &Txn, puts: &OwnPuts<'_>) -> Reads {
        let compares = txn.compares.iter();
        let compares = compares.map(|compare| Reads::of_compare(view, compare));
        let reads = txn.arms().filter_map(|op| match op {
            Op::Range(range) => Some(Reads::of_range(view, range, puts)),
            Op::Txn(inner) => Some(Reads::of_level(view, inner, puts)),
            // Each key is changed at most once.
            Op::Put(_) | Op::DeleteRange(_) => None,
        });
        compares.chain(reads).fold(Reads::default(), |a, b| Reads {
            total_cost: a.total_cost.saturating_add(b.total_cost),
            applied_cost: a.applied_cost.saturating_add(b.applied_cost),
            examined_values: a.examined_values.saturating_add(b.examined_values),
        })
    }

    fn applied(cost: u64, examined_values: u64) -> Reads {
        Reads {
            total_cost: cost,
            applied_cost: cost,
            examined_values,
        }
    }

    fn of_compare(view: View<'_>, compare: &Compare) -> Reads {
        let keys = keys(view, &compare.keys);
        match compare.operand {
            Operand::Value(_) => Reads::applied(keys * ROW_COST, keys),
            _ => Reads {
                total_cost: keys,
                applied_cost: keys.div_ceil(COMPARED_KEYS_PER_COST),
                examined_values: 0,
            },
        }
    }

    fn of_range(view: View<'_>, range: &Range, puts: &OwnPuts<'_>) -> Reads {
        let added = puts.count(&range.keys);
        let (all, visits) = if is_old(range) {
            // Both the search for the first keys and the count may visit every key.
            let stored = view.stored_keys(read::span(&range.keys)).max(1) + added;
            let visited = if range.count_only { stored } else { 2 * stored };
            (stored, visited.div_ceil(OLD_KEYS_PER_COST))
        } else {
            (keys(view, &range.keys) + added, 0)
        };
        if range.count_only {
            return Reads::applied(visits.max(1), 0);
        }
        if read::needs_rows(range) {
            return Reads::applied(all * ROW_COST + visits, all);
        }
        let returned = match range.limit {
            0 => all,
            limit => all.min(limit),
        };
        // A lock's waiters do this: they sort all keys of the lock, and read the first.
        let is_sorted = range.order != Order::Natural || range.filter.is_set();
        let sorting = |keys: u64| u64::from(is_sorted) * keys.div_ceil(SORTED_KEYS_PER_COST);
        let answering = match range.keys_only {
            true => returned.div_ceil(SORTED_KEYS_PER_COST),
            false => of_returned_rows(returned),
        };
        Reads {
            total_cost: returned * ROW_COST + sorting(all - returned) + visits,
            applied_cost: answering + sorting(all) + visits,
            examined_values: 0,
        }
    }
}

/// Whether the index has to visit each key of the range, deleted ones included.
fn is_old(range: &Range) -> bool {
    range.revision > 0 && !matches!(range.keys, KeyRange::Point(_))
}

fn old_ranges(txn: &Txn) -> u64 {
    let counts = txn.arms().map(|op| match op {
        Op::Range(range) => u64::from(is_old(range)),
        Op::Txn(inner) => old_ranges(inner),
        Op::Put(_) | Op::DeleteRange(_) => 0,
    });
    counts.sum()
}

/// What it has cost to select the rows of an answer that were not read from the store.
pub(crate) fn of_unread_rows(deferred: u64, bare: u64) -> u64 {
    deferred / DEFERRED_ROWS_PER_COST + bare / SORTED_KEYS_PER_COST
}

/// What the rows of an answer cost while their command is applied.
pub(crate) fn of_returned_rows(rows: u64) -> u64 {
    rows.min(APPLIED_ROWS_MAX) * ROW_COST + rows / DEFERRED_ROWS_PER_COST
}

/// Keys in a range, at least 1.
pub(crate) fn keys(view: View<'_>, range: &KeyRange) -> u64 {
    match range {
        KeyRange::Point(_) => 1,
        _ => view.count_at(read::span(range), view.revision()).max(1),
    }
}

/// Checks how much a client's transaction that writes would read, before it enters the log.
pub(crate) fn check_admitted_reads(
    view: View<'_>,
    txn: &Txn,
    limits_values: bool,
) -> Result<(), Refusal> {
    // Refuse here what would be refused when it is applied.
    check_applied_reads(view, txn)?;
    let reads = Reads::of_txn(view, txn);
    check_read_cost(reads.total_cost)?;
    if old_ranges(txn) > OLD_RANGES_MAX {
        return Err(Refusal::TooManyOps);
    }
    if limits_values && reads.examined_values > EXAMINED_VALUES_MAX {
        return Err(Refusal::TooManyValues {
            limit: EXAMINED_VALUES_MAX,
            found: reads.examined_values,
        });
    }
    Ok(())
}

pub(crate) fn check_read_cost(cost: u64) -> Result<(), Refusal> {
    if cost > READ_COST_MAX {
        return Err(Refusal::TooManyReads {
            limit: READ_COST_MAX / ROW_COST,
            found: cost / ROW_COST,
        });
    }
    Ok(())
}
