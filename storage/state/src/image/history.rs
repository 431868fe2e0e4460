//! Finds the rows that a compaction keeps: the newest row of each key up to its revision, but no
//! deletion before that revision, and all later rows.

use crate::kv::bounds::row_bytes;
use holdfast_storage::{Revision, Row};
use std::collections::HashMap;

/// The memory of a key in [`NewestRows`] besides its name, while the table grows.
const KEY_BYTES: usize = 160;

/// Takes all rows, in the order of their revisions. Those up to the mark may have gaps.
pub struct NewestRows {
    mark: i64,
    /// For each key, its newest row up to the mark, and the size of that.
    newest: HashMap<Box<[u8]>, (Revision, u64)>,
    key_bytes: usize,
    later_bytes: u64,
}

/// The rows that a compaction keeps.
pub struct KeptRows {
    mark: i64,
    /// Those up to the mark, ascending.
    revisions: Vec<Revision>,
}

impl NewestRows {
    /// For a compaction at the revision `mark`.
    pub fn up_to(mark: i64) -> NewestRows {
        NewestRows {
            mark,
            newest: HashMap::new(),
            key_bytes: 0,
            later_bytes: 0,
        }
    }

    /// Takes the next row.
    pub fn add(&mut self, row: &Row) {
        let (key, entry) = (&row.key[..], (row.revision, row_bytes(row)));
        if row.revision.main > self.mark {
            self.later_bytes += row_bytes(row);
        } else if row.tombstone && row.revision.main < self.mark {
            self.key_bytes -= self.newest.remove(key).map_or(0, |_| key.len());
        } else if let Some(known) = self.newest.get_mut(key) {
            *known = entry;
        } else {
            self.newest.insert(key.into(), entry);
            self.key_bytes += key.len();
        }
    }

    /// An estimate of its memory.
    pub fn memory_bytes(&self) -> usize {
        self.newest.len() * KEY_BYTES + self.key_bytes
    }

    /// Forgets the other keys.
    pub fn retain(&mut self, is_wanted: impl Fn(&[u8]) -> bool) {
        self.newest.retain(|key, _| is_wanted(key));
        self.key_bytes = self.newest.keys().map(|key| key.len()).sum();
    }

    /// The size of the kept rows for the quota.
    pub(super) fn kept_bytes(&self) -> u64 {
        self.later_bytes + self.newest.values().map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// The result, after the last row.
    pub fn finish(self) -> KeptRows {
        let mut revisions = Vec::from_iter(self.newest.into_values().map(|(revision, _)| revision));
        revisions.sort_unstable();
        KeptRows {
            mark: self.mark,
            revisions,
        }
    }
}

impl KeptRows {
    /// Without a compaction.
    pub const ALL: KeptRows = KeptRows {
        mark: i64::MIN,
        revisions: Vec::new(),
    };

    /// Whether the row of this revision is kept.
    pub fn contains(&self, revision: Revision) -> bool {
        revision.main > self.mark || self.revisions.binary_search(&revision).is_ok()
    }
}
