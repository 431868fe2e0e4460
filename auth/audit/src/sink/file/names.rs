//! File names of a log. The current file is `audit.log`. A rotated file also has the number of the
//! seal before its first line: `audit.log.00000000000000000417`. Names therefore sort in chain
//! order, and a rotation renames only one file.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use crate::sink::private_file::folder;

/// Digits of the largest `u64`.
const DIGITS: usize = 20;

/// Limit on the files of one log.
const MAX_FILES: usize = 100_000;

/// The name of the retained log that this release writes.
pub(crate) const RETAINED_LOG: &str = "administration";

/// The names of the retained logs that are searched and verified. Old directories have all three.
pub(crate) const READABLE_RETAINED_LOGS: [&str; 3] = [RETAINED_LOG, "denied", "strict"];

/// The name of a file after its rotation.
pub(crate) fn rotated(current: &Path, first_seq: u64) -> io::Result<PathBuf> {
    // A duplicate number can only result from damage. The second file gets a suffix.
    for suffix in 0..100 {
        let mut name = current.as_os_str().to_owned();
        name.push(format!(".{first_seq:0DIGITS$}"));
        if suffix > 0 {
            name.push(format!("-{suffix:02}"));
        }
        let path = PathBuf::from(name);
        match path.symlink_metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(path),
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// The temporary name under which the next file is created.
pub(crate) fn temporary(current: &Path) -> PathBuf {
    let mut name = current.as_os_str().to_owned();
    name.push(".new");
    PathBuf::from(name)
}

/// The current file of a retained log: `audit.log.retained/administration.log`.
pub(crate) fn retained(current: &Path, log: &str) -> PathBuf {
    let mut name = current.as_os_str().to_owned();
    name.push(format!(".retained/{log}.log"));
    PathBuf::from(name)
}

/// Lists the rotated files, the oldest first.
pub(crate) fn all_rotated(current: &Path) -> io::Result<Vec<PathBuf>> {
    let mut prefix = current.file_name().map(OsString::from).unwrap_or_default();
    prefix.push(".");
    let prefix = prefix.as_encoded_bytes();
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder(current))? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(rest) = name.as_encoded_bytes().strip_prefix(prefix) else {
            continue;
        };
        if is_rotation_suffix(rest) {
            paths.push(entry.path());
        }
        if paths.len() > MAX_FILES {
            return Err(io::Error::other("too many files"));
        }
    }
    paths.sort();
    Ok(paths)
}

/// Lists the rotated files, the oldest first, and the current one if it exists.
pub(crate) fn all(current: &Path) -> io::Result<Vec<PathBuf>> {
    // Check this first: a file that is rotated afterwards is listed under its new name.
    let current_exists = current.try_exists()?;
    let mut files = all_rotated(current)?;
    if current_exists {
        files.push(current.to_owned());
    }
    Ok(files)
}

/// Whether a path has the form of a rotated file's name, for any log.
pub fn is_rotated(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    let mut parts = name.rsplitn(2, |byte| *byte == b'.');
    parts.next().is_some_and(is_rotation_suffix) && parts.next().is_some()
}

fn is_rotation_suffix(rest: &[u8]) -> bool {
    let Some((digits, suffix)) = rest.split_at_checked(DIGITS) else {
        return false;
    };
    digits.iter().all(u8::is_ascii_digit)
        && match suffix {
            [] => true,
            [b'-', number @ ..] => number.len() == 2 && number.iter().all(u8::is_ascii_digit),
            _ => false,
        }
}
