//! The rows of a large delete, in a form that shares its keys with the index.

use crate::types::{Revision, Row};
use bytes::Bytes;
use std::ops::{Deref, Range};
use std::sync::Arc;

/// A key in a buffer of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedKey {
    pub(crate) buffer: Arc<[u8]>,
    pub(crate) range: Range<u32>,
}

impl SharedKey {
    pub(crate) fn whole(buffer: Arc<[u8]>) -> SharedKey {
        let range = 0..buffer.len() as u32;
        SharedKey { buffer, range }
    }

    /// The key as a value of its own. A key that has a buffer to itself is not copied.
    pub fn into_bytes(self) -> Bytes {
        if self.range.len() == self.buffer.len() {
            return Bytes::from_owner(self.buffer);
        }
        Bytes::copy_from_slice(&self)
    }
}

impl Deref for SharedKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.buffer[self.range.start as usize..self.range.end as usize]
    }
}

/// Deletions with consecutive revisions in one transaction. Each takes 12 bytes, where a [`Row`]
/// would take 120 and a copy of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstones {
    first: Revision,
    buffers: Vec<Arc<[u8]>>,
    /// For each deletion, the position of its buffer and that of its key in the buffer.
    keys: Vec<(u32, Range<u32>)>,
}

impl Tombstones {
    /// Adds a deletion to the last of `all`, or begins a new one if it does not follow that.
    pub fn push(all: &mut Vec<Tombstones>, revision: Revision, key: SharedKey) {
        let follows = |last: &&mut Tombstones| last.revision(last.keys.len()) == revision;
        let Some(last) = all.last_mut().filter(follows) else {
            all.push(Tombstones {
                first: revision,
                buffers: vec![key.buffer],
                keys: vec![(0, key.range)],
            });
            return;
        };
        let is_same = |buffer| Arc::ptr_eq(buffer, &key.buffer);
        if !last.buffers.last().is_some_and(is_same) {
            last.buffers.push(key.buffer);
        }
        last.keys.push((last.buffers.len() as u32 - 1, key.range));
    }

    /// The number of deletions. It is at least 1.
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// The total length of the keys.
    pub fn key_bytes(&self) -> usize {
        self.keys.iter().map(|(_, range)| range.len()).sum()
    }

    /// Its memory, without the keys.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&self.keys[..]) + size_of_val(&self.buffers[..])
    }

    fn revision(&self, position: usize) -> Revision {
        Revision {
            main: self.first.main,
            sub: self.first.sub + position as u32,
        }
    }

    /// The positions of the deletions from `from` through transaction `through_main`.
    pub(crate) fn positions(&self, from: Revision, through_main: i64) -> Range<usize> {
        if !(from.main..=through_main).contains(&self.first.main) {
            return 0..0;
        }
        let skipped = from.max(self.first).sub - self.first.sub;
        skipped as usize..self.keys.len()
    }

    /// The row at a position below [`Tombstones::count`].
    pub(crate) fn row(&self, position: usize) -> Row {
        let (buffer, range) = &self.keys[position];
        let key = SharedKey {
            buffer: self.buffers[*buffer as usize].clone(),
            range: range.clone(),
        };
        Row::tombstone(self.revision(position), key.into_bytes())
    }

    /// The row of this revision, if it is one of these.
    pub(crate) fn find(&self, revision: Revision) -> Option<Row> {
        let position = self.positions(revision, revision.main).next()?;
        (self.revision(position) == revision).then(|| self.row(position))
    }
}
