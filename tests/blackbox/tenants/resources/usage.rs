//! What a process uses, according to `/proc`.

use holdfast_harness::rss_bytes;
use std::fs::{self, DirEntry};
use std::time::{Duration, Instant};

/// A process that is still busy after this time is measured anyway.
const BUSY_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) memory_bytes: u64,
    pub(super) sockets: u64,
    /// All other descriptors.
    pub(super) files: u64,
    pub(super) threads: u64,
}

fn entries(pid: u32, folder: &str) -> impl Iterator<Item = DirEntry> {
    let entries = fs::read_dir(format!("/proc/{pid}/{folder}"));
    entries.expect("the server runs").flatten()
}

impl Usage {
    /// Measures once no thread has work.
    pub(super) async fn when_idle(pid: u32) -> Usage {
        let runs = |thread: DirEntry| {
            fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") R "))
        };
        let started_at = Instant::now();
        while entries(pid, "task").any(runs) && started_at.elapsed() < BUSY_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let targets = entries(pid, "fd").filter_map(|entry| fs::read_link(entry.path()).ok());
        let (sockets, files): (Vec<_>, Vec<_>) =
            targets.partition(|target| target.to_string_lossy().starts_with("socket:"));
        Usage {
            memory_bytes: rss_bytes(pid),
            sockets: sockets.len() as u64,
            files: files.len() as u64,
            threads: entries(pid, "task").count() as u64,
        }
    }
}
