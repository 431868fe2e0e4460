//! A directory for temporary files that does not outlive the command.

use crate::lifecycle::EarlyStop;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The directory cannot be created.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}", .0.display(), .1)]
pub(crate) struct DownloadsError(PathBuf, std::io::Error);

/// A temporary directory, which is removed on drop, and at SIGINT, SIGTERM or SIGHUP.
pub(super) struct Downloads {
    directory: TempDir,
    _signal_cleanup: EarlyStop,
}

impl Downloads {
    pub(super) fn new_in(parent: &Path) -> Result<Downloads, DownloadsError> {
        let failed = |error| DownloadsError(parent.to_owned(), error);
        let directory = tempfile::Builder::new()
            .prefix("holdfast-downloads-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)
            .map_err(failed)?;
        let path = directory.path().to_owned();
        let signal_cleanup =
            EarlyStop::after(!holdfast_runtime::terminal::ignores_hangup(), move || {
                // The command adds files until the directory is gone.
                while fs::remove_dir_all(&path)
                    .is_err_and(|e| e.kind() == ErrorKind::DirectoryNotEmpty)
                {}
                // The exit status of the process.
                1
            });
        Ok(Downloads {
            directory,
            _signal_cleanup: signal_cleanup.map_err(failed)?,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }
}
