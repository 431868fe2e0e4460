//! The keys attached to one lease.

use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds};

/// Ordered, because a revocation deletes the keys in that order. Most leases have no key or one
/// key, and need no set.
#[derive(Clone, Debug, Default)]
pub(super) enum AttachedKeys {
    #[default]
    None,
    One(Box<[u8]>),
    /// Boxed to keep every lease small: a tenant may have a million leases without keys.
    Many(Box<KeySet>),
}

#[derive(Clone, Debug)]
pub(super) struct KeySet {
    keys: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl AttachedKeys {
    /// An estimate of their memory: each has an allocation, and a slot in a half-filled node.
    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * 48 + self.bytes() * 9 / 8
    }

    /// Makes a change, and updates a sum of [`AttachedKeys::memory_bytes`].
    pub(super) fn change(&mut self, sum: &mut usize, change: impl FnOnce(&mut Self)) {
        *sum -= self.memory_bytes();
        change(self);
        *sum += self.memory_bytes();
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        match self {
            AttachedKeys::None => *self = AttachedKeys::One(key.into()),
            AttachedKeys::One(one) if **one == *key => {}
            AttachedKeys::One(one) => {
                let bytes = one.len() + key.len();
                let keys = BTreeSet::from([std::mem::take(one), key.into()]);
                *self = AttachedKeys::Many(Box::new(KeySet { keys, bytes }));
            }
            AttachedKeys::Many(set) => {
                if set.keys.insert(key.into()) {
                    set.bytes += key.len();
                }
            }
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        match self {
            AttachedKeys::None => {}
            AttachedKeys::One(one) => {
                if **one == *key {
                    *self = AttachedKeys::None;
                }
            }
            AttachedKeys::Many(set) => {
                if set.keys.remove(key) {
                    set.bytes -= key.len();
                }
                if set.keys.is_empty() {
                    *self = AttachedKeys::None;
                }
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            AttachedKeys::None => 0,
            AttachedKeys::One(_) => 1,
            AttachedKeys::Many(set) => set.keys.len(),
        }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            AttachedKeys::None => false,
            AttachedKeys::One(one) => **one == *key,
            AttachedKeys::Many(set) => set.keys.contains(key),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            AttachedKeys::None => 0,
            AttachedKeys::One(one) => one.len(),
            AttachedKeys::Many(set) => set.bytes,
        }
    }

    pub(super) fn starting_at(
        &self,
        start: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> {
        let (one, many) = match self {
            AttachedKeys::None => (None, None),
            AttachedKeys::One(one) => {
                let is_after = RangeBounds::<[u8]>::contains(&(start, Bound::Unbounded), &**one);
                (is_after.then_some(one), None)
            }
            AttachedKeys::Many(set) => (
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
            AttachedKeys::None => (None, BTreeSet::new()),
            AttachedKeys::One(one) => (Some(one), BTreeSet::new()),
            AttachedKeys::Many(set) => (None, set.keys),
        };
        one.into_iter().chain(many).map(Bytes::from)
    }
}
