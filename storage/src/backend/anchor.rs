//! Holds the store's directory open and locked. Its files are found by path, but the directory
//! may be moved, or another disk mounted over it, while the process runs. The path would then lead
//! to files of another process. So all paths begin at the open descriptor (`/proc/self/fd/<n>`).

use super::errors::OpenError;
use rustix::{fs::FlockOperation, io::Errno};
use std::{
    fs::{File, OpenOptions},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::Arc,
};

const LOCK_FILE: &str = "store.lock";
const DESCRIPTORS: &str = "/proc/self/fd";

/// Exists as long as anything can use the files.
pub(super) struct Anchor {
    directory: File,
    lock: File,
}

impl Drop for Anchor {
    fn drop(&mut self) {
        // Closing is not enough: a child process that another thread is starting has a copy of the
        // descriptor, which holds the lock a moment longer. If unlocking fails, the lock ends with
        // that copy.
        let _ = rustix::fs::flock(&self.lock, FlockOperation::Unlock);
    }
}

impl Anchor {
    /// Opens and locks an existing directory.
    pub(super) fn take(dir: &Path) -> Result<Arc<Anchor>, OpenError> {
        let directory = File::open(dir).map_err(OpenError::io(dir))?;
        let path = dir.join(LOCK_FILE);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(OpenError::io(&path))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Arc::new(Anchor { directory, lock })),
            Err(Errno::WOULDBLOCK) => Err(OpenError::Locked {
                path: dir.to_owned(),
            }),
            Err(e) => Err(OpenError::io(path)(e.into())),
        }
    }

    /// The directory's path through its descriptor, or `dir` if there is no `/proc`.
    pub(super) fn path(&self, dir: &Path) -> PathBuf {
        let path = Path::new(DESCRIPTORS).join(self.directory.as_raw_fd().to_string());
        if path.is_dir() { path } else { dir.to_owned() }
    }
}

/// Replaces the descriptor in a path by the real directory, for messages.
pub(super) fn shown(path: &Path) -> PathBuf {
    let Ok(rest) = path.strip_prefix(DESCRIPTORS) else {
        return path.to_owned();
    };
    let mut rest = rest.components();
    let descriptor = rest
        .next()
        .map(|number| Path::new(DESCRIPTORS).join(number));
    match descriptor.map(std::fs::read_link) {
        Some(Ok(directory)) => directory.join(rest),
        _ => path.to_owned(),
    }
}
