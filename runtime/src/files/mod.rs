//! Durable creation and atomic replacement of files.
//!
//! A file's content survives a power failure once the file is synced, and its name once the
//! directory is synced. Callers name their temporary files, because they must recognise those that
//! a crash has left. All errors are those of the operating system.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// Creates or replaces `path`: a crash leaves the old content or the new. `temporary` must be in
/// the same directory.
pub fn replace(path: &Path, temporary: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_synced(temporary, bytes, mode)?;
    rename_synced(temporary, path)
}

/// The first step of [`replace`]: writes and syncs a new file, but not its directory.
pub fn write_synced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    // An existing file would keep its permissions, and a link would lead elsewhere.
    remove_if_exists(path)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// The second step of [`replace`]: renames a file, and syncs the directory of `to`. After an error,
/// the file may have either name.
pub fn rename_synced(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Removes a file. A missing one is no error.
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Syncs the directory that contains `path`.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_dir(path.parent().unwrap_or(path))
}

/// Syncs a directory. The empty path, which is the parent of a bare name, is the current one.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let is_current = dir.as_os_str().is_empty();
    File::open(if is_current { Path::new(".") } else { dir })?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{MetadataExt, symlink};

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary, other] =
            ["key", "key.new", "other"].map(|name| dir.path().join(name));
        fs::write(&path, "old").unwrap();
        fs::write(&other, "other").unwrap();
        symlink(&other, &temporary).unwrap();
        replace(&path, &temporary, b"new", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read(&other).unwrap(), b"other");
        assert!(!temporary.exists());
    }
}
