//! Builds the index's B+tree bottom-up from finished leaves, when an index is restored.

use super::keys::separator;
use super::node::{INNER_MAX, Inner, Leaf, Subtree};

/// Builds a tree from leaves in key order.
pub(super) fn build(leaves: Vec<Leaf>) -> Subtree {
    // The separator before each leaf. The first leaf needs none.
    let mut first_keys: Vec<Box<[u8]>> = Vec::with_capacity(leaves.len());
    for (at, leaf) in leaves.iter().enumerate() {
        first_keys.push(match at.checked_sub(1).map(|before| &leaves[before].keys) {
            Some(before) => separator(before.get(before.len() - 1), leaf.keys.get(0)).into(),
            None => Box::default(),
        });
    }
    let mut level: Vec<(Box<[u8]>, Subtree)> = first_keys
        .into_iter()
        .zip(leaves.into_iter().map(Leaf::into_subtree))
        .collect();
    // Group each level under new parents until only the root remains. The separator before a
    // parent's first child moves up to the next level.
    while level.len() > 1 {
        let groups = level.len().div_ceil(INNER_MAX);
        let mut parents = Vec::with_capacity(groups);
        let mut rest = level.into_iter();
        for group in 0..groups {
            // The children are distributed evenly, so that the last node is not left with a single
            // child.
            let child_count = rest.len().div_ceil(groups - group);
            let mut inner = Inner {
                children: Vec::with_capacity(child_count),
                ..Inner::default()
            };
            let mut first = None;
            for (separator, child) in rest.by_ref().take(child_count) {
                if first.is_some() {
                    inner.separators.push(&separator);
                } else {
                    first = Some(separator);
                }
                inner.children.push(child);
            }
            inner.separators.shrink();
            parents.push((first.unwrap_or_default(), inner.into_subtree()));
        }
        level = parents;
    }
    level.pop().map_or_else(Subtree::empty, |(_, root)| root)
}
