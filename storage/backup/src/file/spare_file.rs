//! Temporary files for backups, beside a running member.

use crate::file::temporary_file::TemporaryFile;
use holdfast_storage::disk::{Purpose, space_at};
use std::io::{self, Write};
use std::path::Path;

/// Bytes written between two checks of the free disk space.
const ROOM_CHECK_BYTES: usize = 8 << 20;

/// Checks that the copy leaves enough disk space for the log and the store.
///
/// # Errors
/// `StorageFull`, and those of the file system.
pub fn check_room(dir: &Path, bytes: u64) -> io::Result<()> {
    let space = space_at(dir)?;
    if space.has_room(Purpose::Optional, bytes) {
        return Ok(());
    }
    let text = format!(
        "no space for a copy of {bytes} bytes in {}: {} bytes are free, of which {} are reserved for writes. Save it from another member, or free some disk space",
        dir.display(),
        space.free,
        space.reserve(Purpose::Optional)
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// An unlinked file whose writes fail before the disk is too full for the log and the store.
pub struct SpareFile<'a> {
    file: TemporaryFile,
    directory: &'a Path,
    unchecked_bytes: usize,
}

impl<'a> SpareFile<'a> {
    /// Creates it, if `directory` has room for `bytes`.
    ///
    /// # Errors
    /// `StorageFull`, and those of the file system.
    pub fn create(directory: &'a Path, bytes: u64) -> io::Result<SpareFile<'a>> {
        check_room(directory, bytes)?;
        Ok(SpareFile {
            file: TemporaryFile::create(directory)?,
            directory,
            unchecked_bytes: 0,
        })
    }

    /// The file, to read it.
    pub fn into_file(self) -> TemporaryFile {
        self.file
    }
}

impl Write for SpareFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unchecked_bytes += bytes.len();
        if self.unchecked_bytes > ROOM_CHECK_BYTES {
            check_room(self.directory, 0)?;
            self.unchecked_bytes = 0;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
