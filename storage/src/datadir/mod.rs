//! The data directory: created, checked and locked before anything in it is opened.
//!
//! ```text
//! <data dir>/           0700, owned by the user that runs the node; it, log/ and store/ are locked
//!                       (flock) while a node runs
//!   FORMAT              version of this layout, which follows the cluster's format level
//!   LOCK                names the node's process, and is locked, too
//!   identity            which member of which cluster this is
//!   log/                the raft log (or the directory given as the log's own)
//!   store/              the rows (crate::backend)
//!   snap/               snapshots being received or written
//! ```

mod checks;
mod damaged_stores;
mod errors;
mod format;
mod identity;
mod locks;
mod peers_file;
#[cfg(test)]
mod tests;

pub(crate) use checks::refuse_failed_conversion;
pub use damaged_stores::DamagedStore;
pub use errors::{DataDirError, InspectError};
pub use identity::{Identity, IdentityError, Profile};
pub use peers_file::PeersFile;

use crate::disk::{Disk, RealDisk};
use crate::level::OLDEST_LEVEL;
use crate::log::is_log_file;
use errors::io_error;
use format::read_level;
pub(crate) use format::{FORMAT_FILE, stored_level, write_level};
use locks::Locks;
pub(crate) use locks::lock_directory;
use std::{
    ffi::OsStr,
    fs::File,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{DirBuilderExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

/// Names the log's directory if it is not `log/`. Otherwise a start without `--wal-dir` would
/// create an empty log.
pub(crate) const LOG_DIR_FILE: &str = "log-dir";
pub(crate) const IDENTITY_FILE: &str = "identity";
/// Exists from a start with `--force-new-cluster` until the next start without it.
const FORCED_FILE: &str = "forced";
/// Exists while a backup is restored.
pub(crate) const RESTORING_FILE: &str = "restoring";

/// An open data directory. Dropping it releases its locks.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    log: PathBuf,
    warnings: Vec<String>,
    /// Device and inode of the directory and of the log's directory. Disks that were prepared alike
    /// have equal inodes, so the device is needed, too.
    file_ids: [(u64, u64); 2],
    _locks: Locks,
}

impl DataDir {
    /// Whether a member was created here. Changes nothing. [`DataDir::open`] may still refuse the
    /// directory.
    pub fn has_member(path: &Path) -> bool {
        path.join(IDENTITY_FILE).exists()
    }

    /// The folders that [`DataDir::open`] may create in `path`.
    pub fn folders(path: &Path) -> [PathBuf; 3] {
        ["log", "store", "snap"].map(|name| path.join(name))
    }

    /// Creates a directory for data or the log if it is missing, and makes its name durable. For a
    /// process that gives up access to the parents before it calls [`DataDir::open`].
    ///
    /// # Errors
    /// The path is not a directory, or cannot be created or synced.
    pub fn create_empty(path: &Path) -> Result<(), DataDirError> {
        create_directory(path)?;
        sync_parents(path)
    }

    /// Whether another process uses the directory. Changes nothing.
    ///
    /// # Errors
    /// [`DataDirError::InUse`] with the id of that process.
    pub fn check_free(path: &Path) -> Result<(), DataDirError> {
        if Self::has_member(path) {
            // The lock is released immediately.
            drop(lock_directory(path)?);
        }
        Ok(())
    }

    /// Checks the version of the directory, if it has one. Changes nothing.
    ///
    /// # Errors
    /// This program does not know the version, or cannot read it.
    pub fn check_format(path: &Path) -> Result<(), DataDirError> {
        read_level(path).map(drop)
    }

    /// Returns the member's identity and the directory of its raft log. Changes nothing.
    ///
    /// # Errors
    /// The directory is in use, belongs to no member, or cannot be read.
    pub fn inspect(path: &Path) -> Result<(Identity, PathBuf), InspectError> {
        Self::check_free(path)?;
        Self::check_format(path)?;
        let identity = Identity::read(&path.join(IDENTITY_FILE))?;
        let identity = identity.ok_or_else(|| InspectError::NoIdentity {
            path: path.to_owned(),
        })?;
        let log = known_log_dir(path)?.unwrap_or_else(|| path.join("log"));
        Ok((identity, log))
    }

    /// Opens and locks `path`, creating it (and its parents) with mode 0700 if it is missing.
    /// `wal_dir` is the raft log's directory if it is not `log/` (etcd's `--wal-dir`). It must
    /// never change for this data directory.
    ///
    /// Permissions of group and others are removed, with a warning (see [`DataDir::warnings`]).
    ///
    /// # Errors
    /// See [`DataDirError`]. A directory that is not a data directory is then unchanged.
    pub fn open(path: &Path, wal_dir: Option<&Path>) -> Result<DataDir, DataDirError> {
        Self::open_with(path, wal_dir, false)
    }

    /// Like [`DataDir::open`], but a new directory may have unrelated files. Scripts such as
    /// Bitnami's save the output of `member add` there.
    ///
    /// # Errors
    /// As for [`DataDir::open`].
    pub fn open_among_files(path: &Path, wal_dir: Option<&Path>) -> Result<DataDir, DataDirError> {
        Self::open_with(path, wal_dir, true)
    }

    fn open_with(
        path: &Path,
        wal_dir: Option<&Path>,
        accepts_files: bool,
    ) -> Result<DataDir, DataDirError> {
        let mut warnings = Vec::new();
        create_directory(path)?;
        checks::refuse_etcd(path, known_log_dir(path)?.as_deref().or(wal_dir))?;
        warnings.extend(checks::check_owner(path)?);
        let formatted = exists(&path.join(FORMAT_FILE))?;
        if !formatted {
            checks::refuse_foreign(path, wal_dir, accepts_files)?;
        }
        let found = read_level(path)?;
        warnings.extend(checks::repair_mode(path)?);
        // Lock before reading or repairing anything: a second process must not touch what the first
        // one writes.
        let mut locks = Locks::default();
        warnings.extend(locks.take(path)?);
        if found.is_none() {
            checks::refuse_data_without_format(path)?;
            sync_parents(path)?;
            write_level(path, OLDEST_LEVEL)?;
        }
        let log = match wal_dir {
            Some(dir) => {
                create_directory(dir)?;
                warnings.extend(checks::check_owner(dir)?);
                checks::refuse_shared(dir)?;
                warnings.extend(checks::repair_mode(dir)?);
                warnings.extend(locks.take(dir)?);
                if !DataDir::has_member(path) {
                    sync_parents(dir)?;
                }
                absolute(dir)?
            }
            None => absolute(&path.join("log"))?,
        };
        remember_log_dir(path, wal_dir.map(|_| log.as_path()))?;
        for sub in [&log, &path.join("store"), &path.join("snap")] {
            create_directory(sub)?;
            warnings.extend(checks::check_owner(sub)?);
            warnings.extend(checks::repair_mode(sub)?);
        }
        if wal_dir.is_none() {
            locks.lock_inner(&log)?;
        }
        locks.lock_inner(&path.join("store"))?;
        let file_ids = [file_id(path)?, file_id(&log)?];
        Ok(DataDir {
            root: path.to_owned(),
            log,
            warnings,
            file_ids,
            _locks: locks,
        })
    }

    /// Checks that directory and log are still the ones that were opened. If another directory has
    /// taken their place, this process must stop, because the files at that path belong to another
    /// node.
    ///
    /// # Errors
    /// [`DataDirError::Moved`].
    pub fn check_in_place(&self) -> Result<(), DataDirError> {
        for (path, opened) in [&self.root, &self.log].into_iter().zip(self.file_ids) {
            let is_other = match path.metadata() {
                Ok(found) => (found.dev(), found.ino()) != opened,
                // Any other error may be temporary.
                Err(error) => error.kind() == std::io::ErrorKind::NotFound,
            };
            if is_other {
                return Err(DataDirError::Moved { path: path.clone() });
            }
        }
        Ok(())
    }

    /// What was repaired while opening, one sentence each.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory of the raft log.
    pub fn log_dir(&self) -> &Path {
        &self.log
    }

    /// The directory of the rows.
    pub fn store_dir(&self) -> PathBuf {
        self.root.join("store")
    }

    /// The directory in which snapshots are received and written.
    pub fn snap_dir(&self) -> PathBuf {
        self.root.join("snap")
    }

    /// Whether the raft log or the store has files. An interrupted first start or restore leaves
    /// them without an identity.
    ///
    /// # Errors
    /// One of the two directories cannot be read.
    pub fn has_log_or_store(&self) -> Result<bool, DataDirError> {
        let names = |path: &Path| {
            let listed = RealDisk::open(path).and_then(|disk| disk.list());
            listed.map_err(io_error(path))
        };
        // Either directory may be the root of a file system, with `lost+found`.
        let is_store_file = |name: &str| name.starts_with("generation") || name == "current";
        Ok(names(&self.log)?.iter().any(|name| is_log_file(name))
            || names(&self.store_dir())?
                .iter()
                .any(|name| is_store_file(name)))
    }

    /// The identity of this member; `None` before the first startup is complete.
    ///
    /// # Errors
    /// [`IdentityError`] if the file cannot be read or is damaged.
    pub fn identity(&self) -> Result<Option<Identity>, IdentityError> {
        Identity::read(&self.root.join(IDENTITY_FILE))
    }

    /// Whether an earlier start with `--force-new-cluster` made this member the only one of its
    /// cluster, and no start without that flag followed.
    pub fn was_forced(&self) -> bool {
        self.root.join(FORCED_FILE).exists()
    }

    /// Records a start with `--force-new-cluster`, or removes that record, so that the flag works
    /// again.
    ///
    /// # Errors
    /// The file cannot be written or removed.
    pub fn set_forced(&self, was_forced: bool) -> Result<(), DataDirError> {
        self.set_marker_file(FORCED_FILE, was_forced)
    }

    /// Whether the restore of a backup has begun here. Unless there is an identity, it has not
    /// ended.
    pub fn is_restoring(&self) -> bool {
        self.root.join(RESTORING_FILE).exists()
    }

    /// Records the beginning of a restore, or removes that record.
    ///
    /// # Errors
    /// The file cannot be written or removed.
    pub fn set_restoring(&self, is_restoring: bool) -> Result<(), DataDirError> {
        self.set_marker_file(RESTORING_FILE, is_restoring)
    }

    /// Removes the identity, if there is one, after a restore has failed.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn remove_identity(&self) -> Result<(), DataDirError> {
        self.remove_file(IDENTITY_FILE)
    }

    fn set_marker_file(&self, name: &str, is_set: bool) -> Result<(), DataDirError> {
        match is_set {
            true => write_atomic(&self.root, name, b""),
            false => self.remove_file(name),
        }
    }

    fn remove_file(&self, name: &str) -> Result<(), DataDirError> {
        let path = self.root.join(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(io_error(&path)(error))
            }
            _ => Ok(()),
        }
    }

    /// Writes the member's identity, atomically and synced.
    ///
    /// # Errors
    /// [`IdentityError`] if the name cannot be stored or the file cannot be written.
    pub fn write_identity(&self, identity: &Identity) -> Result<(), IdentityError> {
        let text = identity.encode()?;
        write_atomic(&self.root, IDENTITY_FILE, text.as_bytes()).map_err(IdentityError::Write)
    }
}

