//! Reading audit files: verification and search.

mod coverage;
mod entry;
mod filter;
mod key_filter;
mod old_formats;
mod opening;
mod owner;
mod pages;
mod verify;

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

use crate::sink::names;

pub use crate::sink::names::is_rotated;
pub use coverage::{Coverage, Gap, GapCause};
pub use entry::{Entry, Text};
pub use filter::{Filter, FilterError, NamePattern, OutcomeFilter, TimePrefix};
pub use key_filter::KeyFilter;
pub use owner::Owner;
pub use pages::Cursor;
pub use verify::{Problem, Report, VerifyOptions, verify};

/// Lists the files of a log in chain order: the rotated files, then the current one if it exists.
/// The log may be rotated before they are read. [`verify`] then includes the newly rotated files
/// and skips deleted ones.
///
/// # Errors
///
/// The directory cannot be read.
pub fn files(current: &Path) -> io::Result<Vec<PathBuf>> {
    names::all(current)
}

/// Lists the retained logs of a log (`docs/operations/audit.md`, "Floods"): the path of each, and
/// its [`files`].
///
/// # Errors
///
/// Their directory exists and cannot be read.
pub fn retained(current: &Path) -> Result<Vec<(PathBuf, Vec<PathBuf>)>, ReadError> {
    let mut logs = Vec::new();
    for path in names::READABLE_RETAINED_LOGS.map(|log| names::retained(current, log)) {
        let listed = files(&path).map_err(ReadError::at(&path));
        match listed {
            Ok(files) if !files.is_empty() => logs.push((path, files)),
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    Ok(logs)
}

/// A file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("audit file {}: {source}", path.display())]
pub struct ReadError {
    /// The file.
    pub path: PathBuf,
    /// What failed.
    pub source: io::Error,
}

impl ReadError {
    fn at(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        move |source| Self {
            path: path.to_owned(),
            source,
        }
    }

    fn is_not_found(&self) -> bool {
        self.source.kind() == io::ErrorKind::NotFound
    }
}

fn open(path: &Path) -> Result<File, ReadError> {
    File::open(path).map_err(ReadError::at(path))
}
