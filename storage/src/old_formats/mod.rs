//! Converts the data directories that the server does not open (`docs/internals/upgrades.md`).
//!
//! The old directory is only read. Its copy has the same member, log, keys and audit log: the
//! commands and records of all levels stay readable, and only the catalog had another format.

mod catalog;

use crate::backend::current_generation_dir;
use crate::datadir::{self, DataDir, DataDirError};
use crate::level::OLDEST_LEVEL;
use crate::log::segment_sequence;
use holdfast_runtime::files::sync_dir;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// One of these exists if a program of level 2 was interrupted while it encrypted the directory,
/// which may then have only a part of its log or store.
const ENCRYPTION_FOLDERS: [&str; 3] = ["encrypting", "encrypted.removing", "encrypted.moving"];
/// These are written anew, or are of no use to another process.
const NOT_COPIED: [&str; 5] = [
    datadir::FORMAT_FILE,
    datadir::IDENTITY_FILE,
    datadir::LOG_DIR_FILE,
    "LOCK",
    "snap",
];

/// Why a directory was not converted.
#[derive(Debug, thiserror::Error)]
pub enum ConversionError {
    /// One of the directories cannot be used.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// A path does not fit, or cannot be read or written.
    #[error("{0}: {1}")]
    Path(PathBuf, io::Error),
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> ConversionError {
    move |error| ConversionError::Path(path.to_owned(), error)
}

fn require(holds: bool, path: &Path, fault: &'static str) -> Result<(), ConversionError> {
    let refusal = || at(path)(io::Error::other(fault));
    holds.then_some(()).ok_or_else(refusal)
}

/// Copies the directory of a stopped member to `new`, in the formats of this release. If the member
/// has its raft log elsewhere, that is copied to `new_log`. No member starts on an incomplete copy.
///
/// # Errors
/// [`ConversionError`].
pub fn convert_directory(
    old: &Path,
    new: &Path,
    new_log: Option<&Path>,
) -> Result<(), ConversionError> {
    let has_member = old.join(datadir::IDENTITY_FILE).try_exists();
    require(
        has_member.map_err(at(old))?,
        old,
        "this is not the data directory of a member",
    )?;
    let _lock = datadir::lock_directory(old)?;
    require(
        !ENCRYPTION_FOLDERS
            .iter()
            .any(|name| old.join(name).exists()),
        old,
        "its encryption was interrupted: start the member once with its old program and the same --encryption-key",
    )?;
    let is_old = datadir::stored_level(old)?.is_some_and(|level| level < OLDEST_LEVEL);
    require(is_old, old, "this release opens it without a conversion")?;
    let old_log = datadir::known_log_dir(old)?;
    let fault = match old_log {
        Some(_) => {
            "the member has its raft log elsewhere: name an empty directory for its copy as --wal-dir"
        }
        None => "the member has its raft log in this directory: omit --wal-dir",
    };
    require(old_log.is_some() == new_log.is_some(), old, fault)?;
    let log = old_log.clone().unwrap_or_else(|| old.join("log"));
    require(has_segment(&log), &log, "the member's raft log is missing")?;
    let old_store = old.join("store");
    current_generation_dir(&old_store).map_err(at(&old_store))?;
    let sources = [Some(old), old_log.as_deref()];
    for target in [Some(new), new_log].into_iter().flatten() {
        check_target(target, sources.into_iter().flatten())?;
    }

    DataDir::create_empty(new)?;
    let marker = new.join(datadir::RESTORING_FILE);
    File::create_new(&marker).map_err(at(&marker))?;
    sync_dir(new).map_err(at(new))?;
    copy(old, new, &NOT_COPIED)?;
    if let Some((old_log, new_log)) = old_log.zip(new_log) {
        DataDir::create_empty(new_log)?;
        copy(&old_log, new_log, &[])?;
        let absolute = fs::canonicalize(new_log).map_err(at(new_log))?;
        datadir::remember_log_dir(new, Some(&absolute))?;
        give_to_owner_of(old, new_log)?;
    }
    let store = new.join("store");
    let catalog = current_generation_dir(&store)
        .map_err(at(&store))?
        .join("catalog");
    catalog::convert(&catalog).map_err(at(&catalog))?;
    datadir::write_level(new, OLDEST_LEVEL)?;
    let identity = old.join(datadir::IDENTITY_FILE);
    let identity = fs::read(&identity).map_err(at(&identity))?;
    datadir::write_atomic(new, datadir::IDENTITY_FILE, &identity)?;
    fs::remove_file(&marker).map_err(at(&marker))?;
    give_to_owner_of(old, new)
}

fn has_segment(log: &Path) -> bool {
    let is_segment = |entry: fs::DirEntry| entry.file_name().to_str().and_then(segment_sequence);
    fs::read_dir(log).is_ok_and(|entries| entries.flatten().find_map(is_segment).is_some())
}

fn has_files(path: &Path) -> bool {
    let is_used =
        |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|it| it.file_name() != "lost+found");
    fs::read_dir(path).is_ok_and(|mut entries| entries.any(is_used))
}

fn check_target<'a>(
    target: &Path,
    sources: impl Iterator<Item = &'a Path>,
) -> Result<(), ConversionError> {
    datadir::refuse_failed_conversion(target)?;
    require(
        !target.join(datadir::IDENTITY_FILE).exists(),
        target,
        "it has the data of a member: name a new directory",
    )?;
    require(!has_files(target), target, "it is not empty")?;
    // Its parent must exist: one that root created would not admit the member.
    let absolute = std::path::absolute(target).map_err(at(target))?;
    let parent = absolute.parent().unwrap_or(&absolute);
    let existing = absolute.canonicalize().or_else(|_| parent.canonicalize());
    let existing = existing.map_err(at(parent))?;
    for source in sources {
        let source = source.canonicalize().map_err(at(source))?;
        require(
            !existing.starts_with(source),
            target,
            "it must lie outside of the old directory",
        )?;
    }
    Ok(())
}

/// Copies and syncs the contents of a directory. Links are followed, so that the copy shares nothing
/// with the original.
fn copy(from: &Path, to: &Path, left_out: &[&str]) -> Result<(), ConversionError> {
    for entry in fs::read_dir(from).map_err(at(from))? {
        let name = entry.map_err(at(from))?.file_name();
        if name == "lost+found" || left_out.iter().any(|it| name == *it) {
            continue;
        }
        let (from, to) = (from.join(&name), to.join(&name));
        let found = fs::metadata(&from).map_err(at(&from))?;
        if found.is_dir() {
            DataDir::create_empty(&to)?;
            copy(&from, &to, &[])?;
        } else if found.is_file() {
            fs::copy(&from, &to).map_err(at(&from))?;
            File::open(&to)
                .and_then(|file| file.sync_all())
                .map_err(at(&to))?;
        }
    }
    sync_dir(to).map_err(at(to))
}

/// Lets the member use what root has converted.
fn give_to_owner_of(model: &Path, path: &Path) -> Result<(), ConversionError> {
    let (wanted, found) = (
        fs::metadata(model).map_err(at(model))?,
        fs::symlink_metadata(path).map_err(at(path))?,
    );
    if found.is_dir() && path.file_name().is_none_or(|name| name != "lost+found") {
        for entry in fs::read_dir(path).map_err(at(path))? {
            give_to_owner_of(model, &entry.map_err(at(path))?.path())?;
        }
    }
    if found.uid() == 0 && wanted.uid() != 0 {
        lchown(path, Some(wanted.uid()), Some(wanted.gid())).map_err(at(path))?;
    }
    Ok(())
}
