//! A progress bar, if stderr is a terminal.

use holdfast_backup::Progress;
use std::io::{IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// Shorter work shows no bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_COLUMNS: u64 = 40;

/// Runs `work` on this thread, and shows how far it is. The bar is erased at the end.
pub(super) fn with_progress<T>(label: &str, work: impl FnOnce(&Progress) -> T) -> T {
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
