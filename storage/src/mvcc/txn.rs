//! Write transactions.

use super::Mvcc;
use super::range::Range;
use super::restore::RowHeader;
use super::version::Version;
use super::view::{KeySpan, View};
use crate::{Revision, SharedKey};
use bytes::Bytes;
use std::ops::Bound;

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The revision of the put: the key of the row to write.
    pub revision: Revision,
    /// For the row: `main` of the first put since the key was last deleted.
    pub create_revision: i64,
    /// For the row: puts since the key was last deleted, from 1.
    pub version: i64,
    /// The previous version, `None` if the key did not exist.
    pub previous: Option<Version>,
    /// A copy of the key, independent of the request's buffer.
    pub key: Bytes,
}

/// A key that was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// The key.
    pub key: SharedKey,
    /// The revision of the deletion: the key of the tombstone's row.
    pub revision: Revision,
    /// The version that was deleted.
    pub previous: Version,
}

/// One transaction: all its changes get the same `main` revision, and it sees its own writes. There
/// is no rollback: the caller checks everything before the first write, and dropping the
/// transaction keeps its writes.
pub struct WriteTxn<'a> {
    mvcc: &'a mut Mvcc,
    /// The revision of the next change.
    next: Revision,
}

impl<'a> WriteTxn<'a> {
    pub(super) fn new(mvcc: &'a mut Mvcc) -> WriteTxn<'a> {
        let next = Revision::first(mvcc.revision + 1);
        WriteTxn { mvcc, next }
    }

    /// The revision before the transaction, or one more after the first change.
    pub fn revision(&self) -> i64 {
        self.mvcc.revision
    }

    /// The revision that the next change will get.
    pub fn next_revision(&self) -> Revision {
        self.next
    }

    /// The state with the writes of this transaction so far. Its [`View::revision`] is
    /// [`WriteTxn::revision`].
    pub fn view(&self) -> View<'_> {
        self.mvcc.view()
    }

    /// The current version of a key.
    pub fn get(&self, key: &[u8]) -> Option<Version> {
        self.view().get(key)
    }

    /// The current keys of a span in key order.
    pub fn range(&self, span: KeySpan<'_>) -> Range<'_> {
        self.view().range_at(span, i64::MAX)
    }

    /// Writes a key, attached to `lease` (0 for none).
    pub fn put(&mut self, key: &[u8], lease: i64) -> Put {
        let next = |before: Option<&Version>| Version::following(before, self.next, lease);
        let inserted = self.mvcc.root.put(key, next);
        if inserted.new_key {
            self.mvcc.key_bytes += key.len();
        } else {
            self.mvcc.superseded += 1;
            if inserted.previous.is_none() {
                self.mvcc.kept_tombstones.subtract(key);
            }
        }
        self.next.sub += 1;
        self.mvcc.revision = self.next.main;
        Put {
            revision: inserted.version.modified,
            create_revision: inserted.version.create_revision,
            version: inserted.version.version,
            previous: inserted.previous,
            key: Bytes::copy_from_slice(key),
        }
    }

    /// Deletes all existing keys of a span, in key order, and passes each to `deleted`. Changes
    /// nothing if there are none.
    pub fn delete_range(&mut self, span: KeySpan<'_>, mut deleted: impl FnMut(Deleted)) {
        if let (Bound::Included(key), Bound::Included(end)) = (span.start, span.end)
            && key == end
        {
            return self.delete(key).into_iter().for_each(deleted);
        }
        let (first, ranks) = (self.next, span.ranks(&self.mvcc.root));
        self.mvcc.root.delete(ranks, &mut self.next, &mut deleted);
        self.count_deletions_since(first);
    }

    /// Like [`WriteTxn::delete_range`], for these keys, which must be ascending.
    pub fn delete_keys(&mut self, keys: &[Bytes], mut deleted: impl FnMut(Deleted)) {
        let first = self.next;
        (self.mvcc.root).delete_keys(keys, &mut self.next, &mut deleted);
        self.count_deletions_since(first);
    }

    fn count_deletions_since(&mut self, first: Revision) {
        if self.next > first {
            self.mvcc.superseded += (self.next.sub - first.sub) as usize;
            self.mvcc.revision = self.next.main;
        }
    }

    /// Deletes one key. This is faster than deleting a span, because it computes no ranks and
    /// counts.
    fn delete(&mut self, key: &[u8]) -> Option<Deleted> {
        let (previous, revision) = (self.get(key)?, self.next);
        let tombstone = |_: Option<&Version>| Version::tombstone(revision);
        self.mvcc.root.put(key, tombstone);
        self.mvcc.superseded += 1;
        self.next.sub += 1;
        self.mvcc.revision = revision.main;
        Some(Deleted {
            key: SharedKey::whole(key.into()),
            revision,
            previous,
        })
    }

    /// Adds a row that [`super::ImportCheck`] has accepted, and returns the version that it
    /// replaces. Such a transaction must have no other writes.
    pub fn import(&mut self, row: RowHeader<'_>) -> Option<Version> {
        self.mvcc.import(row)
    }

    /// Raises the revision without a change. Such a transaction must have no other writes.
    pub fn skip_to(&mut self, revision: i64) {
        self.mvcc.revision = self.mvcc.revision.max(revision);
    }

    /// Ends the transaction, and returns the revision after it.
    pub fn finish(self) -> i64 {
        self.mvcc.revision
    }
}
