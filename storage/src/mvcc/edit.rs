//! Changes the tree: puts, deletions, splits.
//!
//! The *rank* of a key is its position among all keys of a subtree, deleted ones included.

use super::Deleted;
use super::keys::separator;
use super::node::{INNER_MAX, Inner, LEAF_MAX, Leaf, Node, Subtree, Summary};
use super::version::{Version, garbage_at};
use crate::Revision;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The result of a put.
pub(super) struct InsertResult {
    pub(super) version: Version,
    /// The previous version, if the key existed.
    pub(super) previous: Option<Version>,
    /// Whether the key was not in the index at all.
    pub(super) new_key: bool,
    /// An upper bound on the compaction mark at which the key has garbage, for the subtrees' sums.
    garbage_at: i64,
    /// The new right sibling if the node was split, which the parent must add.
    split: Option<Split>,
}

/// Makes the next version of a key from its newest one, if it has any.
pub(super) trait NextVersion: FnOnce(Option<&Version>) -> Version {}

impl<F: FnOnce(Option<&Version>) -> Version> NextVersion for F {}

/// The right half of a node that became too large.
struct Split {
    separator: Box<[u8]>,
    right: Subtree,
}

impl Subtree {
    /// Puts `key` into the tree with this root. `next` makes its version from the newest one so
    /// far.
    pub(super) fn put(&mut self, key: &[u8], next: impl NextVersion) -> InsertResult {
        let mut inserted = self.insert(key, next);
        if let Some(split) = inserted.split.take() {
            let mut root = Inner::default();
            root.separators.push(&split.separator);
            root.children
                .push(std::mem::replace(self, Subtree::empty()));
            root.children.push(split.right);
            *self = root.into_subtree();
        }
        inserted
    }

    fn insert(&mut self, key: &[u8], next: impl NextVersion) -> InsertResult {
        let (inserted, resized) = match &mut self.node {
            Node::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                let inserted = leaf.insert(key, next);
                let resized = inserted.split.is_some().then(|| leaf.summary());
                (inserted, resized)
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let at = inner.child_of(key);
                let mut inserted = inner.children[at].insert(key, next);
                if let Some(split) = inserted.split.take() {
                    inner.separators.insert(at, &split.separator);
                    inner.children.insert(at + 1, split.right);
                    inserted.split = inner.split_if_full(at + 1);
                }
                let resized = inserted.split.is_some().then(|| inner.summary());
                (inserted, resized)
            }
        };
        // After a split, the sums were computed anew. Otherwise they are adjusted for this key.
        self.sum = resized.unwrap_or(Summary {
            keys: self.sum.keys + usize::from(inserted.new_key),
            live: self.sum.live + usize::from(inserted.version.is_live())
                - usize::from(inserted.previous.is_some()),
            newest: self.sum.newest.max(inserted.version.modified.main),
            // Superseding a version can only lower its key's `garbage_at`, so the minimum stays
            // exact.
            garbage_at: self.sum.garbage_at.min(inserted.garbage_at),
        });
        inserted
    }

    /// Deletes the live keys at the ranks in `window`. `next` is the revision of the first deletion
    /// and afterwards the one that follows the last.
    pub(super) fn delete(
        &mut self,
        window: Range<usize>,
        next: &mut Revision,
        deleted: &mut dyn FnMut(Deleted),
    ) {
        if window.is_empty() || self.sum.live == 0 {
            return;
        }
        match &mut self.node {
            Node::Leaf(leaf) => {
                if !window.clone().any(|at| leaf.entries.is_live(at)) {
                    return;
                }
                let leaf = Arc::make_mut(leaf);
                for at in window {
                    leaf.delete(at, &mut self.sum, next, deleted);
                }
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let mut before = 0;
                for child in &mut inner.children {
                    if before >= window.end {
                        break;
                    }
                    let part = child.part_of(&window, before);
                    before += child.sum.keys;
                    child.delete(part, next, deleted);
                }
                self.sum = inner.summary();
            }
        }
    }

    /// Like [`Subtree::delete`], for the live ones of these keys, which must be ascending.
    pub(super) fn delete_keys(
        &mut self,
        mut keys: &[Bytes],
        next: &mut Revision,
        deleted: &mut dyn FnMut(Deleted),
    ) {
        match &mut self.node {
            Node::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                for key in keys {
                    if let Ok(at) = leaf.keys.search(key) {
                        leaf.delete(at, &mut self.sum, next, deleted);
                    }
                }
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                while let Some(first) = keys.first() {
                    let at = inner.child_of(first);
                    let count = keys.partition_point(|key| inner.child_of(key) == at);
                    let (of_child, rest) = keys.split_at(count);
                    inner.children[at].delete_keys(of_child, next, deleted);
                    keys = rest;
                }
                self.sum = inner.summary();
            }
        }
    }
}

