//! How far a backup has been read.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts the bytes that were read, for another thread to show.
#[derive(Debug, Default)]
pub struct Progress {
    read_bytes: AtomicU64,
    file_bytes: AtomicU64,
}

impl Progress {
    pub(crate) fn add(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn begin(&self, file_bytes: u64) {
        self.read_bytes.store(0, Relaxed);
        self.file_bytes.store(file_bytes, Relaxed);
    }

    /// The bytes of keys and values that the current pass has read, and an upper bound for them.
    pub fn get(&self) -> (u64, u64) {
        (self.read_bytes.load(Relaxed), self.file_bytes.load(Relaxed))
    }
}
