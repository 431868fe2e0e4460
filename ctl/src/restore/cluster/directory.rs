//! The data directory of a restore: it is locked and marked first, and cleaned up after a failure.

use super::owner::DirectoryOwner;
use crate::restore::{Error, failed_at};
use holdfast_config::Config;
use holdfast_node::bootstrap::keyring::{KeyringKey, open_keyring};
use holdfast_storage::datadir::DataDir;
use holdfast_storage::disk::RealDisk;
use holdfast_storage::keyring::Keyring;
use holdfast_storage::log::{LogOptions, RaftLog};
use std::collections::HashSet;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How the crate `tempfile` names its files.
const TEMPORARY_PREFIX: &[u8] = b".tmp";

/// The locked directory that a restore fills.
pub(super) struct NewDirectory {
    pub(super) data_dir: DataDir,
    /// `None` if the directory is not encrypted.
    pub(super) keyring: Option<Arc<Keyring>>,
    pub(super) owner: DirectoryOwner,
}

/// Checks what does not depend on the backup.
fn check_target(config: &Config) -> Result<(), Error> {
    if DataDir::has_member(&config.data_dir) {
        let path = config.data_dir.display();
        return Err(format!(
            "{path} has a member's data: restore into another directory, or move it away"
        )
        .into());
    }
    config.check_founding_member()?;
    Ok(())
}

/// Opens the data directory for `fill`, which must write the identity last. If that fails, what was
/// added is removed. If the process is killed, no member starts in the directory.
pub(super) fn in_new_directory(
    config: &Config,
    fill: impl FnOnce(&NewDirectory) -> Result<String, Error>,
) -> Result<String, Error> {
    check_target(config)?;
    let (root, owner) = (&config.data_dir, DirectoryOwner::of(&config.data_dir));
    // The key is read on this thread, because the directory's owner may be unable to read it.
    let key = KeyringKey::obtain(config)?;
    let before = OriginalFolders::of(config);
    let mut folders = std::iter::once(root).chain(&config.wal_dir);
    folders.try_for_each(|folder| owner.check_path(folder))?;
    let filled = owner
        .run(root, || open(config, key, owner))
        .and_then(|directory| {
            let (filled, data_dir) = (fill(&directory), &directory.data_dir);
            let filled = filled
                .and_then(|summary_text| Ok(data_dir.check_in_place().map(|()| summary_text)?));
            // After a success, remove the mark that a restore is running. After a failure, remove
            // the identity, so that no member starts here. Errors are ignored: the mark has no
            // effect beside an identity, which only a completely written directory has.
            let _ = owner.run(root, || {
                // Another directory at this path may be that of a running member.
                data_dir.check_in_place()?;
                match filled {
                    Ok(_) => data_dir.set_restoring(false)?,
                    Err(_) => data_dir.remove_identity()?,
                }
                Ok(())
            });
            filled
        });
    if filled.is_err() {
        // The error of the restore matters more than those that occur here.
        let _ = owner.run(root, || {
            before.remove_additions();
            Ok(())
        });
    }
    filled
}

/// Locks the directory, checks that it has no member or old log, and marks it as being restored.
fn open(
    config: &Config,
    key: Option<KeyringKey>,
    owner: DirectoryOwner,
) -> Result<NewDirectory, Error> {
    let data_dir = DataDir::open(&config.data_dir, config.wal_dir.as_deref())?;
    // A member or another restore may have filled the directory before it was locked.
    check_target(config)?;
    let log_dir = data_dir.log_dir();
    let disk = RealDisk::open(log_dir).map_err(|error| failed_at(log_dir, error))?;
    // Unlike `check_log`, this needs no key. So an old log is named as such, whatever its key was.
    if RaftLog::end_of(&disk)?.index > 0 {
        return Err(old_log(log_dir));
    }
    data_dir.set_restoring(true)?;
    // The downloads of a restore that was killed. Other files there may be the operator's backups.
    for path in entries(&data_dir.snap_dir()).iter().flatten() {
        let name = path.file_name().unwrap_or_default();
        if name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX) {
            remove(path);
        }
    }
    let keyring = open_keyring(&config.encryption, &data_dir, key)?;
    check_log(log_dir, keyring.clone())?;
    Ok(NewDirectory {
        data_dir,
        keyring,
        owner,
    })
}

