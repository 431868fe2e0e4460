//! A directory for decrypted backups that does not outlive the command.

use super::{CommandError, failed_at};
use crate::lifecycle::EarlyStop;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

/// It is removed when this is dropped, and at SIGINT, SIGTERM or SIGHUP.
pub(super) struct Downloads {
    directory: TempDir,
    _at_signal: EarlyStop,
}

impl Downloads {
    pub(super) fn new_in(parent: &Path) -> Result<Downloads, CommandError> {
        let directory = tempfile::Builder::new()
            .prefix("holdfast-downloads-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)
            .map_err(|error| failed_at(parent, error))?;
        let path = directory.path().to_owned();
        let at_signal = EarlyStop::after(!holdfast_terminal::ignores_hangup(), move || {
            // The command adds files until the directory is gone.
            while fs::remove_dir_all(&path).is_err_and(|e| e.kind() == ErrorKind::DirectoryNotEmpty)
            {
            }
            1
        });
        Ok(Downloads {
            directory,
            _at_signal: at_signal.map_err(|error| failed_at(parent, error))?,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }
}
