//! Encrypts a plain data directory by copying it.
//!
//! The root, the log and the store may be on three disks, so each gets its own folder for the copy.
//! The name of the folder in the root records the phase: [`COPYING`], then [`REMOVING`], then
//! [`MOVING`]. The first rename is the commit. After a crash before it, the next start removes the
//! copies. After a crash later, the next start finishes the remaining phases.

use super::errors::{DataDirError, io_error};
use super::{DataDir, create_directory, exists, file_id};
use crate::backend::{Opened, Store, StoreOptions};
use crate::disk::{Disk, Purpose, RealDisk, space_at};
use crate::keyring::{Keyring, LockedKeyring, Secret, Wrapping};
use crate::log::{LogBatch, LogError, LogOptions, RaftLog, is_log_file};
use crate::types::{Change, Revision};
use holdfast_runtime::files::{remove_if_exists, rename_synced, sync_dir};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The copies are written. The plain files are valid.
pub(super) const COPYING: &str = "encrypting";
/// The copies are valid. The plain files are removed.
const REMOVING: &str = "encrypted.removing";
/// The copies are moved to their places.
const MOVING: &str = "encrypted.moving";
/// Bounds the memory for entries or rows.
const BATCH_BYTES: usize = 8 << 20;

/// The reason to refuse a directory with an unmounted disk. The missing part would stay plain, and
/// the member would refuse it once it is mounted again.
const INCOMPLETE: &str = "its log or its store is missing. Check that all disks are mounted, and that the member starts without the key";

type Cause = Box<dyn std::error::Error + Send + Sync>;
/// Called between two changes of files, so that tests can interrupt there.
type StepHook<'a> = &'a mut dyn FnMut() -> io::Result<()>;

/// Why a data directory was not encrypted.
#[derive(Debug, thiserror::Error)]
pub enum EncryptError {
    /// The directory works as before.
    #[error("cannot encrypt the data directory {}, which stays as it was: {cause}", path.display())]
    Unchanged {
        /// The directory.
        path: PathBuf,
        /// What has failed.
        cause: Cause,
    },
    /// The next [`DataDir::open`] makes the directory wholly plain or wholly encrypted.
    #[error("cannot finish encrypting the data directory {}: {cause}; start again with the same key", path.display())]
    Unfinished {
        /// The directory.
        path: PathBuf,
        /// What has failed.
        cause: Cause,
    },
}

/// Encrypts a directory without a keyring, whose log and store are closed. `key` and `wrapping` are
/// those of [`Keyring::create`].
///
/// `write_files` writes and syncs further files in the given folder. They replace those of the same
/// names in the root, and their temporary files `<name>.new`. It must not keep the keyring.
///
/// # Errors
/// [`EncryptError`], also for an encrypted directory that has lost its keyring.
pub fn encrypt(
    dir: &DataDir,
    key: Secret,
    wrapping: Wrapping,
    write_files: impl FnOnce(&Arc<Keyring>, &Path) -> Result<(), Cause>,
) -> Result<Arc<Keyring>, EncryptError> {
    let path = dir.root.clone();
    if let Err(cause) = copy(dir, key.clone(), wrapping, write_files) {
        // If this fails too, the next start removes the copies.
        let _ = recover(dir, &mut || Ok(()));
        return Err(EncryptError::Unchanged { path, cause });
    }
    let finish = || -> Result<Arc<Keyring>, Cause> {
        commit(dir, &mut || Ok(()))?;
        let locked = LockedKeyring::read(RealDisk::open(&dir.root)?)?;
        Ok(Arc::new(
            locked.ok_or("the keyring is missing")?.unlock(key)?,
        ))
    };
    finish().map_err(|cause| EncryptError::Unfinished { path, cause })
}

/// The directories of the log, the store and the root, each of which gets a folder for its copy.
fn parts(dir: &DataDir) -> [PathBuf; 3] {
    [dir.log.clone(), dir.store_dir(), dir.root.clone()]
}

fn names(folder: &Path) -> io::Result<Vec<String>> {
    RealDisk::open(folder)?.list()
}

