//! The file operations on which the durable formats are built. With them the raft log runs
//! unchanged on a real directory ([`RealDisk`]) and on an in-memory disk that can lose unsynced
//! data (`MemDisk` of `holdfast-doubles`).
//!
//! A [`Disk`] is one flat directory. Both kinds promise only what POSIX does. A write is durable
//! after [`DiskFile::sync_data`] returned. A name (created, renamed, removed) is durable after
//! [`Disk::sync_dir`] returned. After a failed sync, the state is unknown.

mod real;
mod space;

pub use real::{RealDisk, RealFile, space_at};
pub use space::{DiskSpace, Purpose, is_disk_full};

use std::fmt;
use std::io;
use std::path::PathBuf;

/// One directory of files.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// An open file of this disk.
    type File: DiskFile;

    /// The names of all files, in no particular order. Names that are not UTF-8 are left out, since
    /// this program does not create them.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing; `NotFound` if there is none.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Creates an empty file, open for reading and writing; `AlreadyExists` if the name is taken.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Renames atomically, replacing `to` if it exists. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a name. Durable after [`Disk::sync_dir`]. Open files of it stay usable.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Removes a large file that is not needed any more, in steps, so that other disk operations
    /// are not delayed. After a crash a shorter file may remain.
    fn remove_gradually(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }

    /// Makes all names durable as they are now.
    fn sync_dir(&self) -> io::Result<()>;

    /// Whether the name exists.
    fn exists(&self, name: &str) -> io::Result<bool>;

    /// The length in bytes of the file of that name.
    fn len(&self, name: &str) -> io::Result<u64>;

    /// The total and the free space.
    fn space(&self) -> io::Result<DiskSpace>;

    /// The full path, for messages.
    fn path(&self, name: &str) -> PathBuf;
}

/// An open file. Offsets and lengths are in bytes.
pub trait DiskFile: fmt::Debug + Send + Sync {
    /// Fills the buffer from `offset`; `UnexpectedEof` if the file is shorter.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`, extending the file if needed. On an error any part of it
    /// may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Returns when everything written, and the length needed to read it, is durable (`fdatasync`).
    /// After an error the state of the unsynced writes is unknown, and a later success proves
    /// nothing about them.
    fn sync_data(&self) -> io::Result<()>;

    /// Truncates the file, or extends it with a hole.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// The length now.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Writes zeros from `from` to `to`. They must really be written: after a hole or `fallocate`,
    /// each later sync would also change metadata (measured: 113 µs instead of 77 µs). Few zeros
    /// stay unsynced at any time, so that a sync of another file in the same file system need not
    /// wait for all of them.
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        static CHUNK: [u8; 256 * 1024] = [0; 256 * 1024];
        const UNSYNCED_BYTES_MAX: u64 = 4 * 1024 * 1024;
        let mut at = from;
        let mut unsynced_bytes = 0;
        while at < to {
            let size = (to - at).min(CHUNK.len() as u64);
            self.write_at(&CHUNK[..size as usize], at)?;
            at += size;
            unsynced_bytes += size;
            if unsynced_bytes >= UNSYNCED_BYTES_MAX && at < to {
                self.sync_data()?;
                unsynced_bytes = 0;
            }
        }
        Ok(())
    }
}