fn create_directory(path: &Path) -> Result<(), DataDirError> {
    let made = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    match (made, path.metadata()) {
        (_, Ok(meta)) if !meta.is_dir() => Err(DataDirError::NotADirectory {
            path: path.to_owned(),
        }),
        (Ok(()), Ok(_)) => Ok(()),
        (Err(e), _) | (_, Err(e)) => Err(io_error(path)(e)),
    }
}

/// Syncs the parents of a directory, so that its whole path is durable even if another program has
/// created it.
fn sync_parents(path: &Path) -> Result<(), DataDirError> {
    let whole = path.canonicalize().map_err(io_error(path))?;
    let (device, _) = file_id(&whole)?;
    let is_on_its_disk = |parent: &&Path| file_id(parent).is_ok_and(|(other, _)| other == device);
    for parent in whole.ancestors().skip(1).take_while(is_on_its_disk) {
        match File::open(parent).and_then(|opened| opened.sync_all()) {
            // Using a directory does not need the permission to read it, but syncing does.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
            synced => synced.map_err(io_error(parent))?,
        }
    }
    Ok(())
}

fn file_id(path: &Path) -> Result<(u64, u64), DataDirError> {
    let found = path.metadata().map_err(io_error(path))?;
    Ok((found.dev(), found.ino()))
}

