//! Probes that time disk syncs and linearizable reads, so that the health of a member is measured
//! even without clients.

use crate::Node;
use holdfast_peer::health::Stopwatch;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PROBE_FILE: &str = "sync-probe";
/// A whole block, so that no write needs a read.
const PROBE_BYTES: usize = 4096;

/// Syncs a file in `folder` once per `interval`, until the result is dropped. The thread is never
/// joined, because it may hang.
pub(super) fn probe_disk(
    thread_name: &str,
    folder: &Path,
    interval: Duration,
) -> io::Result<Arc<Stopwatch>> {
    let stopwatch = Arc::new(Stopwatch::default());
    let (shared, path) = (Arc::downgrade(&stopwatch), folder.join(PROBE_FILE));
    let mut file = None;
    std::thread::Builder::new()
        .name(thread_name.to_owned())
        .spawn(move || {
            while let Some(stopwatch) = shared.upgrade() {
                let started_at = Instant::now();
                stopwatch.start(started_at);
                // The log and the store handle full and failing disks. Only the time counts here.
                if let Err(error) = write_and_sync(&path, &mut file) {
                    tracing::debug!(%error, path = %path.display(), "cannot probe a disk");
                }
                stopwatch.stop();
                std::thread::sleep(interval.saturating_sub(started_at.elapsed()));
            }
        })?;
    Ok(stopwatch)
}

fn write_and_sync(path: &Path, open_file: &mut Option<File>) -> io::Result<()> {
    let file = match open_file {
        Some(file) => file,
        None => {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(path)?;
            // Unlink the open file, so that it is no part of the data directory's format.
            fs::remove_file(path)?;
            open_file.insert(file)
        }
    };
    file.write_all_at(&[1; PROBE_BYTES], 0)?;
    file.sync_data()
}

/// Times a linearizable read once per `interval`. After a failed read, the stopwatch keeps running.
/// Never returns.
pub(super) async fn probe_reads(node: &Node, stopwatch: &Stopwatch, interval: Duration) {
    loop {
        stopwatch.start(Instant::now());
        if node.raft.read_index().await.is_ok() {
            stopwatch.stop();
        }
        tokio::time::sleep(interval).await;
    }
}
