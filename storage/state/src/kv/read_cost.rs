//! Counts the keys that a transaction visits, and bounds them if it writes.
//!
//! A committed command cannot be canceled, and a start may execute it again. So its work must not
//! exceed a few passes over its tenant's keys.

use crate::kv::own_puts::TxnPuts;
use crate::kv::read;
use crate::request::response::Refusal;
use crate::request::{Op, Operand, Order, Range, Txn};
use holdfast_auth::KeyRange;
use holdfast_storage::mvcc::View;

/// Keys that can be compared, sorted or selected in the time in which one is changed.
pub(crate) const VISITS_PER_COST: u64 = 4;

/// A transaction that writes may visit `VISITS_MAX + PASSES_MAX × keys of the tenant` keys: about
/// 1.85 million in a tenant with 100,000 keys. The limit is checked when the command is applied, so
/// all members must agree on it. The two constants and the way of counting may change only with a
/// format level.
const VISITS_MAX: u64 = 1 << 20;
const PASSES_MAX: u64 = 8;

/// Which keys count for a read of an old revision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CountedKeys {
    /// The keys that exist. This count is the same on all members, so it is used when a command is
    /// applied.
    Live,
    /// Also the deleted keys that this member has not pruned yet. This count differs between
    /// members.
    Stored,
}

/// The work of a transaction's reads and compares, including nested ones. Both arms count, because
/// only the compares decide which one runs.
#[derive(Default)]
pub(crate) struct TxnReads {
    pub(crate) visits: u64,
    /// Values that are compared or sorted.
    pub(crate) values: u64,
}

impl TxnReads {
    pub(crate) fn of(view: View<'_>, txn: &Txn, counted: CountedKeys) -> TxnReads {
        let mut reads = TxnReads::default();
        reads.add_txn(view, txn, &TxnPuts::of(txn), counted);
        reads
    }

    fn add(&mut self, keys: u64, reads_values: bool) {
        self.visits = self.visits.saturating_add(keys);
        self.values = self.values.saturating_add(keys * u64::from(reads_values));
    }

    fn add_txn(&mut self, view: View<'_>, txn: &Txn, puts: &TxnPuts<'_>, counted: CountedKeys) {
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

/// The number of keys that one range read of a transaction visits.
fn visits(view: View<'_>, range: &Range, puts: &TxnPuts<'_>, counted: CountedKeys) -> u64 {
    // Only the current revision can be counted without a visit of each key.
    let is_old = range.revision > 0;
    if matches!(range.keys, KeyRange::Point(_)) || (range.count_only && !is_old) {
        return 1;
    }
    let all = puts.count(&range.keys)
        + match is_old && counted == CountedKeys::Stored {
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
pub(crate) fn check_visits(view: View<'_>, txn: &Txn, counted: CountedKeys) -> Result<(), Refusal> {
    let found = TxnReads::of(view, txn, counted).visits;
    if found <= VISITS_MAX {
        return Ok(());
    }
    let limit = VISITS_MAX
        + PASSES_MAX
            * match counted {
                CountedKeys::Live => keys(view, &KeyRange::All),
                CountedKeys::Stored => view.stored_keys(read::span(&KeyRange::All)),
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
