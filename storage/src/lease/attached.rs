//! The keys attached to one lease.

use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

/// Ordered, because a revocation deletes the keys in that order. Most leases have no key or one
/// key, and need no set.
#[derive(Clone, Debug, Default)]
pub(super) enum Attached {
    #[default]
    None,
    One(Box<[u8]>),
    /// Boxed to keep a lease small, of which there are a million without keys.
    Many(Box<KeySet>),
}

#[derive(Clone, Debug)]
pub(super) struct KeySet {
    keys: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl Attached {
    pub(super) fn insert(&mut self, key: &[u8]) {
        match self {
            Attached::None => *self = Attached::One(key.into()),
            Attached::One(one) if **one == *key => {}
            Attached::One(one) => {
                let bytes = one.len() + key.len();
                let keys = BTreeSet::from([std::mem::take(one), key.into()]);
                *self = Attached::Many(Box::new(KeySet { keys, bytes }));
            }
            Attached::Many(set) => {
                if set.keys.insert(key.into()) {
                    set.bytes += key.len();
                }
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        match self {
            Attached::None => {}
            Attached::One(one) => {
                if **one == *key {
                    *self = Attached::None;
                }
            }
            Attached::Many(set) => {
                if set.keys.remove(key) {
                    set.bytes -= key.len();
                }
                if set.keys.is_empty() {
                    *self = Attached::None;
                }
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Attached::None => 0,
            Attached::One(_) => 1,
            Attached::Many(set) => set.keys.len(),
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Attached::None => false,
            Attached::One(one) => **one == *key,
            Attached::Many(set) => set.keys.contains(key),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Attached::None => 0,
            Attached::One(one) => one.len(),
            Attached::Many(set) => set.bytes,
        }
    }

    pub(super) fn starting_at(
        &self,
        start: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> {
        let (one, many) = match self {
            Attached::None => (None, None),
            Attached::One(one) => {
                let is_after = RangeBounds::<[u8]>::contains(&(start, Bound::Unbounded), &**one);
                (is_after.then_some(one), None)
            }
            Attached::Many(set) => (
                None,
                Some(set.keys.range::<[u8], _>((start, Bound::Unbounded))),
            ),
        };
        one.into_iter()
            .chain(many.into_iter().flatten())
            .map(|key| &**key)
    }

    pub(super) fn into_sorted(self) -> impl Iterator<Item = Bytes> {
        let (one, many) = match self {
            Attached::None => (None, BTreeSet::new()),
            Attached::One(one) => (Some(one), BTreeSet::new()),
            Attached::Many(set) => (None, set.keys),
        };
        one.into_iter().chain(many).map(Bytes::from)
    }
}
