//! Counts a tenant's stored and reserved bytes for its quotas, in total and by *writer*: the user
//! who has put a row.

use crate::kv::bounds::row_bytes;
use holdfast_storage::Row;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Bytes by [`Caller::writer`]. No entry is 0, so each stands for at least one row or command.
#[derive(Debug, Default)]
pub(super) struct BytesByWriter(pub(super) BTreeMap<u64, u64>);

impl BytesByWriter {
    pub(super) fn get(&self, writer: u64) -> u64 {
        self.0.get(&writer).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, writer: u64, bytes: u64) {
        if bytes > 0 {
            *self.0.entry(writer).or_default() += bytes;
        }
    }

    pub(super) fn remove(&mut self, writer: u64, bytes: u64) {
        match self.get(writer).saturating_sub(bytes) {
            0 => self.0.remove(&writer),
            rest => self.0.insert(writer, rest),
        };
    }
}

/// The logical size of rows, in total and by writer.
#[derive(Debug, Default)]
pub struct RowBytes {
    /// Bytes of all rows.
    pub total: u64,
    pub(crate) longest_key: usize,
    by_writer: BytesByWriter,
}

impl RowBytes {
    /// Counts a row of this size.
    pub fn add(&mut self, writer: u64, bytes: u64) {
        self.total += bytes;
        if writer != 0 {
            self.by_writer.add(writer, bytes);
        }
    }

    /// Counts a row.
    pub fn add_row(&mut self, row: &Row) {
        self.add(row.writer, row_bytes(row));
    }
}

impl<'a> FromIterator<&'a Row> for RowBytes {
    fn from_iter<I: IntoIterator<Item = &'a Row>>(rows: I) -> RowBytes {
        let mut bytes = RowBytes::default();
        rows.into_iter().for_each(|row| bytes.add_row(row));
        bytes
    }
}

/// The space that the writers of a tenant have used and reserved.
#[derive(Default)]
pub(crate) struct Space {
    /// The logical size of the rows that are not pruned.
    pub(super) bytes: AtomicU64,
    /// New keys of commands in the log, if keys are limited.
    pub(super) reserved_keys: AtomicU64,
    /// The bytes of keys that commands in flight may add, if those are limited.
    pub(super) reserved_key_bytes: AtomicU64,
    /// The bytes of keys in the parts of the latest rollback that this process has applied.
    pub(super) staged_key_bytes: AtomicU64,
    /// See [`crate::Tenant::permits_write_before_compaction`].
    pub(super) permitted_write_at: AtomicU64,
    /// The bytes of the rows that are not pruned, by writer.
    pub(super) stored: Mutex<BytesByWriter>,
    /// The bytes that this member's commands in flight have reserved.
    pub(super) reserved: AtomicU64,
    /// An upper bound for the length of the tenant's keys.
    pub(crate) longest_key: AtomicUsize,
    /// The part of `reserved` that is also counted by writer: commands near the tenant's quota, and
    /// those of users with a quota. Locked before `stored`.
    pub(super) reserved_by_writer: Mutex<BytesByWriter>,
}

impl Space {
    /// Exchanges the stored sizes with those of a newly read state. Reservations are kept.
    pub(crate) fn swap(&self, stored: &mut RowBytes) {
        stored.total = self.bytes.swap(stored.total, Ordering::Relaxed);
        self.longest_key
            .store(stored.longest_key, Ordering::Relaxed);
        std::mem::swap(&mut *self.stored.lock(), &mut stored.by_writer);
    }

    pub(crate) fn add(&self, rows: &[Row], bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let longest = rows.iter().map(|row| row.key.len()).max();
        self.longest_key
            .fetch_max(longest.unwrap_or(0), Ordering::Relaxed);
        let mut stored = self.stored.lock();
        for row in rows.iter().filter(|row| row.writer != 0) {
            stored.add(row.writer, row_bytes(row));
        }
    }

    pub(crate) fn remove(&self, pruned: &RowBytes) {
        let rest = |size: u64| Some(size.saturating_sub(pruned.total));
        let _ = self
            .bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, rest);
        let mut stored = self.stored.lock();
        for (writer, bytes) in &pruned.by_writer.0 {
            stored.remove(*writer, *bytes);
        }
    }
}
