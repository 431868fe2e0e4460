//! The index of one tenant: its keys, with all versions that are not compacted.
//!
//! It holds keys and versions but no values: a value is in the backend's row at the version's
//! revision. Everything is in memory, synchronous and deterministic: the same calls lead to the
//! same state on every member.
//!
//! One writer changes the index. Readers take a [`Snapshot`] in O(1) and may keep it.
//!
//! A compaction only sets the *compaction mark*, etcd's compacted revision. Versions that no read
//! or watch from the mark on can see are *garbage*, and *pruning* removes them later, in bounded
//! steps.

mod changes;
mod edit;
mod entries;
mod generations;
mod history;
mod import;
mod keys;
mod node;
mod packed;
mod prune;
mod range;
mod restore;
#[cfg(test)]
mod tests;
mod txn;
mod version;
mod view;

pub use changes::Changes;
pub use generations::{Generation, Generations};
pub use import::{IMPORTED_REVISION_MAX, ImportCheck};
pub use prune::KeptTombstones;
pub use range::Range;
pub use restore::{REVISION_MAX, Restore, RestoreError, RowHeader};
pub use txn::{Deleted, Put, WriteTxn};
pub use version::Version;
pub use view::{KeySpan, Snapshot, View};

use crate::Revision;
use node::Subtree;
use prune::PrunePass;

/// The revision of an empty store (docs/internals/etcd-behaviour.md §3.1).
const FIRST_REVISION: i64 = 1;
/// The compaction mark of a store that was never compacted: `Compact(0)` succeeds once
/// (docs/internals/etcd-behaviour.md §3.6).
const NEVER_COMPACTED: i64 = -1;

/// One tenant's index, for its writer.
pub struct Mvcc {
    root: Subtree,
    revision: i64,
    compacted: i64,
    /// Total length of all keys in the index, for the memory estimate.
    key_bytes: usize,
    /// Number of versions that are not current, for the memory estimate.
    superseded: usize,
    kept_tombstones: KeptTombstones,
    /// The compaction mark for which `kept_tombstones` was counted.
    counted_at: i64,
}

/// Why a revision cannot be compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// The revision is at or below the compaction mark.
    #[error("the revision has been compacted already")]
    Compacted,
    /// The revision is not reached yet.
    #[error("the revision is in the future")]
    Future,
}

/// What [`Mvcc::prune`] removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pruned {
    /// Rows to delete from the backend, in this order or all at once. The oldest row of a key comes
    /// first. If a tombstone were dropped before the put below it, a restart in between would
    /// restore the key.
    pub dropped: Vec<Revision>,
    /// Whether nothing is left to remove at the current compaction mark.
    pub done: bool,
}

impl Default for Mvcc {
    fn default() -> Mvcc {
        Mvcc::new()
    }
}

impl Mvcc {
    /// An empty index at revision 1, never compacted.
    pub fn new() -> Mvcc {
        Mvcc {
            root: Subtree::empty(),
            revision: FIRST_REVISION,
            compacted: NEVER_COMPACTED,
            key_bytes: 0,
            superseded: 0,
            kept_tombstones: KeptTombstones::default(),
            counted_at: NEVER_COMPACTED,
        }
    }

    /// Starts to rebuild an index from rows, which must be given in the order of their revisions.
    pub fn restore(revision: i64, compacted: i64) -> Restore {
        Restore::new(revision, compacted)
    }

    /// The revision of the newest change.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compaction mark, which is the lowest readable revision. -1 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// The current state, borrowed.
    pub fn view(&self) -> View<'_> {
        View {
            root: &self.root,
            revision: self.revision,
            compacted: self.compacted,
        }
    }

    /// A copy of the current state. While it exists, the writer copies the nodes that it changes,
    /// so drop it soon.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            root: self.root.clone(),
            revision: self.revision,
            compacted: self.compacted,
        }
    }

    /// An independent index with the same content. The two share unchanged nodes, as with a
    /// [`Snapshot`].
    pub fn fork(&self) -> Mvcc {
        Mvcc {
            root: self.root.clone(),
            ..*self
        }
    }

    /// The current version of a key, `None` if it does not exist.
    pub fn get(&self, key: &[u8]) -> Option<Version> {
        self.view().get(key)
    }

    /// Starts a transaction.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        WriteTxn::new(self)
    }

    /// Sets the compaction mark. [`Mvcc::prune`] removes the garbage later.
    pub fn compact(&mut self, revision: i64) -> Result<(), CompactError> {
        if revision <= self.compacted {
            return Err(CompactError::Compacted);
        }
        if revision > self.revision {
            return Err(CompactError::Future);
        }
        self.compacted = revision;
        Ok(())
    }

    /// Removes at most `max_versions` versions that are garbage at the compaction mark. The time
    /// depends on the number of removed versions, not on the number of keys.
    pub fn prune(&mut self, max_versions: usize) -> Pruned {
        self.prune_as_of(self.compacted, max_versions)
    }

    /// Like [`Self::prune`], but removes only what was garbage after the compaction at `mark`.
    pub fn prune_as_of(&mut self, mark: i64, max_versions: usize) -> Pruned {
        let keys = self.root.sum.keys;
        let mut pass = PrunePass {
            mark: mark.min(self.compacted),
            limit: max_versions,
            dropped: Vec::new(),
            key_bytes: 0,
        };
        self.root.prune_root(&mut pass);
        let removed_keys = keys - self.root.sum.keys;
        self.superseded -= pass.dropped.len() - removed_keys;
        self.key_bytes -= pass.key_bytes;
        self.count_kept_tombstones();
        Pruned {
            dropped: pass.dropped,
            done: self.is_pruned(),
        }
    }

    /// Counts them once for each compaction, when its garbage is gone.
    fn count_kept_tombstones(&mut self) {
        if self.counted_at != self.compacted && self.is_pruned() {
            let mut kept = KeptTombstones::default();
            self.root.count_tombstones(self.compacted, &mut kept);
            (self.kept_tombstones, self.counted_at) = (kept, self.compacted);
        }
    }

    /// The tombstones that the last completely pruned compaction has kept.
    pub fn kept_tombstones(&self) -> KeptTombstones {
        self.kept_tombstones
    }

    /// Whether nothing is left to remove at the compaction mark.
    pub fn is_pruned(&self) -> bool {
        self.root.sum.garbage_at > self.compacted
    }

    /// The number of versions of all keys. Each has a row in the backend.
    pub fn versions(&self) -> usize {
        self.root.sum.keys + self.superseded
    }

    /// The number of keys that exist now.
    pub fn keys(&self) -> usize {
        self.root.live()
    }

    /// The number of deleted keys that are not pruned yet.
    pub fn deleted_keys(&self) -> usize {
        self.root.sum.keys - self.root.live()
    }

    /// The total length of all keys, with deleted ones that are not pruned yet.
    pub fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// An estimate of the index's memory, without nodes that only snapshots hold.
    pub fn memory_bytes(&self) -> usize {
        // Measured values: a current version with its share of half-filled leaves and of inner
        // nodes; packed keys with the buffer's unused capacity; a superseded version, which takes
        // three to four bytes in a leaf, and five to nine if there are dozens of the same key.
        const CURRENT_BYTES: usize = 29;
        const SUPERSEDED_BYTES: usize = 4;
        self.root.sum.keys * CURRENT_BYTES
            + self.key_bytes * 13 / 12
            + self.superseded * SUPERSEDED_BYTES
    }
}
