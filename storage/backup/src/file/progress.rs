//! How far a backup has been read, and a progress bar.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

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

/// How often the bar is drawn. Work that ends sooner shows no bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_COLUMNS: u64 = 40;

/// Runs `work` on this thread, and shows how far it is if stderr is a terminal.
/// The bar is erased at the end.
pub fn with_progress<T>(label: &str, work: impl FnOnce(&Progress) -> T) -> T {
    let progress = &Progress::default();
    if !std::io::stderr().is_terminal() {
        return work(progress);
    }
    let (working, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // A closed terminal is no reason to stop.
            while ended.recv_timeout(REDRAW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let (done, all) = progress.get();
                let filled = (done.saturating_mul(BAR_COLUMNS) / all.max(1)).min(BAR_COLUMNS);
                let (bar, width) = ("=".repeat(filled as usize), BAR_COLUMNS as usize);
                let (done, all) = (done / 1_000_000, all / 1_000_000);
                let _ = write!(
                    std::io::stderr(),
                    "\r{label} [{bar:width$}] {done} of {all} MB"
                );
            }
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        });
        let result = work(progress);
        drop(working);
        result
    })
}
