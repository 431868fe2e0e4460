//! Counts the keys that a transaction adds to the ranges that it reads.
//!
//! The cost of a read is estimated from the index before the transaction runs. Without this count,
//! a transaction could put many keys into an empty range, and then read that range many times at
//! almost no estimated cost.

use crate::request::{Op, Txn};
use holdfast_auth::KeyRange;
use std::cell::OnceCell;
use std::ops::Bound;

/// The keys that a transaction puts. The transaction's range reads may find these keys. Its
/// compares cannot, because they run before all puts.
pub struct TxnPuts<'a> {
    txn: &'a Txn,
    /// Sorted, on first use.
    keys: OnceCell<Vec<&'a [u8]>>,
}

impl<'a> TxnPuts<'a> {
    /// The puts of both arms of `txn`, including those of nested transactions.
    pub fn of(txn: &'a Txn) -> TxnPuts<'a> {
        let keys = OnceCell::new();
        TxnPuts { txn, keys }
    }

    /// An upper bound for the keys that the puts add to `range`, if that is more than a single key.
    pub fn count(&self, range: &KeyRange) -> u64 {
        if matches!(range, KeyRange::Point(_)) {
            return 0;
        }
        let keys = self.keys.get_or_init(|| {
            let mut keys = Vec::new();
            TxnPuts::collect(self.txn, &mut keys);
            keys.sort_unstable();
            keys
        });
        let first = match range.bounds().0 {
            Bound::Included(start) => keys.partition_point(|key| *key < start),
            _ => 0,
        };
        keys[first..].partition_point(|key| range.contains(key)) as u64
    }

    fn collect(txn: &'a Txn, keys: &mut Vec<&'a [u8]>) {
        for op in txn.arms() {
            match op {
                Op::Put(put) => keys.push(&put.key),
                Op::Txn(inner) => TxnPuts::collect(inner, keys),
                Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }
}