/// Writes and syncs the encrypted copies.
pub(super) fn copy(
    dir: &DataDir,
    key: Secret,
    wrapping: Wrapping,
    write_files: impl FnOnce(&Arc<Keyring>, &Path) -> Result<(), Cause>,
) -> Result<(), Cause> {
    if LockedKeyring::read(RealDisk::open(&dir.root)?)?.is_some() {
        return Err("it has a keyring already".into());
    }
    if let Some(name) = names(&dir.root)?
        .iter()
        .find(|name| name.starts_with("store.damaged-"))
    {
        return Err(format!("{name} would stay unencrypted; remove that folder").into());
    }
    let has_store = !names(&dir.store_dir())?.is_empty();
    let has_log = names(&dir.log)?.iter().any(|name| is_log_file(name));
    // A restored directory has no log yet.
    if DataDir::has_member(&dir.root) && !has_store {
        return Err(INCOMPLETE.into());
    }
    for part in parts(dir) {
        create_directory(&part.join(COPYING))?;
        sync_dir(&part)?;
    }
    let for_root = dir.root.join(COPYING);
    let keyring = Arc::new(Keyring::create(RealDisk::open(&for_root)?, key, wrapping)?);
    write_files(&keyring, &for_root)?;
    if has_store || has_log {
        copy_data(dir, keyring)?;
    }
    Ok(sync_dir(&for_root)?)
}

fn copy_data(dir: &DataDir, keyring: Arc<Keyring>) -> Result<(), Cause> {
    let [for_log, for_store, _] = parts(dir).map(|part| part.join(COPYING));
    let open_log = |path: &Path, keyring| -> Result<RaftLog, Cause> {
        let options = LogOptions {
            keyring,
            recycle: 0,
            cache_bytes: 0,
            ..LogOptions::default()
        };
        Ok(RaftLog::open(RealDisk::open(path)?, options)?.0)
    };
    let level = dir.level()?;
    let store_options = |keyring| StoreOptions {
        level,
        keyring,
        cache_bytes: 0,
        ..StoreOptions::default()
    };
    let log = open_log(&dir.log, None)?;
    let (store, opened) = Store::open(&dir.store_dir(), store_options(None))?;
    // A start without one of the disks has created an empty part in its place.
    let lacks_log = log.last_index() == 0 && opened.applied.index > 1 && !opened.installed;
    let lacks_store = log.last_index() > 0 && store.meta(&[])?.is_empty();
    if lacks_log || lacks_store {
        return Err(INCOMPLETE.into());
    }
    // The copy would lack the damaged rows, and look intact.
    if let Some(damage) = store.damage().first() {
        return Err(format!(
            "{damage}; start without --encryption-key until that tenant is repaired, reset or deleted"
        ).into());
    }
    check_space([
        (dir.log.clone(), log.disk_bytes()),
        (dir.store_dir(), store.space().live_bytes),
    ])?;
    copy_log(&log, open_log(&for_log, Some(Arc::clone(&keyring)))?)?;
    let (new_store, _) = Store::open(&for_store, store_options(Some(keyring)))?;
    copy_store(&store, &opened, &new_store)
}

/// Checks that the copies fit. This is only an estimate, because encryption enlarges short rows by
/// more. A full disk makes the copy fail, too.
fn check_space(plain: [(PathBuf, u64); 2]) -> Result<(), Cause> {
    let is_one_disk = file_id(&plain[0].0)?.0 == file_id(&plain[1].0)?.0;
    for (path, own) in &plain {
        let bytes = if is_one_disk {
            plain[0].1 + plain[1].1
        } else {
            *own
        };
        let space = space_at(path).map_err(io_error(path))?;
        let (needed, free) = (
            bytes + bytes / 4 + space.reserve(Purpose::Accepted),
            space.free,
        );
        if free < needed {
            let path = path.display();
            return Err(format!(
                "the copy needs {needed} bytes of free space at {path}, which has {free}"
            )
            .into());
        }
    }
    Ok(())
}

