//! Counts the keys that a transaction visits, and bounds them if it writes.
//!
//! A committed command cannot be canceled, and a start may execute it again. So its work must not
//! exceed a few passes over its tenant's keys.

use crate::kv::own_puts::OwnPuts;
use crate::kv::read;
use crate::request::answer::Refusal;
use crate::request::{Op, Operand, Order, Range, Txn};
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::View;

/// Keys that can be compared, sorted or selected in the time in which one is changed.
pub(crate) const VISITS_PER_COST: u64 = 4;

/// A transaction may visit this many keys, and all keys of its tenant [`PASSES_MAX`] times. Both
/// decide at apply, so they and the way of counting change only with a format level.
const VISITS_MAX: u64 = 1 << 20;
const PASSES_MAX: u64 = 8;

/// Which keys count for a read of an old revision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counted {
    /// Those that exist, which are the same on all members.
    Live,
    /// Also the deleted ones that this member has not pruned.
    Stored,
}

/// The reads and compares at every level and in both arms: which one runs is known only after the
/// compares.
#[derive(Default)]
pub(crate) struct Reads {
    pub(crate) visits: u64,
    /// Values that are compared or sorted.
    pub(crate) values: u64,
}

impl Reads {
    pub(crate) fn of(view: View<'_>, txn: &Txn, counted: Counted) -> Reads {
        let mut reads = Reads::default();
        reads.add_txn(view, txn, &OwnPuts::of(txn), counted);
        reads
    }

    fn add(&mut self, keys: u64, reads_values: bool) {
        self.visits = self.visits.saturating_add(keys);
        self.values = self.values.saturating_add(keys * u64::from(reads_values));
    }

    fn add_txn(&mut self, view: View<'_>, txn: &Txn, puts: &OwnPuts<'_>, counted: Counted) {
        for compare in &txn.compares {
            self.add(
                keys(view, &compare.keys),
                matches!(compare.operand, Operand::Value(_)),
            );
        }
        for op in txn.arms() {
            match op {
                Op::Range(range) => {
                    self.add(visits(view, range, puts, counted), read::needs_rows(range))
                }
                Op::Txn(inner) => self.add_txn(view, inner, puts, counted),
                // Each key is changed at most once.
                Op::Put(_) | Op::DeleteRange(_) => {}
            }
        }
    }
}

fn visits(view: View<'_>, range: &Range, puts: &OwnPuts<'_>, counted: Counted) -> u64 {
    // Only the current revision can be counted without a visit of each key.
    let is_old = range.revision > 0;
    if matches!(range.keys, KeyRange::Point(_)) || (range.count_only && !is_old) {
        return 1;
    }
    let all = puts.count(&range.keys)
        + match is_old && counted == Counted::Stored {
            true => view.stored_keys(read::span(&range.keys)),
            false => keys(view, &range.keys),
        };
    let stops_early = range.order == Order::Natural && !range.filter.is_set() && range.limit > 0;
    if stops_early && !is_old {
        all.min(range.limit)
    } else {
        all
    }
}

/// Keys in a range, at least 1.
pub(crate) fn keys(view: View<'_>, range: &KeyRange) -> u64 {
    match range {
        KeyRange::Point(_) => 1,
        _ => view.count_at(read::span(range), view.revision()).max(1),
    }
}

/// Checks a transaction that writes, on the state before it.
pub(crate) fn check_visits(view: View<'_>, txn: &Txn, counted: Counted) -> Result<(), Refusal> {
    let found = Reads::of(view, txn, counted).visits;
    if found <= VISITS_MAX {
        return Ok(());
    }
    let limit = VISITS_MAX
        + PASSES_MAX
            * match counted {
                Counted::Live => keys(view, &KeyRange::All),
                Counted::Stored => view.stored_keys(read::span(&KeyRange::All)),
            };
    match found > limit {
        true => Err(Refusal::TooManyReads { limit, found }),
        false => Ok(()),
    }
}

/// The keys that a transaction puts and deletes. Counts both arms: which one runs is known only
/// after the compares.
pub(crate) fn changed_keys(view: View<'_>, txn: &Txn) -> (u64, u64) {
    let counts = txn.arms().map(|op| match op {
        Op::Put(_) => (1, 0),
        Op::DeleteRange(delete) => (0, keys(view, &delete.keys)),
        Op::Txn(inner) => changed_keys(view, inner),
        Op::Range(_) => (0, 0),
    });
    counts.fold((0, 0), |sum, op| (sum.0 + op.0, sum.1.saturating_add(op.1)))
}
