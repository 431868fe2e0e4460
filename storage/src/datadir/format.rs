//! The directory's version, and the start of an upgrade that is not finalized.
//!
//! Every release reads `FORMAT` before it changes anything. The version in it rises with the
//! cluster's format level, so that an older release refuses the directory untouched.

use super::errors::{DataDirError, io_error};
use super::{DataDir, write_atomic};
use crate::level::{OLDEST_LEVEL, newest_level};
use std::path::Path;

pub(crate) const FORMAT_FILE: &str = "FORMAT";
const FORMAT_WORD: &str = "holdfast-data";
/// The version in the file is the format level plus this.
const VERSION_OFFSET: u32 = 3;
/// Has a time in Unix seconds. Releases that do not know this file ignore it.
const UPGRADE_FILE: &str = "upgrade-started";

impl DataDir {
    /// Durably closes the directory to programs that do not know `level`. It never lowers the
    /// level.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn raise_level(&self, level: u32) -> Result<(), DataDirError> {
        if read_level(&self.root)? < Some(level) {
            // Errors are ignored: this file only serves a reminder, and must not prevent the level
            // from rising.
            let _ = self.remove_file(UPGRADE_FILE);
            write_level(&self.root, level)?;
        }
        Ok(())
    }

    /// Records that a program with a higher level than the cluster's runs here. Returns when that
    /// was first recorded at the present level. Both times are Unix seconds.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn record_upgrade_start(&self, now: u64) -> Result<u64, DataDirError> {
        // The time only serves a reminder, so a damaged one is replaced.
        let text = std::fs::read_to_string(self.root.join(UPGRADE_FILE)).unwrap_or_default();
        match text.trim_end().parse() {
            Ok(started_at) if started_at <= now => Ok(started_at),
            _ => {
                write_atomic(&self.root, UPGRADE_FILE, format!("{now}\n").as_bytes()).map(|()| now)
            }
        }
    }
}

pub(crate) fn write_level(root: &Path, level: u32) -> Result<(), DataDirError> {
    let version = VERSION_OFFSET.saturating_add(level);
    write_atomic(
        root,
        FORMAT_FILE,
        format!("{FORMAT_WORD} {version}\n").as_bytes(),
    )
}

/// `None` if the directory has no version yet. One that the server does not open is an error.
pub(super) fn read_level(root: &Path) -> Result<Option<u32>, DataDirError> {
    match stored_level(root)? {
        Some(..OLDEST_LEVEL) => Err(DataDirError::OlderFormat {
            path: root.to_owned(),
        }),
        level => Ok(level),
    }
}

/// Like [`read_level`], but accepts older levels.
pub(crate) fn stored_level(root: &Path) -> Result<Option<u32>, DataDirError> {
    let path = root.join(FORMAT_FILE);
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(io_error(&path)(e)),
    };
    let found = std::str::from_utf8(&text)
        .ok()
        .and_then(|t| t.trim_end().strip_prefix(FORMAT_WORD)?.trim().parse().ok());
    let supported = VERSION_OFFSET + newest_level();
    match found {
        None | Some(0) => Err(DataDirError::BadFormat { path }),
        Some(found) if found > supported => Err(DataDirError::NewerFormat {
            path: root.to_owned(),
            found,
            supported,
        }),
        Some(found) => Ok(Some(found.saturating_sub(VERSION_OFFSET))),
    }
}
