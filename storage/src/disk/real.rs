//! A directory of the operating system.

use super::{Disk, DiskFile, DiskSpace};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, StatVfs, openat, renameat, statat, unlinkat};
use rustix::io::{Errno, retry_on_intr};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size of one removal step. Removing 64 MiB at once delays other syncs by some ten
/// milliseconds (ext4).
const REMOVAL_STEP_BYTES: u64 = 1 << 20;
const REMOVAL_PAUSE: Duration = Duration::from_millis(1);

/// A directory of the operating system. Files are opened close-on-exec and created with mode 0600.
///
/// All names are resolved in the opened directory, not by its path. If the directory is moved and
/// replaced by another one, which another process may use, nothing is written there.
#[derive(Debug)]
pub struct RealDisk {
    path: PathBuf,
    directory: File,
}

impl RealDisk {
    /// Opens an existing directory. `NotADirectory` if it is something else.
    pub fn open(path: impl AsRef<Path>) -> io::Result<RealDisk> {
        let path = path.as_ref().to_path_buf();
        let directory = File::open(&path)?;
        if !directory.metadata()?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        Ok(RealDisk { path, directory })
    }

    fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR;
        let file = retry_on_intr(|| openat(&self.directory, name, flags, mode))?;
        Ok(file.into())
    }
}

/// The minimum number of free inodes. Below it the disk counts as full, because operations that
/// free space create files, too.
const FREE_INODES_MIN: u64 = 32;

/// The space in the file system of `path`.
pub fn space_at(path: &Path) -> io::Result<DiskSpace> {
    Ok(space_in(&rustix::fs::statvfs(path)?))
}

fn space_in(stat: &StatVfs) -> DiskSpace {
    // File systems without a fixed number of inodes, such as btrfs, report 0.
    let has_free_inodes = stat.f_files == 0 || stat.f_favail > FREE_INODES_MIN;
    DiskSpace {
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
        free: match has_free_inodes {
            true => stat.f_bavail.saturating_mul(stat.f_frsize),
            false => 0,
        },
    }
}

impl Disk for RealDisk {
    type File = RealFile;

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(&self.directory)? {
            if let Ok(name) = entry?.file_name().to_str()
                && !matches!(name, "." | "..")
            {
                names.push(name.to_owned());
            }
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<RealFile> {
        let file = self.open_file(name, OFlags::RDWR)?;
        Ok(RealFile { file })
    }

    fn create(&self, name: &str) -> io::Result<RealFile> {
        let file = self.open_file(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        Ok(RealFile { file })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.directory, from, &self.directory, to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(unlinkat(&self.directory, name, AtFlags::empty())?)
    }

    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        let file = self.open_file(name, OFlags::WRONLY)?;
        let mut left = file.metadata()?.len();
        while left > REMOVAL_STEP_BYTES {
            left -= REMOVAL_STEP_BYTES;
            file.set_len(left)?;
            std::thread::sleep(REMOVAL_PAUSE);
        }
        self.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.directory.sync_all()
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        match statat(&self.directory, name, AtFlags::empty()) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        let stat = statat(&self.directory, name, AtFlags::empty())?;
        // The type is the platform's; no file has a negative length.
        Ok(stat.st_size as u64)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        Ok(space_in(&rustix::fs::fstatvfs(&self.directory)?))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

/// An open file of a [`RealDisk`].
#[derive(Debug)]
pub struct RealFile {
    file: File,
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_was_moved_keeps_its_files_and_the_next_one_gets_none() {
        let dir = tempfile::tempdir().unwrap();
        let [path, moved] = ["log", "moved"].map(|name| dir.path().join(name));
        std::fs::create_dir(&path).unwrap();
        let disk = RealDisk::open(&path).unwrap();
        disk.create("a").unwrap().set_len(3).unwrap();
        std::fs::rename(&path, &moved).unwrap();
        std::fs::create_dir(&path).unwrap();
        for name in ["a", "b", "c"] {
            std::fs::write(path.join(name), "of another process").unwrap();
        }
        disk.create("b").unwrap();
        disk.rename("b", "c").unwrap();
        assert_eq!((disk.len("a").unwrap(), disk.len("c").unwrap()), (3, 0));
        assert!(!disk.exists("b").unwrap());
        disk.remove("a").unwrap();
        disk.remove_gradually("c").unwrap();
        assert_eq!(disk.list().unwrap(), [] as [&str; 0]);
        for name in ["a", "b", "c"] {
            let left = std::fs::read(path.join(name)).unwrap();
            assert_eq!(left, b"of another process");
        }
    }

    #[test]
    fn gradual_removal_works_for_files_of_any_size() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path()).unwrap();
        for bytes in [0, 1, REMOVAL_STEP_BYTES, 5 * REMOVAL_STEP_BYTES / 2] {
            disk.create("a").unwrap().set_len(bytes).unwrap();
            disk.remove_gradually("a").unwrap();
            assert!(!disk.exists("a").unwrap());
        }
        let missing = disk.remove_gradually("a").unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }
}
