//! Syncs the store's files in small steps while they grow, like RocksDB's `bytes_per_sync`.
//!
//! fjall syncs a journal or table of many megabytes at once. On the same disk, the log's syncs then
//! wait for tens of milliseconds. Nothing here is needed for durability.

use super::manifests::TABLES_DIR;
use super::{Engine, Store, Writer};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Unsynced bytes at which a file is synced.
const STEP_BYTES: u64 = 256 << 10;
/// A file that has not grown by a step for this long counts as complete.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The queue of the engine's worker is not visible. It counts as empty if the worker is found idle so
/// many times in a row.
const IDLE_POLLS: u8 = 2;

/// What is known about the store's files. Only for the persister thread.
#[derive(Debug, Default)]
pub struct Writeback {
    journal_bytes: u64,
    /// Calls of [`Writeback::sync_tables`] that are still due if the engine's worker stays idle.
    polls_left: u8,
    /// For each directory of tables: when it was last changed, and the number of its next table.
    directories: HashMap<PathBuf, (SystemTime, u64)>,
    /// The tables that may still grow: their synced length, and when they had it.
    growing: Vec<(PathBuf, u64, Instant)>,
}

impl Writeback {
    /// Counts bytes that [`Store::persist`] has moved. If the journal cannot be synced, the store
    /// stops, and its next write or checkpoint reports why.
    pub fn persisted(&mut self, store: &Store, bytes: usize) {
        self.journal_bytes += bytes as u64;
        self.polls_left = IDLE_POLLS;
        if self.journal_bytes >= STEP_BYTES
            && let Writer::Fjall(writer) = &mut store.persister.lock().writer
        {
            self.journal_bytes = 0;
            let _ = writer.sync_journal();
        }
    }

    /// Whether tables may be written now. [`Writeback::sync_tables`] should then be called every
    /// millisecond.
    pub fn is_active(&self) -> bool {
        self.polls_left > 0
    }

    /// Syncs the tables that have grown. Errors are left to fjall: it has opened each table
    /// earlier, so the kernel also reports them to its descriptor.
    pub fn sync_tables(&mut self, store: &Store) {
        self.polls_left = self.polls_left.saturating_sub(1);
        if let Engine::Fjall(engine) = store.staged.engine() {
            if !engine.is_worker_idle() {
                self.polls_left = IDLE_POLLS;
            }
            for keyspace in [&engine.rows, &engine.meta] {
                let _ = self.find_new(&keyspace.path().join(TABLES_DIR));
            }
        }
        self.growing.retain_mut(|(path, synced, at)| {
            let length = fs::metadata(&path).map_or(0, |file| file.len());
            if length >= *synced + STEP_BYTES {
                let _ = File::open(path).and_then(|file| file.sync_data());
                (*synced, *at) = (length, Instant::now());
            }
            at.elapsed() < QUIET_TIME
        });
    }

    /// Tables are named by ascending numbers.
    fn find_new(&mut self, directory: &Path) -> io::Result<()> {
        let changed = fs::metadata(directory)?.modified()?;
        let known = self.directories.get(directory).copied();
        if known.is_some_and(|(before, _)| before == changed) {
            return Ok(());
        }
        let mut next = 0;
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name();
            let Some(number) = name.to_str().and_then(|name| name.parse::<u64>().ok()) else {
                continue;
            };
            next = next.max(number.saturating_add(1));
            if known.is_some_and(|(_, first_new)| number >= first_new) {
                self.growing.push((directory.join(name), 0, Instant::now()));
            }
        }
        self.directories
            .insert(directory.to_owned(), (changed, next));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::tests::small;

    /// Fails if fjall changes where it keeps tables, or how it names them.
    #[test]
    fn a_new_table_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(&directory.path().join("store"), small()).unwrap();
        let Engine::Fjall(engine) = store.staged.engine() else {
            unreachable!()
        };
        let mut writeback = Writeback::default();
        writeback.sync_tables(&store);
        // The time of the directory may be too coarse to show the change.
        for (changed, _) in writeback.directories.values_mut() {
            *changed = SystemTime::UNIX_EPOCH;
        }
        engine.rows.insert("key", "value").unwrap();
        engine.rows.rotate_memtable_and_wait().unwrap();
        writeback.sync_tables(&store);
        assert_eq!(writeback.growing.len(), 1);
    }
}