fn exists(path: &Path) -> Result<bool, DataDirError> {
    path.try_exists().map_err(io_error(path))
}

fn absolute(path: &Path) -> Result<PathBuf, DataDirError> {
    std::path::absolute(path).map_err(io_error(path))
}

/// The log's directory, if it is not `log/`.
pub(crate) fn known_log_dir(root: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let path = root.join(LOG_DIR_FILE);
    match std::fs::read(&path) {
        Ok(mut bytes) => {
            if bytes.last() == Some(&b'\n') {
                bytes.pop();
            }
            Ok(Some(PathBuf::from(std::ffi::OsString::from_vec(bytes))))
        }
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(io_error(&path)(e)),
    }
}

/// Records the first `--wal-dir`, and refuses any later change of the log's directory.
pub(crate) fn remember_log_dir(root: &Path, given: Option<&Path>) -> Result<(), DataDirError> {
    let known = known_log_dir(root)?;
    let own = root.join("log");
    match (known, given) {
        (None, None) => Ok(()),
        (Some(known), Some(given)) if known == given => Ok(()),
        (None, Some(given)) if !checks::has_entries(&own)? => {
            let mut line = given.as_os_str().as_bytes().to_vec();
            line.push(b'\n');
            write_atomic(root, LOG_DIR_FILE, &line)
        }
        (known, given) => Err(DataDirError::LogDirChanged {
            path: root.to_owned(),
            was: known.unwrap_or(own),
            now: given.map_or_else(|| root.join("log"), Path::to_owned),
        }),
    }
}

/// Replaces a file of `dir` by rename, synced with its directory.
pub(crate) fn write_atomic(
    dir: &Path,
    name: impl AsRef<OsStr>,
    bytes: &[u8],
) -> Result<(), DataDirError> {
    let path = dir.join(name.as_ref());
    let next = path.with_extension("new");
    holdfast_runtime::files::replace(&path, &next, bytes, 0o600).map_err(io_error(&path))
}
