//! A key's older superseded versions: a persistent queue of packed runs.
//!
//! A key written ten thousand times a second has millions of versions between two compactions. So
//! the cost of a lookup, or of a push while a snapshot exists, must not depend on their number.
//! This is a tree with all leaves at one depth. It grows at its right edge and shrinks at its left
//! one, and each operation copies at most one node per level. A leaf is a [`Chain`] of up to
//! [`CHUNK_BYTES_MAX`] bytes in one allocation.

use super::packed::{Chain, LINK_BYTES_MAX, ORIGIN, Scratch};
use super::version::{Version, garbage_at};
use crate::Revision;
use std::sync::Arc;

/// The maximum number of branches of an inner node.
const BRANCHES_MAX: usize = if cfg!(test) { 4 } else { 32 };

/// The maximum length of a chain here: three times as long as in an index leaf. It is not longer,
/// because a lookup decodes it, in up to 0.5 us. With its length and two reference counts it fills
/// a size class of the allocator.
pub(super) const CHUNK_BYTES_MAX: usize = if cfg!(test) { 111 } else { 175 };
const _: () = assert!(CHUNK_BYTES_MAX <= u8::MAX as usize && CHUNK_BYTES_MAX > LINK_BYTES_MAX);

/// The older versions of one key. It is never empty.
#[derive(Clone, Debug)]
pub(super) enum History {
    Chunk(Chunk),
    /// At least one branch; at least two in the root.
    Tree(Arc<Vec<Branch>>),
}

/// The length of a chain, the chain, and unused bytes of the allocator's size class.
#[derive(Clone, Debug)]
pub(super) struct Chunk(Arc<[u8]>);

#[derive(Clone, Debug)]
pub(super) struct Branch {
    /// The revision of the oldest version below when the branch was made. Pruning, which changes
    /// only the first branch, does not raise it. It is greater than all revisions of the previous
    /// branch, which is sufficient for searches.
    first: Revision,
    below: History,
}

/// Versions to append: `newest`, and the chain after it, of at most [`CHUNK_BYTES_MAX`] −
/// [`LINK_BYTES_MAX`] bytes.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) newest: Version,
    pub(super) older: &'a [u8],
}

impl Run<'_> {
    fn oldest(&self) -> Version {
        Chain::new(self.newest, self.older)
            .last()
            .unwrap_or(self.newest)
    }
}

impl History {
    pub(super) fn of(run: Run<'_>) -> History {
        let mut newest = Scratch::new();
        newest.link(&ORIGIN, &run.newest);
        History::Chunk(Chunk::of(&[newest.as_slice(), run.older]))
    }

    /// Appends versions that are newer than all existing ones.
    pub(super) fn push(&mut self, run: Run<'_>) {
        let oldest = run.oldest();
        if self.push_below(run, &oldest) {
            return;
        }
        // The tree is full, so it gets a new root above the old tree and a sibling with the run.
        let right = Branch {
            first: oldest.modified,
            below: self.new_sibling(run, &oldest),
        };
        let left = Branch {
            first: self.oldest().modified,
            below: self.clone(),
        };
        *self = History::Tree(Arc::new(vec![left, right]));
    }

    /// Returns false if the whole subtree is full.
    fn push_below(&mut self, run: Run<'_>, oldest: &Version) -> bool {
        match self {
            History::Chunk(chunk) => chunk.push(run, oldest),
            History::Tree(branches) => {
                let branches = Arc::make_mut(branches);
                let full = branches.len() >= BRANCHES_MAX;
                let Some(last) = branches.last_mut() else {
                    return false;
                };
                if last.below.push_below(run, oldest) {
                    return true;
                }
                if !full {
                    let below = last.below.new_sibling(run, oldest);
                    branches.push(Branch {
                        first: oldest.modified,
                        below,
                    });
                }
                !full
            }
        }
    }

    /// A subtree of the same depth that holds only `run`.
    fn new_sibling(&self, run: Run<'_>, oldest: &Version) -> History {
        match self {
            History::Tree(branches) if !branches.is_empty() => {
                let below = branches[0].below.new_sibling(run, oldest);
                History::Tree(Arc::new(vec![Branch {
                    first: oldest.modified,
                    below,
                }]))
            }
            History::Tree(_) | History::Chunk(_) => History::of(run),
        }
    }

