//! Counts the keys that a transaction adds to the ranges that it reads.

use crate::request::{Op, Txn};
use holdfast_auth::KeyRange;
use std::cell::OnceCell;
use std::ops::Bound;

/// The keys that a transaction puts. Its ranges may find them, but its compares run before.
pub struct OwnPuts<'a> {
    txn: &'a Txn,
    /// Sorted, on first use.
    keys: OnceCell<Vec<&'a [u8]>>,
}

impl<'a> OwnPuts<'a> {
    /// Those of both arms, at all levels.
    pub fn of(txn: &'a Txn) -> OwnPuts<'a> {
        let keys = OnceCell::new();
        OwnPuts { txn, keys }
    }

    /// The most keys that the puts add to a range of several keys.
    pub fn count(&self, range: &KeyRange) -> u64 {
        if matches!(range, KeyRange::Point(_)) {
            return 0;
        }
        let keys = self.keys.get_or_init(|| {
            let mut keys = Vec::new();
            OwnPuts::collect(self.txn, &mut keys);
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
                Op::Txn(inner) => OwnPuts::collect(inner, keys),
                Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }
}
