//! Opens the files of a log that may be written and rotated at the same time.
//!
//! A rotated file keeps its name until it is deleted; the oldest are deleted first. The current
//! file can be renamed at any time, and for a moment no current file exists.

use std::{
    collections::VecDeque,
    ffi::OsStr,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::ReadError;
use crate::sink::names;

/// Device and inode, which identify a file after a rename.
pub(super) type FileId = (u64, u64);

pub(super) fn identity(file: &File) -> io::Result<FileId> {
    let found = file.metadata()?;
    Ok((found.dev(), found.ino()))
}

/// The identity of the file that is at a path now.
pub(super) fn identity_at(path: &Path) -> Option<FileId> {
    let found = fs::metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

/// Opens a file if it exists.
pub(super) fn open_if_there(path: &Path) -> Result<Option<File>, ReadError> {
    match super::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Opens the current file, if it exists, and lists the rotated ones, the oldest first.
pub(super) fn look(current: &Path) -> Result<(Option<File>, Vec<PathBuf>), ReadError> {
    let failed = ReadError::at(current);
    loop {
        let file = open_if_there(current)?;
        let own = file.as_ref().map(identity).transpose().map_err(&failed)?;
        let rotated = names::all_rotated(current).map_err(&failed)?;
        // Otherwise the log was rotated meanwhile, and the list may be incomplete.
        if identity_at(current) == own {
            return Ok((file, rotated));
        }
    }
}

/// Returns the last file of a log, open. If there is no current file, that is the newest rotated
/// one, which is removed from `rotated`.
pub(super) fn end(
    current: &Path,
    file: Option<File>,
    rotated: &mut Vec<PathBuf>,
) -> Result<(PathBuf, File), ReadError> {
    if let Some(file) = file {
        return Ok((current.to_owned(), file));
    }
    let newest = rotated.pop().unwrap_or_else(|| current.to_owned());
    super::open(&newest).map(|file| (newest, file))
}

/// Opens files in order. Each is opened when it is needed, except the last: it is opened at once,
/// since its path may soon lead to another file.
pub(super) struct Opening {
    earlier: VecDeque<PathBuf>,
    last: Option<Result<(PathBuf, File), ReadError>>,
    /// The previous file.
    before: Option<PathBuf>,
}

/// An opened file.
pub(super) struct Opened {
    pub(super) path: PathBuf,
    pub(super) file: File,
    /// No file was read before this one, or all of those were deleted since, possibly with unread
    /// ones.
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

impl Opening {
    /// `files` are from [`super::files`]. If the last one is the current file, files that were
    /// rotated since are inserted before it.
    pub(super) fn new(files: &[PathBuf]) -> Self {
        let mut earlier = files.to_vec();
        let last = earlier.pop().map(|last| {
            if names::is_rotated(&last) {
                return super::open(&last).map(|file| (last, file));
            }
            let (file, rotated) = look(&last)?;
            let known = earlier.last().and_then(|path| path.file_name());
            let known = known.map(OsStr::to_owned);
            let since = rotated.into_iter();
            earlier.extend(since.filter(|path| path.file_name() > known.as_deref()));
            end(&last, file, &mut earlier)
        });
        Self {
            earlier: earlier.into(),
            last,
            before: None,
        }
    }

    /// Whether a missing file was deleted by a rotation. Then all files before it were deleted,
    /// too.
    fn is_outdated(&self, path: &Path) -> bool {
        names::is_rotated(path) && !self.before.as_ref().is_some_and(|before| before.exists())
    }
}

impl Iterator for Opening {
    type Item = Result<Opened, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let opened = loop {
            let Some(path) = self.earlier.pop_front() else {
                break self.last.take()?;
            };
            match super::open(&path) {
                Err(error) if error.is_not_found() && self.is_outdated(&path) => self.before = None,
                result => break result.map(|file| (path, file)),
            }
        };
        Some(opened.map(|(path, file)| Opened {
            is_first: self.before.replace(path.clone()).is_none(),
            is_last: self.last.is_none(),
            path,
            file,
        }))
    }
}
