//! Decides which commands are certainly short, and may be applied *inline*: on the thread that
//! drives Raft. All others go to their tenant's backlog.
//!
//! A short command has few operations, few of which read a *span* (a range of keys) or a stored
//! value, and its spans have few keys. All keys of a span count, whatever its limit, filter or
//! order. The estimate is pessimistic on purpose: a command that is queued needlessly delays only
//! its own tenant, but an underestimated one delays all tenants.

use crate::command::Command;
use crate::kv::read;
use crate::kv::read_cost::keys;
use crate::request::{Op, Operand, Txn};
use crate::tenant_state::Tenant;
use holdfast_auth::KeyRange;
use std::sync::atomic::Ordering;

/// A command of this cost is always queued.
pub(super) const LONG_COST: u64 = 4_000;

/// What etcd permits by default without nesting: 128 compares, and 128 operations in each arm.
const OPERATIONS_MAX: u64 = 3 * 128;

/// Maximum spans and stored values, together, that a short command reads. Acquiring an etcd lock
/// reads two spans, and a value may have megabytes.
const SPANS_AND_VALUES_MAX: u64 = 7;

/// Finding and counting a span visits up to two leaves of the index, even if it is empty.
const SPAN_COST: u64 = 32;

/// The bytes of a stored key that can be copied at a cost of 1.
const KEY_BYTES_PER_COST: u64 = 1_024;

/// The cost of a short command, in the unit of [`crate::INLINE_COST_MAX`]; `None` if it may be
/// long. The work for this estimate is bounded, too. `other` returns the part of the cost that does
/// not depend on keys.
pub(super) fn cost_if_short(
    tenant: &Tenant,
    command: &Command,
    other: impl FnOnce() -> u64,
) -> Option<u64> {
    let longest_key = tenant.space.longest_key.load(Ordering::Relaxed) as u64;
    let mut accesses = Accesses {
        tenant,
        key_cost: 1 + longest_key / KEY_BYTES_PER_COST,
        operations: 0,
        spans_and_values: 0,
    };
    let of_keys = match command {
        Command::DeleteRange(delete) => accesses.add_keys(&delete.keys)?,
        Command::LeaseRevoke { id } => tenant.leases.key_count(*id) as u64 * accesses.key_cost,
        Command::Txn(txn) => {
            accesses.operations =
                Some(txn.operations()).filter(|count| *count <= OPERATIONS_MAX)?;
            accesses.add_txn(txn)?
        }
        _ => 0,
    };
    Some(of_keys + other()).filter(|cost| *cost < LONG_COST)
}

/// What one command accesses. Each method returns a cost, or `None` if the command is not short.
struct Accesses<'a> {
    tenant: &'a Tenant,
    /// The cost assumed for each key, from the length of the tenant's longest key.
    key_cost: u64,
    /// The number of operations in the command. Each may put a key into each span.
    operations: u64,
    spans_and_values: u64,
}

impl Accesses<'_> {
    /// Adds both arms, because only the compares decide which one runs.
    fn add_txn(&mut self, txn: &Txn) -> Option<u64> {
        let is_span = |keys: &KeyRange| !matches!(keys, KeyRange::Point(_));
        let mut cost = 0;
        for compare in &txn.compares {
            cost += match compare.operand {
                // Comparing the values of a whole span reads any number of rows.
                Operand::Value(_) if is_span(&compare.keys) => None,
                Operand::Value(_) => self.add_span_or_value(),
                _ => self.add_keys(&compare.keys),
            }?;
        }
        for op in txn.arms() {
            cost += match op {
                Op::Put(put) if put.keep_value => self.add_span_or_value(),
                Op::Put(_) => Some(1),
                // An old revision also visits deleted keys, and sorting by value reads all rows.
                Op::Range(range)
                    if is_span(&range.keys) && (range.revision > 0 || read::needs_rows(range)) =>
                {
                    None
                }
                Op::Range(range) => self.add_keys(&range.keys),
                Op::DeleteRange(delete) => self.add_keys(&delete.keys),
                Op::Txn(inner) => self.add_txn(inner).map(|cost| cost + 1),
            }?;
        }
        Some(cost)
    }

    fn add_keys(&mut self, range: &KeyRange) -> Option<u64> {
        if let KeyRange::Point(_) = range {
            return Some(1);
        }
        self.add_span_or_value()?;
        let stored = keys(self.tenant.loaded_index().ok()?.view(), range);
        Some(SPAN_COST + self.operations + stored * self.key_cost)
    }

    fn add_span_or_value(&mut self) -> Option<u64> {
        self.spans_and_values += 1;
        (self.spans_and_values <= SPANS_AND_VALUES_MAX).then_some(1)
    }
}
