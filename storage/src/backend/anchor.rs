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
const DESCRIPTORS_DIR: &str = "/proc/self/fd";

/// The open and locked directory of a store. Every user of the store's files holds a reference, so
/// that the descriptor in their paths stays valid.
pub(super) struct DirectoryAnchor {
    directory: File,
    lock: File,
}

impl Drop for DirectoryAnchor {
    fn drop(&mut self) {
        // Closing is not enough: a child process that another thread is starting has a copy of the
        // descriptor, which holds the lock a moment longer. If unlocking fails, the lock ends with
        // that copy.
        let _ = rustix::fs::flock(&self.lock, FlockOperation::Unlock);
    }
}

impl DirectoryAnchor {
    /// Opens and locks an existing directory.
    pub(super) fn open_and_lock(dir: &Path) -> Result<Arc<DirectoryAnchor>, OpenError> {
        let directory = File::open(dir).map_err(OpenError::io(dir))?;
        let path = dir.join(LOCK_FILE);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(OpenError::io(&path))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Arc::new(DirectoryAnchor { directory, lock })),
            Err(Errno::WOULDBLOCK) => Err(OpenError::Locked {
                path: dir.to_owned(),
            }),
            Err(e) => Err(OpenError::io(path)(e.into())),
        }
    }

    /// The directory's path through its descriptor, or `dir` if there is no `/proc`.
    pub(super) fn path(&self, dir: &Path) -> PathBuf {
        let path = Path::new(DESCRIPTORS_DIR).join(self.directory.as_raw_fd().to_string());
        if path.is_dir() { path } else { dir.to_owned() }
    }
}

/// Replaces the descriptor in a path by the real directory, for messages.
pub(super) fn real_path(path: &Path) -> PathBuf {
    let Ok(rest) = path.strip_prefix(DESCRIPTORS_DIR) else {
        return path.to_owned();
    };
    let mut rest = rest.components();
    let descriptor = rest
        .next()
        .map(|number| Path::new(DESCRIPTORS_DIR).join(number));
    match descriptor.map(std::fs::read_link) {
        Some(Ok(directory)) => directory.join(rest),
        _ => path.to_owned(),
    }
}
