//! The folders `store.damaged-<n>`: stores that a start could not use, and has moved aside.

use super::errors::{DataDirError, io_error};
use super::{DataDir, create_directory};
use crate::{backend::segment_owner, types::TenantId};
use holdfast_runtime::files::{rename_synced, sync_dir};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

const PREFIX: &str = "store.damaged-";

/// A store that was moved aside.
#[derive(Debug)]
pub struct DamagedStore {
    path: PathBuf,
    /// When that happened, in Unix seconds: a renaming sets the folder's ctime.
    pub moved_at: u64,
}

impl DamagedStore {
    /// Its folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Durably removes all but the segments of these tenants, and the folder too if nothing is
    /// left. An administrator may have removed it before.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove_except(&self, tenants: &[TenantId]) -> io::Result<()> {
        if self.path.try_exists()? {
            remove_except(&self.path, tenants)?;
        }
        self.path.parent().map_or(Ok(()), sync_dir)
    }
}

/// Returns whether the file or folder is kept.
fn remove_except(path: &Path, tenants: &[TenantId]) -> io::Result<bool> {
    if !path.symlink_metadata()?.is_dir() {
        if segment_owner(path).is_some_and(|owner| tenants.contains(&owner)) {
            return Ok(true);
        }
        return fs::remove_file(path).map(|()| false);
    }
    let mut is_kept = false;
    for entry in fs::read_dir(path)? {
        is_kept |= remove_except(&entry?.path(), tenants)?;
    }
    match is_kept {
        true => sync_dir(path)?,
        false => fs::remove_dir(path)?,
    }
    Ok(is_kept)
}

impl DataDir {
    /// The stores that were moved aside.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn damaged_stores(&self) -> Result<Vec<DamagedStore>, DataDirError> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.root).map_err(io_error(&self.root))? {
            let path = entry.map_err(io_error(&self.root))?.path();
            let number = path
                .file_name()
                .and_then(|name| name.to_str()?.strip_prefix(PREFIX));
            if number.is_some_and(|number| number.parse::<u32>().is_ok()) {
                let ctime = path.symlink_metadata().map_err(io_error(&path))?.ctime();
                found.push(DamagedStore {
                    path,
                    moved_at: ctime.try_into().unwrap_or(0),
                });
            }
        }
        Ok(found)
    }

    /// Moves the closed store aside, and creates an empty folder in its place. Returns the path of
    /// the moved store.
    ///
    /// # Errors
    /// It cannot be renamed, for example because it is a mount point or a link to another disk.
    pub fn set_store_aside(&self) -> Result<PathBuf, DataDirError> {
        let store = self.store_dir();
        let mut names = (1..=u32::MAX).map(|number| self.root.join(format!("{PREFIX}{number}")));
        let aside = names
            .find(|path| !path.exists())
            .filter(|_| !store.is_symlink());
        let aside = aside.ok_or_else(|| io_error(&store)(io::ErrorKind::CrossesDevices.into()))?;
        rename_synced(&store, &aside).map_err(io_error(&store))?;
        create_directory(&store)?;
        sync_dir(&self.root).map_err(io_error(&self.root))?;
        Ok(aside)
    }
}
