//! The locks that keep a second process away from a data directory.
//!
//! The lock is a `flock` on the directory itself. A lock on a file in it is not enough: someone may
//! delete the file as stale. The next process would then lock a new file of that name while the
//! first one still writes. The file `LOCK` is locked as well, because network file systems may
//! limit directory locks to one machine.

use super::errors::{DataDirError, io_error};
use rustix::{fs::FlockOperation, io::Errno};
use std::{
    fs::{File, OpenOptions},
    io::{Read, Seek, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
};

const LOCK_FILE: &str = "LOCK";

/// A locked file or directory. Its descriptor is closed in processes that this one starts
/// (close-on-exec, as std opens all files).
#[derive(Debug)]
pub(crate) struct Lock(pub(super) File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a child process that another thread is starting has a copy of the
        // descriptor, which holds the lock a moment longer. If unlocking fails, the lock ends with
        // that copy.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

/// The locks of one data directory. They end when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Locks(pub(super) Vec<Lock>);

impl Locks {
    /// Locks a directory, and the file in it that names this process. Returns a warning if only the
    /// file could be locked.
    pub(super) fn take(&mut self, dir: &Path) -> Result<Option<String>, DataDirError> {
        let warning = match lock_directory(dir)? {
            Ok(lock) => {
                self.0.push(lock);
                None
            }
            Err(error) => Some(format!(
                "the file system of {} does not lock directories ({error}): only the file {LOCK_FILE} in it keeps a second process away. \
                 Never remove that file while a node runs",
                dir.display()
            )),
        };
        self.0.push(lock_file(dir)?);
        Ok(warning)
    }

    /// Locks a directory inside a locked one. It may be a link to another node's directory, or
    /// another node may use it as its `--wal-dir`. If directories cannot be locked, the outer one
    /// has already caused the warning.
    pub(super) fn lock_inner(&mut self, dir: &Path) -> Result<(), DataDirError> {
        if let Ok(lock) = lock_directory(dir)? {
            self.0.push(lock);
        }
        Ok(())
    }
}

/// Locks the directory itself. The inner error means that the file system does not support locks on
/// directories.
pub(crate) fn lock_directory(dir: &Path) -> Result<Result<Lock, Errno>, DataDirError> {
    let directory = File::open(dir).map_err(io_error(dir))?;
    match rustix::fs::flock(&directory, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Ok(Lock(directory))),
        Err(Errno::WOULDBLOCK) => Err(DataDirError::InUse {
            path: dir.to_owned(),
            pid: pid_of_lock_holder(&directory)
                .or_else(|| pid_in_file(File::open(dir.join(LOCK_FILE)).ok()?)),
        }),
        Err(error) => Ok(Err(error)),
    }
}

/// Locks the file in the directory that names this process, and writes the process id into it.
fn lock_file(dir: &Path) -> Result<Lock, DataDirError> {
    let path = dir.join(LOCK_FILE);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(io_error(&path))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => {
            return Err(DataDirError::InUse {
                path: dir.to_owned(),
                pid: pid_in_file(file),
            });
        }
        Err(e) => return Err(io_error(&path)(e.into())),
    }
    let mut put_pid = || {
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())
    };
    match put_pid() {
        // A startup on a full disk can free space. The lock holds without the id.
        Err(e) if !crate::disk::is_disk_full(&e) => Err(io_error(&path)(e)),
        _ => Ok(Lock(file)),
    }
}

/// The process id in a lock file, `None` if the holder has not written it yet.
fn pid_in_file(file: File) -> Option<u32> {
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

/// The process that holds the lock on a file, from `/proc/locks`. `None` on other systems than
/// Linux, or if the holder is in another container.
fn pid_of_lock_holder(file: &File) -> Option<u32> {
    let metadata = file.metadata().ok()?;
    let (device, inode) = (metadata.dev(), metadata.ino());
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let file_id = format!("{major:02x}:{minor:02x}:{inode}");
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    locks.lines().find_map(|line| {
        // "7: FLOCK  ADVISORY  WRITE 4711 fe:00:1234 0 EOF"
        let fields: Vec<&str> = line.split_whitespace().collect();
        match fields[..] {
            [_, "FLOCK", _, _, pid, at, ..] if at == file_id => pid.parse().ok(),
            _ => None,
        }
    })
}
