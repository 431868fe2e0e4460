//! The tree's nodes, the sums over them, and searches.
//!
//! This is a counted B+tree whose nodes are shared with snapshots. A writer changes a node in place
//! if nothing else refers to it, and copies it otherwise. So a snapshot is a clone of the root. The
//! sums over each subtree are stored in its parent, beside the pointer: counting never reads the
//! counted nodes.

use super::entries::Entries;
use super::keys::Keys;
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of keys in a leaf. Tests use small nodes, so that small trees take every
/// shape.
pub(super) const LEAF_MAX: usize = if cfg!(test) { 8 } else { 64 };
/// The maximum number of children of an inner node. It is lower than the number of keys in a leaf,
/// because copying an inner node changes the reference count of every child.
pub(super) const INNER_MAX: usize = if cfg!(test) { 8 } else { 32 };

/// The sums over a subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// Keys, deleted ones included.
    pub(super) keys: usize,
    /// Keys whose current version is not a tombstone.
    pub(super) live: usize,
    /// The highest `main` at which a key was changed. Readers at or above it see the current
    /// versions.
    pub(super) newest: i64,
    /// The lowest compaction mark at which something here is garbage ([`Entries::garbage_at`]).
    pub(super) garbage_at: i64,
}

impl Summary {
    pub(super) const EMPTY: Summary = Summary {
        keys: 0,
        live: 0,
        newest: i64::MIN,
        garbage_at: i64::MAX,
    };

    fn add(self, other: Summary) -> Summary {
        Summary {
            keys: self.keys + other.keys,
            live: self.live + other.live,
            newest: self.newest.max(other.newest),
            garbage_at: self.garbage_at.min(other.garbage_at),
        }
    }

    /// Whether a reader at `at` sees nothing at all here.
    pub(super) fn is_empty_at(&self, at: i64) -> bool {
        self.live == 0 && self.newest <= at
    }
}

