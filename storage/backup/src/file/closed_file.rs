//! A temporary file that needs no file descriptor between two reads.

use crate::file::ReadAt;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A file that is open only while it is read, because a restore may have more files than a process
/// can open.
pub(crate) struct ClosedFile<P> {
    path: P,
    /// Device and inode, which each read checks. A restore may run as root in a directory whose
    /// owner replaces the file by a link.
    id: (u64, u64),
}

impl<P: AsRef<Path>> ClosedFile<P> {
    pub(crate) fn new(file: &File, path: P) -> io::Result<ClosedFile<P>> {
        let found = file.metadata()?;
        let id = (found.dev(), found.ino());
        Ok(ClosedFile { path, id })
    }

    fn open(&self) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(self.path.as_ref(), flags, Mode::empty())?);
        let found = file.metadata()?;
        match (found.dev(), found.ino()) == self.id {
            true => Ok(file),
            false => Err(io::Error::other("the download was replaced")),
        }
    }
}

impl<P: AsRef<Path> + Send + Sync> ReadAt for ClosedFile<P> {
    fn length(&self) -> io::Result<u64> {
        Ok(self.open()?.metadata()?.len())
    }

    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.open()?.fill(buffer, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::NamedTempFile;

    #[test]
    fn a_replaced_download_is_not_read() {
        let [download, other] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let closed = ClosedFile::new(download.as_file(), download.path()).unwrap();
        assert_eq!(closed.length().unwrap(), 0);
        for link in [std::fs::hard_link, std::os::unix::fs::symlink] {
            std::fs::remove_file(download.path()).unwrap();
            link(other.path(), download.path()).unwrap();
            assert!(closed.length().is_err() && closed.fill(&mut [], 0).is_err());
        }
    }
}