    fn oldest(&self) -> Version {
        match self {
            History::Chunk(chunk) => chunk.chain().last().unwrap_or(ORIGIN),
            History::Tree(branches) => branches
                .first()
                .map_or(ORIGIN, |branch| branch.below.oldest()),
        }
    }

    /// The newest version at or below `main`.
    pub(super) fn newest_at(&self, main: i64) -> Option<Version> {
        let mut history = self;
        loop {
            match history {
                History::Chunk(chunk) => {
                    return chunk.chain().find(|version| version.modified.main <= main);
                }
                History::Tree(branches) => {
                    let end = branches.partition_point(|branch| branch.first.main <= main);
                    history = &branches.get(end.checked_sub(1)?)?.below;
                }
            }
        }
    }

    /// Appends to `found`, newest first, some of the versions after `revision`: the oldest ones.
    pub(super) fn after(&self, revision: Revision, found: &mut Vec<Version>) {
        match self {
            History::Chunk(chunk) => found.extend(
                chunk
                    .chain()
                    .take_while(|version| version.modified > revision),
            ),
            History::Tree(branches) => {
                let next = branches.partition_point(|branch| branch.first <= revision);
                let count = found.len();
                if let Some(before) = next.checked_sub(1) {
                    branches[before].below.after(revision, found);
                }
                if found.len() == count
                    && let Some(branch) = branches.get(next)
                {
                    branch.below.after(revision, found);
                }
            }
        }
    }

    /// [`garbage_at`] of the oldest version. `next` is the revision of the first version after all
    /// these.
    pub(super) fn garbage_at(&self, next: i64) -> i64 {
        match self {
            History::Chunk(chunk) => chain_garbage_at(chunk.chain(), next).unwrap_or(i64::MAX),
            History::Tree(branches) => branches.first().map_or(i64::MAX, |branch| {
                let next = branches.get(1).map_or(next, |branch| branch.first.main);
                branch.below.garbage_at(next)
            }),
        }
    }

    /// Removes versions that are garbage at `mark`, oldest first, until `dropped` holds `limit` of
    /// them. Returns true if nothing remains. `next` is as in [`History::garbage_at`].
    pub(super) fn prune(
        &mut self,
        next: i64,
        mark: i64,
        limit: usize,
        dropped: &mut Vec<Revision>,
    ) -> bool {
        let emptied = self.prune_below(next, mark, limit, dropped);
        while let History::Tree(branches) = self {
            match branches.as_slice() {
                [only] => *self = only.below.clone(),
                _ => break,
            }
        }
        emptied
    }

    fn prune_below(
        &mut self,
        next: i64,
        mark: i64,
        limit: usize,
        dropped: &mut Vec<Revision>,
    ) -> bool {
        match self {
            History::Chunk(chunk) => {
                let kept = prune_chain(chunk.chain(), next, mark, limit, dropped);
                chunk.truncate(kept);
                kept == 0
            }
            History::Tree(branches) => {
                let branches = Arc::make_mut(branches);
                let mut emptied = 0;
                while emptied < branches.len() {
                    let next = branches
                        .get(emptied + 1)
                        .map_or(next, |branch| branch.first.main);
                    if !branches[emptied]
                        .below
                        .prune_below(next, mark, limit, dropped)
                    {
                        break;
                    }
                    emptied += 1;
                }
                branches.drain(..emptied);
                branches.is_empty()
            }
        }
    }
}

impl Chunk {
    /// A chain in the smallest allocation that holds it.
    fn of(parts: &[&[u8]]) -> Chunk {
        /// The size of an [`Arc`]'s reference counts, which precede its content.
        const COUNTS: usize = 16;
        let mut bytes = [0; size_class(COUNTS + 1 + CHUNK_BYTES_MAX)];
        let mut end = 1;
        for part in parts {
            bytes[end..end + part.len()].copy_from_slice(part);
            end += part.len();
        }
        bytes[0] = (end - 1) as u8;
        Chunk(bytes[..size_class(COUNTS + end) - COUNTS].into())
    }

    fn bytes(&self) -> &[u8] {
        &self.0[1..=usize::from(self.0[0])]
    }

