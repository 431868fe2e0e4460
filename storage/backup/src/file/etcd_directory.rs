//! The data directory of an etcd that is not running.

use crate::file::BackupError;
use crate::file::wal::{WalCheck, WalError};
use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader};
use std::path::Path;

const DATABASE: &str = "member/snap/db";
const WAL: &str = "member/wal";

/// Opens only a regular file. A pipe or a device could block, or never end.
fn open_regular(path: &Path) -> io::Result<File> {
    match fs::metadata(path)?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("not a regular file")),
    }
}

/// Opens a database or a snapshot. bbolt locks its file, so no etcd starts on it meanwhile.
pub(crate) fn open_locked(path: &Path) -> Result<File, BackupError> {
    let file = open_regular(path)?;
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(BackupError::InUse),
        // A file system without locks cannot have a running etcd.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(file),
    }
}

pub(crate) fn open_database(directory: &Path) -> Result<File, BackupError> {
    open_locked(&directory.join(DATABASE)).map_err(|error| match error {
        BackupError::Io(error) if error.kind() == io::ErrorKind::NotFound => {
            BackupError::NoDatabase
        }
        error => error,
    })
}

/// Checks that the log has no changes after `index`, the last entry in the database.
pub(crate) fn check_wal(directory: &Path, index: u64) -> Result<(), WalError> {
    let failed = |file: &str| {
        let file = file.to_owned();
        move |source| WalError::Io { file, source }
    };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory.join(WAL)).map_err(failed(WAL))? {
        let name = entry.map_err(failed(WAL))?.file_name();
        names.extend(
            name.into_string()
                .ok()
                .filter(|name| name.ends_with(".wal")),
        );
    }
    // Names begin with a sequence number of fixed width.
    names.sort_unstable();
    let mut check = WalCheck::new(index);
    for name in names {
        let file = open_regular(&directory.join(WAL).join(&name)).map_err(failed(&name))?;
        check.read(&name, BufReader::new(file))?;
    }
    check.finish()
}
