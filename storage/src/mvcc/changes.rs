//! Finds the changes of a few keys in the index, so that a watch need not read the rows of all
//! other keys.

use super::node::{Leaf, Node, Subtree};
use super::version::Version;
use super::view::{KeySpan, View};
use crate::Revision;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range as Ranks;

/// The search gives up if more keys than this have changed.
const KEYS_MAX: usize = if cfg!(test) { 20 } else { 1_024 };
/// No further transaction is added to so many changes.
const CHANGES_MAX: usize = if cfg!(test) { 5 } else { 1_000 };

/// The first changes of some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// In ascending order.
    pub revisions: Vec<Revision>,
    /// The keys have no other change up to this transaction.
    pub through: i64,
}

/// The versions of one key.
struct KeyVersions<'a> {
    leaf: &'a Leaf,
    position: usize,
    /// The next ones, newest first: as many as were decoded at once.
    decoded: Vec<Version>,
}

impl KeyVersions<'_> {
    /// The change that follows `revision`, which is the previous result if there was one.
    fn after(&mut self, revision: Revision) -> Option<Revision> {
        if self.decoded.is_empty() {
            let entries = &self.leaf.entries;
            entries.after(self.position, revision, &mut self.decoded);
        }
        self.decoded.pop().map(|version| version.modified)
    }
}

impl View<'_> {
    /// The first changes of the keys in `spans` from transaction `from` through `through`, with
    /// deletions. `None` if too many of those keys have changed since `from`.
    pub fn changes(self, spans: &[KeySpan<'_>], from: i64, through: i64) -> Option<Changes> {
        let mut windows = Vec::from_iter(spans.iter().map(|span| span.ranks(self.root)));
        windows.sort_unstable_by_key(|window| window.start);
        let (mut keys, mut searched) = (Vec::new(), 0);
        for window in windows {
            let rest = window.start.max(searched)..window.end;
            searched = searched.max(rest.end);
            self.root.find_changed(rest, from, &mut keys)?;
        }
        let before = Revision::last(from.saturating_sub(1));
        let firsts = keys.iter_mut().enumerate();
        let firsts = firsts.filter_map(|(at, key)| Some(Reverse((key.after(before)?, at))));
        let mut next = BinaryHeap::from_iter(firsts);
        let mut revisions: Vec<Revision> = Vec::new();
        while let Some(Reverse((revision, at))) = next.pop()
            && revision.main <= through
        {
            if revisions.len() >= CHANGES_MAX && revisions[revisions.len() - 1].main < revision.main
            {
                let through = revision.main - 1;
                return Some(Changes { revisions, through });
            }
            revisions.push(revision);
            next.extend(keys[at].after(revision).map(|later| Reverse((later, at))));
        }
        Some(Changes { revisions, through })
    }
}

impl Subtree {
    /// Adds the keys of `window` that have changed in transaction `from` or later. `None` if they
    /// are too many.
    fn find_changed<'a>(
        &'a self,
        window: Ranks<usize>,
        from: i64,
        keys: &mut Vec<KeyVersions<'a>>,
    ) -> Option<()> {
        if window.is_empty() || self.sum.newest < from {
            return Some(());
        }
        match &self.node {
            Node::Leaf(leaf) => {
                let changed = window.filter(|position| leaf.entries.newest(*position) >= from);
                keys.extend(changed.map(|position| KeyVersions {
                    leaf,
                    position,
                    decoded: Vec::new(),
                }));
            }
            Node::Inner(inner) => {
                let mut before = 0;
                for child in &inner.children {
                    child.find_changed(child.part_of(&window, before), from, keys)?;
                    before += child.sum.keys;
                }
            }
        }
        (keys.len() <= KEYS_MAX).then_some(())
    }
}