impl Leaf {
    /// Deletes the key at a position, if it is live, and updates `sum`, the leaf's summary.
    fn delete(
        &mut self,
        at: usize,
        sum: &mut Summary,
        next: &mut Revision,
        deleted: &mut dyn FnMut(Deleted),
    ) {
        let Some(previous) = self.entries.current(at).if_live() else {
            return;
        };
        let tombstone = Version::tombstone(*next);
        let garbage_at = self.entries.supersede(at, &previous, &tombstone);
        deleted(Deleted {
            key: self.keys.shared(at),
            revision: *next,
            previous,
        });
        next.sub += 1;
        sum.live -= 1;
        sum.newest = next.main;
        sum.garbage_at = sum.garbage_at.min(garbage_at);
    }

    fn insert(&mut self, key: &[u8], next: impl NextVersion) -> InsertResult {
        self.entries.preload_heads();
        self.entries.preload_records();
        match self.keys.search(key) {
            Ok(at) => {
                let before = self.entries.current(at);
                let version = next(Some(&before));
                let garbage_at = self.entries.supersede(at, &before, &version);
                InsertResult {
                    version,
                    previous: before.if_live(),
                    new_key: false,
                    garbage_at,
                    split: None,
                }
            }
            Err(at) => {
                let version = next(None);
                self.keys.insert(at, key);
                self.entries.insert(at, &version);
                let split = self.split_if_full(at);
                InsertResult {
                    version,
                    previous: None,
                    new_key: true,
                    garbage_at: garbage_at(&version, i64::MAX),
                    split,
                }
            }
        }
    }

    /// Splits a leaf that is too large. Keys in ascending order leave full leaves behind; otherwise
    /// the halves are equal.
    fn split_if_full(&mut self, inserted: usize) -> Option<Split> {
        let len = self.entries.len();
        (len > LEAF_MAX).then(|| {
            let (separator, right) = self.split_off(if inserted + 1 == len {
                len - 1
            } else {
                len / 2
            });
            Split {
                separator,
                right: right.into_subtree(),
            }
        })
    }

    /// Splits off the keys from `at` on; both sides must remain non-empty.
    pub(super) fn split_off(&mut self, at: usize) -> (Box<[u8]>, Leaf) {
        let right = Leaf {
            keys: self.keys.split_off(at),
            entries: self.entries.split_off(at),
        };
        (
            separator(self.keys.get(at - 1), right.keys.get(0)).into(),
            right,
        )
    }
}

impl Inner {
    /// Like [`Leaf::split_if_full`]. The new node gets at least two children.
    fn split_if_full(&mut self, inserted: usize) -> Option<Split> {
        let len = self.children.len();
        (len > INNER_MAX).then(|| {
            let (separator, right) = self.split_off(if inserted + 1 == len {
                len - 2
            } else {
                len / 2
            });
            Split {
                separator,
                right: right.into_subtree(),
            }
        })
    }

    /// Splits off the children from `at` on; both sides must remain non-empty.
    pub(super) fn split_off(&mut self, at: usize) -> (Box<[u8]>, Inner) {
        let right = Inner {
            separators: self.separators.split_off(at),
            children: self.children.split_off(at),
        };
        let separator = self.separators.get(at - 1).into();
        self.separators.remove(at - 1);
        (separator, right)
    }
}
