//! Creates the keys that encrypt backups and data directories. They are kept beside the CAs.

use std::{
    fs::File,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use crate::{
    durable_file::{self, Access},
    error::IssueError,
};

/// The file of the backup key.
pub const BACKUP_KEY_FILE: &str = "backup.key";
/// The file of the root key for encryption at rest.
pub const ENCRYPTION_KEY_FILE: &str = "encryption.key";

/// A random key, as a line of a key file.
///
/// # Errors
///
/// The system has no random numbers.
pub fn new_key_line() -> Result<String, IssueError> {
    let mut key = [0; 32];
    aws_lc_rs::rand::fill(&mut key).map_err(|error| IssueError::Generate(error.to_string()))?;
    Ok(hex::encode(key) + "\n")
}

/// Returns the path of the key file `name` in `dir`, and creates a random key there if the file is
/// missing. An existing file is never replaced, even if it is damaged.
///
/// # Errors
///
/// The file cannot be written, or [`require_for_data`] fails.
pub fn key_in(dir: &Path, name: &str, data: Option<&Path>) -> Result<PathBuf, IssueError> {
    let path = dir.join(name);
    require_for_data(&path, data)?;
    // Lock the directory, so that a concurrent first start cannot replace a key that is in use.
    let _lock = File::open(dir)
        .and_then(|file| file.lock().map(|()| file))
        .map_err(|source| IssueError::Write {
            path: path.clone(),
            source,
        })?;
    if is_missing(&path) {
        durable_file::write(dir, name, &new_key_line()?, Access::Owner)?;
    }
    Ok(path)
}

/// [`key_in`] for the backup key of a new cluster.
///
/// # Errors
///
/// The file cannot be written.
pub fn backup_key_in(dir: &Path) -> Result<PathBuf, IssueError> {
    key_in(dir, BACKUP_KEY_FILE, None)
}

/// Fails if `file` is missing although the data directory `data` has used it. Generating a new key
/// or CA would hide the loss, and would not fit the existing data.
///
/// # Errors
///
/// There is such a directory, and `file` is missing.
pub fn require_for_data(file: &Path, data: Option<&Path>) -> Result<(), IssueError> {
    match data {
        Some(data) if is_missing(file) => Err(IssueError::Lost {
            path: file.to_owned(),
            data: data.to_owned(),
        }),
        _ => Ok(()),
    }
}

fn is_missing(path: &Path) -> bool {
    matches!(path.symlink_metadata(), Err(error) if error.kind() == ErrorKind::NotFound)
}