/// A subtree, with its sums. The root is one too.
#[derive(Clone, Debug)]
pub(super) struct Subtree {
    pub(super) node: Node,
    pub(super) sum: Summary,
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Arc<Leaf>),
    Inner(Arc<Inner>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leaf {
    pub(super) keys: Keys,
    pub(super) entries: Entries,
}

/// An inner node. It has at least one child, and at least two if it is the root.
#[derive(Clone, Debug, Default)]
pub(super) struct Inner {
    /// One fewer than children: `separators[i]` is greater than every key of `children[i]` and not
    /// greater than any of `children[i + 1]`.
    pub(super) separators: Keys,
    pub(super) children: Vec<Subtree>,
}

impl Leaf {
    pub(super) fn summary(&self) -> Summary {
        (0..self.entries.len()).fold(Summary::EMPTY, |sum, at| {
            sum.add(Summary {
                keys: 1,
                live: usize::from(self.entries.is_live(at)),
                newest: self.entries.newest(at),
                garbage_at: self.entries.garbage_at(at),
            })
        })
    }

    pub(super) fn into_subtree(self) -> Subtree {
        Subtree {
            sum: self.summary(),
            node: Node::Leaf(Arc::new(self)),
        }
    }
}

impl Inner {
    pub(super) fn summary(&self) -> Summary {
        self.children
            .iter()
            .fold(Summary::EMPTY, |sum, child| sum.add(child.sum))
    }

    pub(super) fn into_subtree(self) -> Subtree {
        Subtree {
            sum: self.summary(),
            node: Node::Inner(Arc::new(self)),
        }
    }

    /// The child that holds `key`, if it exists.
    pub(super) fn child_of(&self, key: &[u8]) -> usize {
        match self.separators.search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }
}

impl Subtree {
    pub(super) fn empty() -> Subtree {
        Subtree {
            node: Node::Leaf(Arc::default()),
            sum: Summary::EMPTY,
        }
    }

    /// The number of a leaf's keys, or of an inner node's children.
    pub(super) fn width(&self) -> usize {
        match &self.node {
            Node::Leaf(leaf) => leaf.entries.len(),
            Node::Inner(inner) => inner.children.len(),
        }
    }

    /// The number of keys that exist.
    pub(super) fn live(&self) -> usize {
        self.sum.live
    }

    /// The leaf with `key`, and the key's position in it.
    pub(super) fn find(&self, key: &[u8]) -> Option<(&Leaf, usize)> {
        let mut node = &self.node;
        loop {
            match node {
                Node::Inner(inner) => node = &inner.children[inner.child_of(key)].node,
                Node::Leaf(leaf) => {
                    leaf.entries.preload_heads();
                    return Some((leaf, leaf.keys.search(key).ok()?));
                }
            }
        }
    }

    /// The number of keys less than `key`, and whether `key` itself is in the tree.
    pub(super) fn rank(&self, key: &[u8]) -> (usize, bool) {
        let (mut node, mut before) = (&self.node, 0);
        loop {
            match node {
                Node::Inner(inner) => {
                    let at = inner.child_of(key);
                    before += inner.children[..at]
                        .iter()
                        .map(|child| child.sum.keys)
                        .sum::<usize>();
                    node = &inner.children[at].node;
                }
                Node::Leaf(leaf) => {
                    return match leaf.keys.search(key) {
                        Ok(at) => (before + at, true),
                        Err(at) => (before + at, false),
                    };
                }
            }
        }
    }

    /// The number of keys that a reader at revision `at` sees among the ranks in `window`. A *rank*
    /// is a key's position in the subtree, counting deleted keys too.
    pub(super) fn count(&self, window: Range<usize>, at: i64) -> usize {
        if window.is_empty() || self.sum.is_empty_at(at) {
            return 0;
        }
        // If nothing here has changed after `at`, the sums can often give the result.
        if window.start == 0 && window.end >= self.sum.keys && self.sum.newest <= at {
            return self.sum.live;
        }
        match &self.node {
            _ if self.sum.newest <= at && self.sum.live == self.sum.keys => window.len(),
            Node::Leaf(leaf) if self.sum.newest <= at => window
                .filter(|position| leaf.entries.is_live(*position))
                .count(),
            Node::Leaf(leaf) => window
                .filter(|position| leaf.entries.at(*position, at).is_some())
                .count(),
            Node::Inner(inner) => {
                let mut before = 0;
                let mut total = 0;
                for child in &inner.children {
                    if before >= window.end {
                        break;
                    }
                    total += child.count(child.part_of(&window, before), at);
                    before += child.sum.keys;
                }
                total
            }
        }
    }

    /// The part of `window` inside this subtree, whose first key has rank `before`, as ranks within
    /// the subtree.
    pub(super) fn part_of(&self, window: &Range<usize>, before: usize) -> Range<usize> {
        let clip = |rank: usize| rank.saturating_sub(before).min(self.sum.keys);
        clip(window.start)..clip(window.end)
    }
}

#[cfg(test)]
impl Subtree {
    /// Checks the whole tree. Returns the number of superseded versions and the total length of the
    /// keys.
    pub(super) fn check(&self) -> (usize, usize) {
        self.check_below(None, None, true).1
    }

    /// Returns the depth below, and the result of [`Subtree::check`].
    fn check_below(
        &self,
        low: Option<&[u8]>,
        high: Option<&[u8]>,
        root: bool,
    ) -> (usize, (usize, usize)) {
        match &self.node {
            Node::Leaf(leaf) => {
                assert_eq!(self.sum, leaf.summary());
                assert_eq!(leaf.keys.len(), leaf.entries.len());
                assert!(leaf.entries.len() <= LEAF_MAX && (root || leaf.entries.len() > 0));
                let keys: Vec<&[u8]> = (0..leaf.keys.len()).map(|at| leaf.keys.get(at)).collect();
                assert!(keys.is_sorted_by(|a, b| a < b));
                assert!(keys.iter().all(|key| low.is_none_or(|low| low <= *key)));
                assert!(keys.iter().all(|key| high.is_none_or(|high| *key < high)));
                let versions = leaf.entries.check();
                (0, (versions, keys.iter().map(|key| key.len()).sum()))
            }
            Node::Inner(inner) => {
                assert_eq!(self.sum, inner.summary());
                assert_eq!(inner.separators.len() + 1, inner.children.len());
                // Pruning may leave an inner node below the root with one child until it is merged
                // with a neighbour.
                assert!((if root { 2 } else { 1 }..=INNER_MAX).contains(&inner.children.len()));
                let (mut depths, mut total) = (Vec::new(), (0, 0));
                for (at, child) in inner.children.iter().enumerate() {
                    let low = if at == 0 {
                        low
                    } else {
                        Some(inner.separators.get(at - 1))
                    };
                    let high = if at + 1 == inner.children.len() {
                        high
                    } else {
                        Some(inner.separators.get(at))
                    };
                    let (depth, (versions, bytes)) = child.check_below(low, high, false);
                    depths.push(depth);
                    total = (total.0 + versions, total.1 + bytes);
                }
                assert!(depths.iter().all(|depth| *depth == depths[0]));
                (depths[0] + 1, total)
            }
        }
    }
}
