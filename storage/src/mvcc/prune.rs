//! Removes garbage from the tree: the versions that a compaction has made unreadable.
//!
//! Each subtree knows the lowest compaction mark at which something in it is garbage. So a pass
//! visits only subtrees with garbage, and needs no list of it, not even after a restart.

use super::node::{INNER_MAX, Inner, LEAF_MAX, Leaf, Node, Subtree};
use crate::Revision;
use std::sync::Arc;

/// A node with fewer keys or children than this share of the maximum is merged with a neighbour. A
/// quarter, not half: the next removal must not merge a node that was just split.
pub(super) const UNDERFULL_DIVISOR: usize = 4;

/// One pass over the garbage.
pub(super) struct PrunePass {
    pub(super) mark: i64,
    /// The maximum number of revisions to drop.
    pub(super) limit: usize,
    pub(super) dropped: Vec<Revision>,
    /// The total length of the removed keys.
    pub(super) key_bytes: usize,
}

/// The keys that were deleted in the revision of the last compaction. A watch can start at that
/// revision, so their tombstones stay until a compaction at a later one (etcd#18089).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeptTombstones {
    /// Their number.
    pub keys: usize,
    /// The total length of their keys.
    pub key_bytes: usize,
}

impl KeptTombstones {
    /// Subtracts a deleted key that is written again. It may have been deleted in a later revision,
    /// so the counts can become too low, but never too high.
    pub(super) fn subtract(&mut self, key: &[u8]) {
        self.keys = self.keys.saturating_sub(1);
        self.key_bytes = self.key_bytes.saturating_sub(key.len());
    }
}

impl Subtree {
    /// Adds the keys that were deleted in the revision `mark`, and not written since. The tree must
    /// be pruned up to `mark`. Then only the changes of two revisions are visited.
    pub(super) fn count_tombstones(&self, mark: i64, kept: &mut KeptTombstones) {
        if self.sum.garbage_at > mark.saturating_add(1) {
            return;
        }
        match &self.node {
            Node::Leaf(leaf) => {
                for at in 0..leaf.entries.len() {
                    if !leaf.entries.is_live(at) && leaf.entries.newest(at) == mark {
                        kept.keys += 1;
                        kept.key_bytes += leaf.keys.get(at).len();
                    }
                }
            }
            Node::Inner(inner) => {
                for child in &inner.children {
                    child.count_tombstones(mark, kept);
                }
            }
        }
    }

    /// Removes garbage from the tree with this root, as far as `pass` allows.
    pub(super) fn prune_root(&mut self, pass: &mut PrunePass) {
        self.prune(pass);
        while let Node::Inner(inner) = &self.node {
            match inner.children.as_slice() {
                [] => *self = Subtree::empty(),
                [only] => *self = only.clone(),
                _ => break,
            }
        }
    }

    fn prune(&mut self, pass: &mut PrunePass) {
        if self.sum.garbage_at > pass.mark || pass.dropped.len() >= pass.limit {
            return;
        }
        match &mut self.node {
            Node::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                leaf.prune(pass);
                self.sum = leaf.summary();
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                for child in &mut inner.children {
                    child.prune(pass);
                }
                inner.rebalance();
                self.sum = inner.summary();
            }
        }
    }

    fn is_underfull(&self) -> bool {
        self.width()
            < match &self.node {
                Node::Leaf(_) => LEAF_MAX / UNDERFULL_DIVISOR,
                Node::Inner(_) => INNER_MAX / UNDERFULL_DIVISOR,
            }
    }
}

impl Leaf {
    fn prune(&mut self, pass: &mut PrunePass) {
        let mut at = 0;
        while at < self.entries.len() {
            if self
                .entries
                .prune(at, pass.mark, pass.limit, &mut pass.dropped)
            {
                pass.key_bytes += self.keys.get(at).len();
                self.entries.remove(at);
                self.keys.remove(at);
            } else {
                at += 1;
            }
        }
        self.entries.shrink();
    }
}

impl Inner {
    /// Removes empty children, then merges small ones with a neighbour (an empty inner node has no
    /// separators to merge).
    fn rebalance(&mut self) {
        let mut at = 0;
        while at < self.children.len() {
            if self.children[at].width() > 0 {
                at += 1;
                continue;
            }
            self.children.remove(at);
            if !self.children.is_empty() {
                self.separators.remove(at.saturating_sub(1));
            }
        }
        let mut at = 0;
        while at < self.children.len() {
            let count = self.children.len();
            if !self.children[at].is_underfull() || count == 1 {
                at += 1;
                continue;
            }
            let left = at.min(count - 2);
            self.join(left);
            // A merged child may still be too small, so it is checked again.
            at = if self.children.len() < count {
                left
            } else {
                at + 1
            };
        }
    }

    /// Merges the child `left` with the next one, or, if the result is too large, makes both
    /// equally large.
    fn join(&mut self, left: usize) {
        let (before, after) = self.children.split_at_mut(left + 1);
        let (a, b) = (&mut before[left], &mut after[0]);
        let split = match (&mut a.node, &mut b.node) {
            (Node::Leaf(x), Node::Leaf(y)) => {
                let (x, y) = (Arc::make_mut(x), Arc::make_mut(y));
                x.keys.append(&mut y.keys);
                x.entries.append(&mut y.entries);
                let split = (x.entries.len() > LEAF_MAX).then(|| {
                    let (separator, right) = x.split_off(x.entries.len() / 2);
                    (separator, right.into_subtree())
                });
                a.sum = x.summary();
                split
            }
            (Node::Inner(x), Node::Inner(y)) => {
                let (x, y) = (Arc::make_mut(x), Arc::make_mut(y));
                x.separators.push(self.separators.get(left));
                x.separators.append(&mut y.separators);
                x.children.append(&mut y.children);
                let split = (x.children.len() > INNER_MAX).then(|| {
                    let (separator, right) = x.split_off(x.children.len() / 2);
                    (separator, right.into_subtree())
                });
                a.sum = x.summary();
                split
            }
            // All leaves are at one depth.
            (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => return,
        };
        self.separators.remove(left);
        if let Some((separator, right)) = split {
            self.separators.insert(left, &separator);
            self.children[left + 1] = right;
        } else {
            self.children.remove(left + 1);
        }
    }
}
