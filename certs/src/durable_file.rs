//! Writes files atomically: a crash leaves the old content or the new.

use std::{
    fs::{self, DirBuilder, Permissions},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use crate::error::{IssueError, Warning};

/// Who may read a file. The value is its mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Only the owner: for private keys.
    Owner = 0o600,
    /// Everyone who can read the directory.
    Everyone = 0o644,
}

/// Replaces `dir/name`.
pub(crate) fn write(dir: &Path, name: &str, text: &str, access: Access) -> Result<(), IssueError> {
    let path = dir.join(name);
    holdfast_runtime::files::replace(&path, &temporary(dir, name), text.as_bytes(), access as u32)
        .map_err(|source| IssueError::Write { path, source })
}

/// Removes what a crash during [`write`] left behind: it may be part of a private key.
pub(crate) fn remove_leftovers(dir: &Path, names: &[impl AsRef<str>]) -> Result<(), IssueError> {
    for name in names {
        let path = temporary(dir, name.as_ref());
        holdfast_runtime::files::remove_if_exists(&path)
            .map_err(|source| IssueError::Write { path, source })?;
    }
    Ok(())
}

/// Creates `dir` (and its parents) if needed, accessible to its owner only. An existing one loses
/// any further permissions.
pub(crate) fn ensure_private_dir(
    dir: &Path,
    warnings: &mut Vec<Warning>,
) -> Result<(), IssueError> {
    let make = || {
        if !dir.is_dir() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            holdfast_runtime::files::sync_parent(dir)?;
        }
        Ok(())
    };
    make().map_err(|source| IssueError::Write {
        path: dir.to_owned(),
        source,
    })?;
    restrict_permissions(dir, 0o700, warnings)
}

/// Removes permissions beyond `mode`.
pub(crate) fn restrict_permissions(
    path: &Path,
    mode: u32,
    warnings: &mut Vec<Warning>,
) -> Result<(), IssueError> {
    let mut repair = || {
        let found = fs::metadata(path)?.mode() & 0o777;
        if found & !mode != 0 {
            fs::set_permissions(path, Permissions::from_mode(found & mode))?;
            warnings.push(Warning::PermissionsRepaired {
                path: path.to_owned(),
                found,
            });
        }
        Ok(())
    };
    repair().map_err(|source| IssueError::Write {
        path: path.to_owned(),
        source,
    })
}

fn temporary(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!(".{name}.tmp"))
}
