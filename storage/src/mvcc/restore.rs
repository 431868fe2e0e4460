//! Rebuilds the index from rows.
//!
//! Rows arrive by revision, but the tree is ordered by key. So they are collected in batches, and
//! inserted in the order of their keys, which finds the nodes in the processor's cache. A batch is
//! small beside the index, so that a member which runs within its memory can also start.

use super::version::Version;
use super::{FIRST_REVISION, Mvcc, NEVER_COMPACTED};
use crate::{Revision, Row};

/// A batch takes up to this share of the index's memory, but at least [`BATCH_BYTES_MIN`].
const BATCHES_PER_INDEX: usize = 6;
const BATCH_BYTES_MIN: usize = if cfg!(test) { 1 << 10 } else { 4 << 20 };

/// Higher revisions are damage: at a million writes per second it takes 146,000 years to get there.
/// Arithmetic on lower ones cannot overflow.
pub const REVISION_MAX: i64 = i64::MAX / 2;

/// A row without its value.
#[derive(Clone, Copy, Debug)]
pub struct RowHeader<'a> {
    /// See [`Row::revision`](crate::Row::revision).
    pub revision: Revision,
    /// See [`Row::key`](crate::Row::key).
    pub key: &'a [u8],
    /// See [`Row::create_revision`](crate::Row::create_revision).
    pub create_revision: i64,
    /// See [`Row::version`](crate::Row::version).
    pub version: i64,
    /// See [`Row::lease`](crate::Row::lease).
    pub lease: i64,
    /// See [`Row::tombstone`](crate::Row::tombstone).
    pub tombstone: bool,
}

impl<'a> From<&'a Row> for RowHeader<'a> {
    fn from(row: &'a Row) -> RowHeader<'a> {
        RowHeader {
            revision: row.revision,
            key: &row.key,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            tombstone: row.tombstone,
        }
    }
}

