//! A file that gets its name only when it is complete.

use std::{
    fs::{self, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rustix::fs::{Advice, fadvise};

use crate::{Exit, Failure};

/// The file is synced after each *step* of this many bytes. A member on the same disk then waits
/// for at most one step. With the kernel's asynchronous write-back, the member's syncs waited for
/// tens of milliseconds.
const STEP_BYTES: u64 = 1 << 20;
/// The first steps are shorter, to learn how long a sync of few bytes takes.
const FIRST_STEP_BYTES: u64 = 16 << 10;
/// On slower disks, a step has this many bytes per microsecond of the fastest sync, so that most of
/// the time is still spent writing. For example, syncs of 5 ms give steps of 5 MB.
const STEP_BYTES_PER_MICROSECOND: u64 = 1_000;

/// The number of bytes between two syncs. It doubles after each sync, up to the size of a step.
struct SyncInterval {
    bytes: u64,
    fastest_sync: Duration,
}

impl SyncInterval {
    fn new() -> SyncInterval {
        SyncInterval {
            bytes: FIRST_STEP_BYTES,
            fastest_sync: Duration::MAX,
        }
    }

    fn record_sync(&mut self, time: Duration) {
        self.fastest_sync = self.fastest_sync.min(time);
        let micros = u64::try_from(self.fastest_sync.as_micros()).unwrap_or(u64::MAX);
        let max_bytes = micros.saturating_mul(STEP_BYTES_PER_MICROSECOND);
        self.bytes = self.bytes.saturating_mul(2).min(max_bytes.max(STEP_BYTES));
    }
}

/// A temporary file next to the target, deleted on drop. The target name never refers to an
/// incomplete snapshot.
pub(crate) struct PartFile {
    path: PathBuf,
    file: File,
    unsynced_bytes: u64,
    sync_interval: SyncInterval,
}

impl PartFile {
    pub(crate) fn create(target: &Path) -> Result<PartFile, Failure> {
        // A random name: another command may save to the same target, and another user could guess
        // a fixed name.
        let number = RandomState::new().hash_one(std::process::id());
        let mut path = target.as_os_str().to_owned();
        path.push(format!(".{number:016x}.part"));
        let path = PathBuf::from(path);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            // A snapshot contains all data, including secrets.
            .mode(0o600)
            .open(&path)
            .map_err(|error| interrupted(format!("could not open {} ({error})", path.display())))?;
        Ok(PartFile {
            path,
            file,
            unsynced_bytes: 0,
            sync_interval: SyncInterval::new(),
        })
    }

    /// Appends bytes, and syncs them if they complete a step.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= self.sync_interval.bytes {
            let started_at = Instant::now();
            self.file.sync_data()?;
            self.sync_interval.record_sync(started_at.elapsed());
            self.unsynced_bytes = 0;
            // In the page cache, the file would displace a member's data. This is only advice.
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        }
        Ok(())
    }

    pub(crate) fn finish(self, target: &Path) -> Result<(), Failure> {
        let failed =
            |what: &str, error: io::Error| interrupted(format!("could not {what} ({error})"));
        self.file
            .sync_all()
            .map_err(|error| failed("fsync snapshot", error))?;
        fs::rename(&self.path, target).map_err(|error| {
            let (from, to) = (self.path.display(), target.display());
            failed(&format!("rename {from} to {to}"), error)
        })?;
        // The rename is durable only after the directory is synced.
        holdfast_runtime::files::sync_parent(target)
            .map_err(|error| {
                let target = target.display();
                interrupted(format!(
                    "could not fsync the directory ({error}): {target} is complete, but a power failure may undo it"
                ))
            })
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After `finish` there is no file with this name.
        let _ = fs::remove_file(&self.path);
    }
}

fn interrupted(text: String) -> Failure {
    Failure::new(Exit::Interrupted, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The step after many syncs on a disk that needs `sync` and writes 200 MB a second.
    fn last_step(sync: Duration, first_sync: Duration) -> u64 {
        let mut sync_interval = SyncInterval::new();
        sync_interval.record_sync(first_sync);
        for _ in 0..20 {
            sync_interval.record_sync(sync + Duration::from_nanos(5 * sync_interval.bytes));
        }
        sync_interval.bytes
    }

    #[test]
    fn steps_are_short_unless_every_sync_is_slow() {
        let (fast, slow) = (Duration::from_micros(200), Duration::from_millis(10));
        assert_eq!(last_step(fast, fast), STEP_BYTES);
        assert_eq!(last_step(fast, slow), STEP_BYTES);
        assert_eq!(last_step(slow, slow), 10_000_000);
    }
}
