//! Opens the files of a log that may be written and rotated at the same time.
//!
//! A rotated file keeps its name until it is deleted; the oldest are deleted first. The current
//! file can be renamed at any time, and for a moment no current file exists.

use std::{
    collections::VecDeque,
    ffi::OsStr,
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::ReadError;
use crate::sink::names;

/// Device and inode, which identify a file after a rename.
fn file_id(metadata: fs::Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Opens a file if it exists.
pub(super) fn open_if_exists(path: &Path) -> Result<Option<File>, ReadError> {
    match super::open(path) {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Opens the current file, if it exists, and lists the rotated ones, the oldest first.
pub(super) fn open_current_and_list_rotated(
    current: &Path,
) -> Result<(Option<File>, Vec<PathBuf>), ReadError> {
    let to_read_error = ReadError::at(current);
    loop {
        let file = open_if_exists(current)?;
        let opened = file.as_ref().map(File::metadata);
        let opened_id = opened.transpose().map_err(&to_read_error)?.map(file_id);
        let rotated = names::all_rotated(current).map_err(&to_read_error)?;
        // If the path leads to another file now, the log was rotated meanwhile and the list may be
        // incomplete: try again.
        if fs::metadata(current).ok().map(file_id) == opened_id {
            return Ok((file, rotated));
        }
    }
}

/// Returns the last file of a log, open. If there is no current file, that is the newest rotated
/// one, which is removed from `rotated`.
fn open_newest(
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
pub(super) struct LogFiles {
    earlier: VecDeque<PathBuf>,
    last: Option<Result<(PathBuf, File), ReadError>>,
    /// The previous file.
    previous: Option<PathBuf>,
}

/// An opened file.
pub(super) struct OpenedLogFile {
    pub(super) path: PathBuf,
    pub(super) file: File,
    /// Whether the chain starts anew here: this is the first file, or rotation deleted the files
    /// before it while they were being read.
    pub(super) is_first: bool,
    pub(super) is_last: bool,
}

impl LogFiles {
    /// `files` are from [`super::files`]. If the last one is the current file, files that were
    /// rotated since are inserted before it.
    pub(super) fn new(files: &[PathBuf]) -> Self {
        let mut earlier = files.to_vec();
        let last = earlier.pop().map(|last| {
            if names::is_rotated(&last) {
                return super::open(&last).map(|file| (last, file));
            }
            let (file, rotated) = open_current_and_list_rotated(&last)?;
            let newest_listed = earlier.last().and_then(|path| path.file_name());
            let newest_listed = newest_listed.map(OsStr::to_owned);
            let candidates = rotated.into_iter();
            earlier.extend(candidates.filter(|path| path.file_name() > newest_listed.as_deref()));
            open_newest(&last, file, &mut earlier)
        });
        Self {
            earlier: earlier.into(),
            last,
            previous: None,
        }
    }

    /// Whether a missing file was deleted by a rotation. Then all files before it were deleted,
    /// too.
    fn was_deleted_by_rotation(&self, path: &Path) -> bool {
        names::is_rotated(path)
            && !self
                .previous
                .as_ref()
                .is_some_and(|previous| previous.exists())
    }
}

impl Iterator for LogFiles {
    type Item = Result<OpenedLogFile, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let opened = loop {
            let Some(path) = self.earlier.pop_front() else {
                break self.last.take()?;
            };
            match super::open(&path) {
                Err(error) if error.is_not_found() && self.was_deleted_by_rotation(&path) => {
                    self.previous = None
                }
                result => break result.map(|file| (path, file)),
            }
        };
        Some(opened.map(|(path, file)| OpenedLogFile {
            is_first: self.previous.replace(path.clone()).is_none(),
            is_last: self.last.is_none(),
            path,
            file,
        }))
    }
}