fn copy_log(from: &RaftLog, mut to: RaftLog) -> Result<(), LogError> {
    to.install_snapshot(from.mark(), from.conf_state().clone(), from.hard_state())?;
    while to.last_index() < from.last_index() {
        let entries = from.entries(
            to.last_index() + 1,
            from.last_index() + 1,
            BATCH_BYTES as u64,
        )?;
        to.append(LogBatch {
            entries: &entries,
            hard_state: None,
        })?;
    }
    to.close()
}

fn copy_store(from: &Store, opened: &Opened, to: &Store) -> Result<(), Cause> {
    let records = from.meta(&[])?.into_iter();
    to.stage(
        opened.applied,
        records
            .map(|(key, value)| Change::PutMeta(key, value))
            .collect(),
    );
    for tenant in from.tenants()? {
        for row in from.scan(tenant, Revision::first(0), i64::MAX) {
            to.stage(opened.applied, vec![Change::PutRow(tenant, row?)]);
            if to.staged_bytes() > BATCH_BYTES {
                to.persist()?;
            }
        }
    }
    to.persist()?;
    to.checkpoint()?;
    if opened.installed {
        to.mark_installed()?;
    }
    Ok(())
}

pub(super) fn commit(dir: &DataDir, step: StepHook<'_>) -> io::Result<()> {
    step()?;
    fs::rename(dir.root.join(COPYING), dir.root.join(REMOVING))?;
    recover(dir, step)
}

/// Puts committed copies in place, and removes others. It needs no key.
pub(super) fn recover(dir: &DataDir, step: StepHook<'_>) -> io::Result<()> {
    let [log, store, root] = parts(dir);
    let (removing, moving) = (root.join(REMOVING), root.join(MOVING));
    if removing.try_exists()? {
        // The phase must be durable before its first step.
        sync_dir(&root)?;
        // A disk that is not mounted must not lead to an empty log or store.
        log.join(COPYING).metadata()?;
        store.join(COPYING).metadata()?;
        remove(&log, is_log_file, step)?;
        remove(
            &store,
            |name| name.starts_with("generation") || name.starts_with("current"),
            step,
        )?;
        for name in names(&removing)? {
            remove_if_exists(&root.join(name).with_extension("new"))?;
        }
        fs::rename(&removing, &moving)?;
    }
    if moving.try_exists()? {
        sync_dir(&root)?;
        move_files(&log.join(COPYING), &log, step)?;
        move_files(&store.join(COPYING), &store, step)?;
        move_files(&moving, &root, step)?;
        fs::remove_dir(&moving)?;
        sync_dir(&root)?;
    }
    for part in [log, store, root] {
        if part.join(COPYING).try_exists()? {
            remove(&part, |name| name == COPYING, step)?;
        }
    }
    Ok(())
}

fn remove(folder: &Path, is_removed: fn(&str) -> bool, step: StepHook<'_>) -> io::Result<()> {
    for name in names(folder)?.iter().filter(|name| is_removed(name)) {
        step()?;
        let path = folder.join(name);
        match path.is_dir() {
            true => fs::remove_dir_all(path)?,
            false => fs::remove_file(path)?,
        }
    }
    sync_dir(folder)?;
    step()
}

fn move_files(from: &Path, to: &Path, step: StepHook<'_>) -> io::Result<()> {
    for name in names(from)? {
        step()?;
        rename_synced(&from.join(&name), &to.join(&name))?;
        // A crash may have left both names, and then the renaming does nothing.
        remove_if_exists(&from.join(&name))?;
    }
    sync_dir(to)?;
    step()
}

/// Refuses a directory whose encryption is unfinished. For read-only callers, which cannot finish
/// it and would find only a part of the log.
pub(super) fn refuse_unfinished(root: &Path) -> Result<(), DataDirError> {
    match exists(&root.join(REMOVING))? || exists(&root.join(MOVING))? {
        true => Err(DataDirError::Encrypting {
            path: root.to_owned(),
        }),
        false => Ok(()),
    }
}
