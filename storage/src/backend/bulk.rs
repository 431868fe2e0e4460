//! Writes rows directly to tables, past the engine's journal and buffer. Each row is written once
//! instead of twice, and fewer files are synced.

use super::{keys::row_key, persist::BatchRow};
use fjall::Keyspace;
use holdfast_threads::CpuYielder;
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::{fs::File, iter::Peekable, num::NonZeroU64, panic::resume_unwind, path::Path, thread};

/// fjall's folder for the tables of a keyspace.
const TABLES_DIR: &str = "tables";
/// Beside a running member, write-back of a table starts whenever this many bytes are new.
const SHORT_STEP_BYTES: u64 = 256 << 10;
/// The same without one. Each step costs as much as writing some hundred kilobytes.
const LONG_STEP_BYTES: u64 = 2 << 20;
/// Below the 64 MiB at which fjall continues in another file.
const TABLE_BYTES: usize = 56 << 20;
const PAGE_BYTES: u64 = 4096;

type Finish<'a> = Box<dyn FnOnce() -> Result<(), fjall::Error> + 'a>;

/// Whether these rows can be written to a table. fjall asserts their order, and a failed assertion
/// would end the process.
pub(super) fn is_table(rows: &[BatchRow]) -> bool {
    let key = |(tenant, revision, _): &BatchRow| (*tenant, *revision);
    !rows.is_empty() && rows.is_sorted_by(|a, b| key(a) < key(b))
}

/// Writes and syncs a table of rows in ascending order, and leaves CPU and disk to a running
/// member. After a crash, the table is complete or missing.
pub(super) fn write_table(
    keyspace: &Keyspace,
    rows: impl Iterator<Item = BatchRow>,
    yielder: &mut CpuYielder,
) -> Result<(), fjall::Error> {
    fill_table(keyspace, rows.inspect(|_| yielder.tick()), SHORT_STEP_BYTES)?()
}

/// Writes and syncs tables while their rows arrive, as fast as CPU and disk can. No two rows may
/// have the same tenant and revision.
pub(super) fn write_tables(
    keyspace: &Keyspace,
    rows: impl Iterator<Item = BatchRow> + Send,
) -> Result<(), fjall::Error> {
    let (rows, has_failed) = (Mutex::new(rows.peekable()), AtomicBool::new(false));
    let write = || {
        loop {
            let mut rows = rows.lock();
            if has_failed.load(Relaxed) || rows.peek().is_none() {
                return Ok(());
            }
            let filled = fill_table(keyspace, next_table(&mut rows), LONG_STEP_BYTES);
            drop(rows);
            let synced = filled.and_then(|sync| sync());
            synced.inspect_err(|_| has_failed.store(true, Relaxed))?;
        }
    };
    // Two threads take turns: one syncs its table while the other fills the next.
    thread::scope(|scope| {
        let other = thread::Builder::new().spawn_scoped(scope, write)?;
        write().and(other.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

/// Takes the next rows, as long as they are in ascending order and fit in one table.
fn next_table(
    rows: &mut Peekable<impl Iterator<Item = BatchRow>>,
) -> impl Iterator<Item = BatchRow> {
    let (mut last, mut bytes) = (None, 0);
    std::iter::from_fn(move || {
        let fits = |row: &BatchRow| bytes < TABLE_BYTES && last < Some((row.0, row.1));
        let (tenant, revision, record) = rows.next_if(fits)?;
        last = Some((tenant, revision));
        bytes += size_of::<BatchRow>() + record.len();
        Some((tenant, revision, record))
    })
}

/// Returns the function that syncs the table and adds it to the keyspace.
fn fill_table<'a>(
    keyspace: &'a Keyspace,
    rows: impl Iterator<Item = BatchRow>,
    step_bytes: u64,
) -> Result<Finish<'a>, fjall::Error> {
    let mut table = keyspace.start_ingestion()?;
    let mut behind = WriteBehind::new(keyspace.path());
    for (tenant, revision, record) in rows {
        let key = row_key(tenant, revision);
        behind.written += (key.len() + record.len()) as u64;
        table.write(key, record)?;
        if behind.written >= step_bytes {
            behind.step();
        }
    }
    Ok(Box::new(|| table.finish()))
}

/// Starts write-back while a table is still being written. Otherwise its final sync would write
/// megabytes at once and delay small syncs, such as those of the raft log. If the file is not
/// found, only this write-back is missing.
struct WriteBehind {
    file: Option<File>,
    /// Bytes written since the last write-back.
    written: u64,
    /// Write-back has started for everything before this offset.
    passed: u64,
}

impl WriteBehind {
    /// Follows the newest table.
    fn new(keyspace: &Path) -> WriteBehind {
        WriteBehind {
            file: newest_table(keyspace),
            written: 0,
            passed: 0,
        }
    }

    fn step(&mut self) {
        self.written = 0;
        let Some(file) = &self.file else { return };
        let len = file.metadata().map_or(0, |m| m.len());
        let Some(new) = NonZeroU64::new(len.saturating_sub(self.passed)) else {
            return;
        };
        // This advice on dirty pages starts their write-back without waiting, and leaves them in
        // memory.
        if fadvise(file, self.passed, Some(new), Advice::DontNeed).is_ok() {
            // The last page may grow.
            self.passed = len / PAGE_BYTES * PAGE_BYTES;
        }
    }
}

pub(super) fn newest_table(keyspace: &Path) -> Option<File> {
    let dir = keyspace.join(TABLES_DIR);
    let tables = std::fs::read_dir(&dir).ok()?;
    let newest = tables
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u64>().ok())
        .max()?;
    File::open(dir.join(newest.to_string())).ok()
}
