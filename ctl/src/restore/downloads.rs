//! A directory for temporary files that does not outlive the command.

use std::{
    fs::{self, DirBuilder},
    io::ErrorKind,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use super::{Error, failed_at};

/// Removes a temporary directory when it is dropped.
pub(super) struct Downloads(PathBuf);

impl Downloads {
    /// Only chooses the name, because not every command needs the directory.
    pub(super) fn new_in(parent: &Path) -> Downloads {
        let name = format!("holdfast-downloads-{:016x}", rand::random::<u64>());
        Downloads(parent.join(name))
    }

    /// The path for [`create`].
    pub(super) fn directory(&self) -> PathBuf {
        self.0.clone()
    }
}

/// Creates the directory unless it exists.
pub(super) fn create(directory: &Path) -> Result<(), Error> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(failed_at(directory.parent().unwrap_or(directory), error))
        }
        _ => Ok(()),
    }
}

impl Drop for Downloads {
    fn drop(&mut self) {
        // An interrupted command adds files until the directory is gone.
        while fs::remove_dir_all(&self.0).is_err_and(|it| it.kind() == ErrorKind::DirectoryNotEmpty)
        {
        }
    }
}
