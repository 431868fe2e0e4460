//! How far a backup has been read, and a progress bar.

use holdfast_state::{ROW_OVERHEAD_BYTES, TenantImage};
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

/// Counts the bytes that were read, for another thread to show.
#[derive(Debug, Default)]
pub struct Progress {
    read_bytes: AtomicU64,
    file_bytes: AtomicU64,
}

impl Progress {
    /// Counts bytes as read.
    pub fn add(&self, bytes: usize) {
        self.read_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Begins a pass over this many bytes.
    pub fn begin(&self, file_bytes: u64) {
        self.read_bytes.store(0, Relaxed);
        self.file_bytes.store(file_bytes, Relaxed);
    }

    /// Adds an image to the current pass, and counts its rows whenever they are read.
    fn follow(self: &Arc<Self>, image: &mut TenantImage) {
        self.file_bytes.fetch_add(image.counts.bytes, Relaxed);
        let progress = self.clone();
        image.map_rows(move |row| {
            progress.add(ROW_OVERHEAD_BYTES as usize + row.key.len() + row.value.len());
            Some(row)
        });
    }

    /// The bytes of keys and values that the current pass has read, and an upper bound for them.
    pub fn get(&self) -> (u64, u64) {
        (self.read_bytes.load(Relaxed), self.file_bytes.load(Relaxed))
    }
}

/// How often the bar is drawn. Work that ends sooner shows no bar.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_COLUMNS: u64 = 40;

/// Without a terminal, as in a pod's log, a line is printed this often.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows a [`Progress`] on stderr until it is dropped. A terminal's bar is erased then.
pub struct ProgressBar(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl ProgressBar {
    /// Shows nothing if no thread can be started.
    pub fn show(label: &'static str, progress: Arc<Progress>) -> ProgressBar {
        let (working, ended) = mpsc::channel();
        let thread = std::thread::Builder::new().spawn(move || draw(label, &progress, &ended));
        ProgressBar(thread.ok().map(|thread| (working, thread)))
    }

    /// Shows how many rows of these images have been read.
    pub fn of_images(label: &'static str, images: &mut [TenantImage]) -> ProgressBar {
        let progress = Arc::new(Progress::default());
        images.iter_mut().for_each(|image| progress.follow(image));
        ProgressBar::show(label, progress)
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if let Some((working, thread)) = self.0.take() {
            drop(working);
            let _ = thread.join();
        }
    }
}

/// Errors are ignored, because a closed terminal is no reason to stop.
fn draw(label: &str, progress: &Progress, ended: &mpsc::Receiver<()>) {
    let mut out = std::io::stderr();
    let is_terminal = out.is_terminal();
    let interval = if is_terminal {
        REDRAW_INTERVAL
    } else {
        LINE_INTERVAL
    };
    while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let (done, all) = progress.get();
        let all = all.max(done).max(1);
        let filled = done.saturating_mul(BAR_COLUMNS) / all;
        let (bar, width) = ("=".repeat(filled as usize), BAR_COLUMNS as usize);
        let (done, all) = (done / 1_000_000, all / 1_000_000);
        let _ = if is_terminal {
            write!(out, "\r{label} [{bar:width$}] {done} of {all} MB")
        } else {
            writeln!(out, "{label}: {done} of {all} MB")
        };
    }
    if is_terminal {
        let _ = write!(out, "\r\x1b[K");
    }
}

/// Runs `work` on this thread, with a [`ProgressBar`].
pub fn with_progress<T>(label: &'static str, work: impl FnOnce(&Progress) -> T) -> T {
    let progress = Arc::new(Progress::default());
    let _bar = ProgressBar::show(label, progress.clone());
    work(&progress)
}