/// Rejects a folder that contains an old raft log: its entries belong to another cluster and would
/// be applied to the restored store. An empty log of a failed start is allowed.
fn check_log(folder: &Path, keyring: Option<Arc<Keyring>>) -> Result<(), Error> {
    if entries(folder).is_some_and(|entries| entries.is_empty()) {
        return Ok(());
    }
    let disk = RealDisk::open(folder).map_err(|error| failed_at(folder, error))?;
    let options = LogOptions {
        keyring,
        ..LogOptions::default()
    };
    let (log, _) = RaftLog::open(disk, options)?;
    if log.last_index() > 0 || log.hard_state().term > 0 {
        return Err(old_log(folder));
    }
    Ok(())
}

fn old_log(folder: &Path) -> Error {
    let folder = folder.display();
    format!("{folder} has the raft log of another member: remove it, or move it away").into()
}

/// The folders that a restore writes to, as they were before it.
struct OriginalFolders {
    root: FolderListing,
    /// The folders of log and store.
    contents: Vec<FolderListing>,
}

impl OriginalFolders {
    fn of(config: &Config) -> OriginalFolders {
        let inner = DataDir::folders(&config.data_dir);
        let contents = inner.iter().chain(&config.wal_dir);
        OriginalFolders {
            root: FolderListing::of(&config.data_dir),
            contents: contents.map(|folder| FolderListing::of(folder)).collect(),
        }
    }

    /// Removes the files that the restore has added, unless another process uses the directory or
    /// has completed it. The files that describe the contents are removed last, so that the restore
    /// can be repeated after an interruption.
    fn remove_additions(self) {
        self.root.run_if_unlocked(|| {
            if DataDir::has_member(&self.root.folder) {
                return;
            }
            for listing in &self.contents {
                listing.run_if_unlocked(|| listing.remove_additions());
            }
            self.root.remove_additions();
        });
    }
}

/// What a folder contained at one moment, so that later additions can be removed.
struct FolderListing {
    folder: PathBuf,
    /// The folder and its parents, as far as they did not exist.
    missing: Vec<PathBuf>,
    /// `None` if the folder could not be read.
    entries: Option<HashSet<PathBuf>>,
}

impl FolderListing {
    fn of(folder: &Path) -> FolderListing {
        let is_missing = |path: &&Path| path.try_exists().is_ok_and(|exists| !exists);
        let missing = folder.ancestors().take_while(is_missing);
        FolderListing {
            folder: folder.to_owned(),
            missing: missing.map(Path::to_owned).collect(),
            entries: entries(folder),
        }
    }

    /// Runs `work` with the lock that members take, unless another process has it.
    fn run_if_unlocked(&self, work: impl FnOnce()) {
        let folder = File::open(&self.folder);
        let locked = folder.as_ref().map(File::try_lock);
        if !matches!(locked, Ok(Err(TryLockError::WouldBlock))) {
            work();
        }
    }

    fn remove_additions(&self) {
        if let (Some(before), Some(now)) = (&self.entries, entries(&self.folder)) {
            now.difference(before).for_each(remove);
        }
        for folder in &self.missing {
            let _ = fs::remove_dir(folder);
        }
    }
}

fn remove(path: impl AsRef<Path>) {
    let _ = fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path));
}

/// `None` if the folder exists, but cannot be read.
fn entries(folder: &Path) -> Option<HashSet<PathBuf>> {
    match folder.read_dir() {
        Ok(all) => all.map(|entry| Some(entry.ok()?.path())).collect(),
        Err(error) => (error.kind() == ErrorKind::NotFound).then(HashSet::new),
    }
}