impl RowHeader<'_> {
    /// The row's version, if its fields are possible.
    pub(super) fn version(&self) -> Result<Version, RestoreError> {
        let possible = if self.tombstone {
            self.version == 0 && self.create_revision == 0
        } else {
            (1..=REVISION_MAX).contains(&self.version)
                && self.create_revision > FIRST_REVISION
                && self.create_revision <= self.revision.main
        };
        if self.key.is_empty() || !possible {
            return Err(RestoreError::Malformed(self.revision));
        }
        Ok(self.unchecked_version())
    }

    pub(super) fn unchecked_version(&self) -> Version {
        if self.tombstone {
            return Version::tombstone(self.revision);
        }
        Version {
            create_revision: self.create_revision,
            modified: self.revision,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// Why rows do not form an index. Each is damage or a defect: no sequence of writes and prunes
/// leaves such rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The store's revision or compaction mark is impossible.
    #[error("invalid revision {revision} or compacted revision {compacted}")]
    Marks {
        /// The store's revision.
        revision: i64,
        /// The store's compaction mark.
        compacted: i64,
    },
    /// The row's revision is not greater than that of the row before it.
    #[error("row {main}/{sub} is out of order", main = .0.main, sub = .0.sub)]
    Order(Revision),
    /// The row's revision is outside the range that the store has reached.
    #[error("row {main}/{sub} is outside the range of the store's revisions", main = .0.main, sub = .0.sub)]
    OutOfBounds(Revision),
    /// A field of the row is impossible, whatever the other rows are.
    #[error("row {main}/{sub} has an invalid key, create revision or version", main = .0.main, sub = .0.sub)]
    Malformed(Revision),
    /// The row does not follow the row of the same key before it: a row between them is missing or
    /// one of them is wrong.
    #[error("row {main}/{sub} does not follow the previous row of its key", main = .0.main, sub = .0.sub)]
    Discontinuous(Revision),
}

/// An index being rebuilt. After an error, it is of no further use.
pub struct Restore {
    index: Mvcc,
    last: Option<Revision>,
    /// The rows that the index lacks, and their keys in one buffer.
    batch: Vec<PendingRow>,
    keys: Vec<u8>,
}

/// A row of the batch.
struct PendingRow {
    /// The position of its key in [`Restore::keys`].
    key: std::ops::Range<usize>,
    version: Version,
}

impl Restore {
    pub(super) fn new(revision: i64, compacted: i64) -> Restore {
        Restore {
            index: Mvcc {
                revision,
                compacted,
                ..Mvcc::new()
            },
            last: None,
            batch: Vec::new(),
            keys: Vec::new(),
        }
    }

    /// Adds the next row. Rows may be garbage at the compaction mark if pruning was not finished;
    /// it will continue with them. A later call may report that this row is discontinuous.
    pub fn row(&mut self, row: RowHeader<'_>) -> Result<(), RestoreError> {
        let version = self.check_row(&row)?;
        self.last = Some(row.revision);
        let key = self.keys.len()..self.keys.len() + row.key.len();
        self.keys.extend_from_slice(row.key);
        self.batch.push(PendingRow { key, version });
        let bytes = self.keys.len() + size_of_val(&self.batch[..]);
        if bytes > BATCH_BYTES_MIN.max(self.index.memory_bytes() / BATCHES_PER_INDEX) {
            self.insert_batch()?;
        }
        Ok(())
    }

    fn insert_batch(&mut self) -> Result<(), RestoreError> {
        for (_, number) in in_key_order(&self.keys, &self.batch) {
            let PendingRow { key, version } = &self.batch[number];
            let mut is_continuous = true;
            let inserted =
                self.index
                    .root
                    .put(&self.keys[key.clone()], |before: Option<&Version>| {
                        is_continuous = before.is_none_or(|before| follows(before, version));
                        *version
                    });
            if !is_continuous {
                return Err(RestoreError::Discontinuous(version.modified));
            } else if inserted.new_key {
                self.index.key_bytes += key.len();
            } else {
                self.index.superseded += 1;
            }
        }
        self.batch.clear();
        self.keys.clear();
        Ok(())
    }

    fn check_row(&self, row: &RowHeader<'_>) -> Result<Version, RestoreError> {
        let modified = row.revision;
        if self.last.is_some_and(|last| last >= modified) {
            return Err(RestoreError::Order(modified));
        }
        if modified.main <= FIRST_REVISION || modified.main > self.index.revision {
            return Err(RestoreError::OutOfBounds(modified));
        }
        row.version()
    }

    /// Builds the index.
    pub fn finish(mut self) -> Result<Mvcc, RestoreError> {
        let revision = self.index.revision;
        let compacted = self.index.compacted;
        if !(FIRST_REVISION..=REVISION_MAX).contains(&revision)
            || !(NEVER_COMPACTED..=revision).contains(&compacted)
        {
            return Err(RestoreError::Marks {
                revision,
                compacted,
            });
        }
        self.insert_batch()?;
        self.index.count_kept_tombstones();
        Ok(self.index)
    }
}

/// The rows' numbers in the order of their keys and revisions, each with the eight bytes after the
/// common prefix of all keys. Those bytes decide most comparisons without reading the keys.
fn in_key_order(keys: &[u8], rows: &[PendingRow]) -> Vec<(u64, usize)> {
    let key = |number: usize| &keys[rows[number].key.clone()];
    let common = (0..rows.len()).fold(usize::MAX, |common, number| {
        let pairs = key(0).iter().zip(key(number)).take(common);
        pairs.take_while(|(a, b)| a == b).count()
    });
    let head = |number| {
        let mut head = [0; 8];
        head.iter_mut()
            .zip(&key(number)[common..])
            .for_each(|(to, from)| *to = *from);
        u64::from_be_bytes(head)
    };
    let mut order = Vec::from_iter((0..rows.len()).map(|number| (head(number), number)));
    // Eight bytes padded with zeros are not greater than those of any longer key. If they are
    // equal, the keys decide.
    order.sort_unstable_by(|a, b| {
        a.0.cmp(&b.0)
            .then_with(|| (key(a.1), a.1).cmp(&(key(b.1), b.1)))
    });
    order
}

/// Whether `next` is the result of a write after `before`.
pub(super) fn follows(before: &Version, next: &Version) -> bool {
    if !next.is_live() {
        return before.is_live();
    }
    let expected = Version::following(Some(before), next.modified, next.lease);
    *next == expected
}
