//! Creates the key that encrypts backups. It is kept beside the keys of the CAs.

use std::path::{Path, PathBuf};

use crate::{
    durable_file::{self, PRIVATE},
    error::IssueError,
};

/// The name of the key's file.
pub const BACKUP_KEY_FILE: &str = "backup.key";

/// A random key, as a line of `--backup-key-file`.
///
/// # Errors
///
/// The system has no random numbers.
pub fn new_backup_key() -> Result<String, IssueError> {
    let mut key = [0; 32];
    aws_lc_rs::rand::fill(&mut key).map_err(|error| IssueError::Generate(error.to_string()))?;
    Ok(hex::encode(key) + "\n")
}

/// The key file in `dir`, which is created if it is missing. Even a damaged one is kept.
///
/// # Errors
///
/// The file cannot be written.
pub fn backup_key_in(dir: &Path) -> Result<PathBuf, IssueError> {
    let path = dir.join(BACKUP_KEY_FILE);
    if matches!(path.symlink_metadata(), Err(error) if error.kind() == std::io::ErrorKind::NotFound)
    {
        durable_file::write(dir, BACKUP_KEY_FILE, new_backup_key()?.as_bytes(), PRIVATE)?;
    }
    Ok(path)
}
