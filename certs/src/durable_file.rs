//! Writes files atomically: a crash leaves the old content or the new.

use std::{
    fs::{self, DirBuilder, Permissions},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use crate::error::{IssueError, Warning};

/// Mode of files that hold secrets.
pub(crate) const PRIVATE_MODE: u32 = 0o600;
/// Mode of files that anybody may read.
pub(crate) const PUBLIC_MODE: u32 = 0o644;

/// Replaces `dir/name`.
pub(crate) fn write(dir: &Path, name: &str, bytes: &[u8], mode: u32) -> Result<(), IssueError> {
    let path = dir.join(name);
    holdfast_runtime::files::replace(&path, &temporary(dir, name), bytes, mode)
        .map_err(|source| IssueError::Write { path, source })
}

/// Removes what a crash during [`write`] left behind: it may be part of a private key.
pub(crate) fn remove_leftovers(dir: &Path, names: &[&str]) -> Result<(), IssueError> {
    for name in names {
        let path = temporary(dir, name);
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
