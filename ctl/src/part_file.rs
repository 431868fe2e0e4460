//! A file that gets its name only when it is complete.

use std::{
    fs::{self, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use rustix::fs::{Advice, fadvise};

use crate::{Exit, Failure};

const WRITE_BEHIND_BYTES: u64 = 1 << 20;

/// A temporary file next to the target, deleted on drop. The target name never refers to an
/// incomplete snapshot.
pub(crate) struct PartFile {
    path: PathBuf,
    file: File,
    length: u64,
    written_back: u64,
}

impl PartFile {
    pub(crate) fn create(target: &Path) -> Result<PartFile, Failure> {
        // A random name: another command may save to the same target, and another user could guess
        // a fixed name.
        let number = RandomState::new().hash_one(std::process::id());
        let mut path = target.as_os_str().to_owned();
        path.push(format!(".{number:016x}.part"));
        let path = PathBuf::from(path);
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            // A snapshot contains all data, including secrets.
            .mode(0o600)
            .open(&path)
            .map_err(|error| interrupted(format!("could not open {} ({error})", path.display())))?;
        Ok(PartFile {
            path,
            file,
            length: 0,
            written_back: 0,
        })
    }

    /// Appends bytes. Their write-back starts early, so that the final sync is short.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.length += bytes.len() as u64;
        if self.length - self.written_back >= WRITE_BEHIND_BYTES {
            // On dirty pages, this advice starts the write-back. It is only an optimisation.
            let _ = fadvise(&self.file, self.written_back, None, Advice::DontNeed);
            self.written_back = self.length;
        }
        Ok(())
    }

    pub(crate) fn finish(self, target: &Path) -> Result<(), Failure> {
        let failed =
            |what: &str, error: io::Error| interrupted(format!("could not {what} ({error})"));
        self.file
            .sync_all()
            .map_err(|error| failed("fsync snapshot", error))?;
        fs::rename(&self.path, target).map_err(|error| {
            let (from, to) = (self.path.display(), target.display());
            failed(&format!("rename {from} to {to}"), error)
        })?;
        // The rename is durable only after the directory is synced.
        let directory = match target.parent() {
            Some(parent) if parent != Path::new("") => parent,
            _ => Path::new("."),
        };
        File::open(directory)
            .and_then(|directory| directory.sync_all())
            .map_err(|error| failed("fsync the directory", error))
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After `finish` there is no file with this name.
        let _ = fs::remove_file(&self.path);
    }
}

fn interrupted(text: String) -> Failure {
    Failure::new(Exit::Interrupted, text)
}