    fn chain(&self) -> Chain<'_> {
        Chain::new(ORIGIN, self.bytes())
    }

    /// Puts `run`, whose last version is `oldest`, in front of the chain. The chain's first link is
    /// encoded again, relative to `oldest`. Returns false if there is no room.
    fn push(&mut self, run: Run<'_>, oldest: &Version) -> bool {
        let mut rest = self.chain();
        let Some(before) = rest.next() else {
            return false;
        };
        let (mut newest, mut joint) = (Scratch::new(), Scratch::new());
        newest.link(&ORIGIN, &run.newest);
        joint.link(oldest, &before);
        let parts = [newest.as_slice(), run.older, joint.as_slice(), rest.rest()];
        let fits = parts.iter().map(|part| part.len()).sum::<usize>() <= CHUNK_BYTES_MAX;
        if fits {
            let chunk = Chunk::of(&parts);
            *self = chunk;
        }
        fits
    }

    /// Truncates the chain to its first `kept` bytes.
    fn truncate(&mut self, kept: usize) {
        if kept < self.bytes().len() {
            let chunk = Chunk::of(&[&self.bytes()[..kept]]);
            *self = chunk;
        }
    }
}

/// The smallest size not less than `size` that wastes no memory: allocators have four size classes
/// between two powers of two.
pub(super) const fn size_class(size: usize) -> usize {
    let step = size.next_power_of_two() / 8;
    size.next_multiple_of(if step < 16 { 16 } else { step })
}

/// [`garbage_at`] of the oldest version of a chain, `None` if it is empty. `next` is the revision
/// of the version after the chain.
pub(super) fn chain_garbage_at(chain: Chain<'_>, mut next: i64) -> Option<i64> {
    let mut oldest = None;
    for version in chain {
        if let Some(Version { modified, .. }) = oldest.replace(version) {
            next = modified.main;
        }
    }
    oldest.map(|oldest| garbage_at(&oldest, next))
}

/// Appends the oldest versions of a chain that are garbage at `mark` to `dropped`, oldest first,
/// until it holds `limit` of them. Returns the length of the chain without them.
pub(super) fn prune_chain(
    chain: Chain<'_>,
    mut next: i64,
    mark: i64,
    limit: usize,
    dropped: &mut Vec<Revision>,
) -> usize {
    let whole = chain.rest().len();
    let before = dropped.len();
    let mut rest = chain.clone();
    let mut newer = 0;
    for version in chain.clone() {
        // Everything older than garbage is garbage.
        if dropped.len() > before || garbage_at(&version, next) <= mark {
            dropped.push(version.modified);
        } else {
            newer += 1;
        }
        next = version.modified.main;
    }
    // The chain has yielded the newest garbage first. Only the oldest is dropped, up to `limit`.
    let garbage = dropped.len() - before;
    dropped[before..].reverse();
    dropped.truncate(limit.max(before));
    let kept = newer + garbage - (dropped.len() - before);
    // Skip the links of the kept versions, to find their length in bytes.
    rest.by_ref().take(kept).for_each(drop);
    whole - rest.rest().len()
}

#[cfg(test)]
impl History {
    /// Checks the structure. Returns all versions, oldest first.
    pub(super) fn check(&self) -> Vec<Version> {
        fn walk(history: &History, root: bool, out: &mut Vec<Version>) -> usize {
            match history {
                History::Chunk(chunk) => {
                    let mut versions: Vec<Version> = chunk.chain().collect();
                    assert!(!versions.is_empty());
                    versions.reverse();
                    out.extend(versions);
                    0
                }
                History::Tree(branches) => {
                    assert!((if root { 2 } else { 1 }..=BRANCHES_MAX).contains(&branches.len()));
                    let mut depths = Vec::new();
                    for branch in branches.iter() {
                        assert!(branch.first <= branch.below.oldest().modified);
                        assert!(out.last().is_none_or(|last| last.modified < branch.first));
                        depths.push(walk(&branch.below, false, out));
                    }
                    assert!(depths.iter().all(|depth| *depth == depths[0]));
                    depths[0] + 1
                }
            }
        }
        let mut all = Vec::new();
        walk(self, true, &mut all);
        assert!(all.is_sorted_by(|a, b| a.modified < b.modified));
        all
    }
}
