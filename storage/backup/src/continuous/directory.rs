//! Writes and deletes the files of a `file` archive without following links below its root.
//!
//! Other machines can write to a shared directory. With a link, they could make the leader change
//! its own files. So each directory is opened relative to its parent, which also excludes races.

use crate::continuous::ArchiveError;
use object_store::PutPayload;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, mkdirat, openat, renameat, unlinkat};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

/// Small sections are collected into writes of this size.
const WRITE_BYTES: usize = 256 << 10;
/// An upload appends to its temporary file all the time. If it was only slow, it is repeated.
const LEFTOVER_AGE_MIN: Duration = Duration::from_secs(600);

/// Runs an operation on the object `name` on another thread, because a network disk may hang.
pub(crate) async fn blocking<T: Send + 'static>(
    name: &str,
    operation: impl FnOnce(&str) -> io::Result<T> + Send + 'static,
) -> Result<T, ArchiveError> {
    let owned = name.to_owned();
    let result = tokio::task::spawn_blocking(move || operation(&owned)).await;
    result
        .map_err(io::Error::other)?
        .map_err(|error| ArchiveError::object(name, error))
}

fn sync(file: &File) -> io::Result<()> {
    if cfg!(test) { Ok(()) } else { file.sync_all() }
}

/// Opens the directory of an object, and returns it with the object's file name. With `creates`,
/// missing directories are created.
fn open_parent<'a>(root: &Path, mut name: &'a str, creates: bool) -> io::Result<(File, &'a str)> {
    let mut directory = File::open(root)?;
    while let Some((next, below)) = name.split_once('/') {
        if next == ".." {
            return Err(io::Error::other("its path leaves the archive"));
        }
        if creates {
            match mkdirat(&directory, next, Mode::from_raw_mode(0o777)) {
                Ok(()) => sync(&directory)?,
                Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        directory = match openat(&directory, next, flags, Mode::empty()) {
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(io::Error::other(format!(
                    "{next} is a link or a file: remove it"
                )));
            }
            opened => opened?.into(),
        };
        name = below;
    }
    Ok((directory, name))
}

/// Deletes a file if it exists, and the directories that become empty.
pub(crate) fn delete(root: &Path, mut name: &str) -> io::Result<()> {
    let unlink = |name: &str, flags| {
        let (directory, name) = open_parent(root, name, false)?;
        unlinkat(directory, name, flags).map_err(io::Error::from)
    };
    match unlink(name, AtFlags::empty()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        deleted => deleted?,
    }
    while let Some((above, _)) = name.rsplit_once('/')
        && unlink(above, AtFlags::REMOVEDIR).is_ok()
    {
        name = above;
    }
    Ok(())
}

/// The name of the object of which this is a temporary file.
fn object_of_temporary(name: &str) -> Option<&str> {
    let (object, random) = name.rsplit_once('#')?;
    random.parse::<u64>().is_ok().then_some(object)
}

/// Whether an object has a temporary file, or has got its contents since it was listed as empty.
pub(crate) fn is_being_written(root: &Path, name: &str) -> io::Result<bool> {
    let (directory, file) = name.rsplit_once('/').unwrap_or(("", name));
    for entry in root.join(directory).read_dir()? {
        if entry?.file_name().to_str().and_then(object_of_temporary) == Some(file) {
            return Ok(true);
        }
    }
    Ok(root.join(name).metadata()?.len() > 0)
}

/// Deletes the abandoned temporary files below a directory. One stays while an empty file has its
/// object's name, which would otherwise look like lost contents.
pub(crate) fn delete_leftovers(root: &Path, directory: &str) -> io::Result<()> {
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        // Uploads and deletions change the directories meanwhile.
        for entry in root
            .join(&directory)
            .read_dir()
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = format!("{directory}/{}", entry.file_name().display());
            let is_empty = |object| root.join(object).metadata().is_ok_and(|it| it.len() == 0);
            let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(name);
            } else if object_of_temporary(&name).is_some_and(|object| !is_empty(object))
                && age() > Some(LEFTOVER_AGE_MIN)
            {
                delete(root, &name)?;
            }
        }
    }
    Ok(())
}

/// A file that gets its name when it is complete.
pub(crate) struct NewFile {
    /// Declared first, so that the file is closed before its temporary name is deleted: NFS renames
    /// an open file instead of deleting it.
    file: File,
    temporary: TemporaryName,
    name: String,
}

/// The temporary name of a [`NewFile`]. Dropping this value deletes the name.
struct TemporaryName {
    directory: File,
    name: String,
}

impl NewFile {
    pub(crate) fn create(root: &Path, name: &str) -> io::Result<NewFile> {
        let (directory, name) = open_parent(root, name, true)?;
        // `object_store` does not list names of this form.
        let temporary_name = format!("{name}#{}", rand::random::<u64>());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = openat(
            &directory,
            &temporary_name,
            flags,
            Mode::from_raw_mode(0o666),
        )?;
        Ok(NewFile {
            file: file.into(),
            temporary: TemporaryName {
                directory,
                name: temporary_name,
            },
            name: name.to_owned(),
        })
    }

    /// Appends and syncs a part. One sync of a whole large file would occupy the disk for seconds,
    /// and delay the raft log if that is on the same disk.
    pub(crate) fn append(mut self, part: &PutPayload) -> io::Result<NewFile> {
        let mut buffered = io::BufWriter::with_capacity(WRITE_BYTES, &mut self.file);
        part.iter()
            .try_for_each(|bytes| buffered.write_all(bytes))?;
        buffered
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        sync(&self.file)?;
        Ok(self)
    }

    /// Gives the file its final name. Returns `false` if that name exists.
    pub(crate) fn finish(self) -> io::Result<bool> {
        // Some shares refuse to rename an open file.
        drop(self.file);
        let TemporaryName { directory, name } = &self.temporary;
        let linked = linkat(directory, name, directory, &self.name, AtFlags::empty());
        // Shares such as SMB have no hard links, and refuse them with various errors. There, an
        // empty file reserves the name.
        let named = linked.or_else(|error| {
            if error == Errno::EXIST {
                return Err(error);
            }
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            openat(directory, &self.name, flags, Mode::from_raw_mode(0o666))?;
            renameat(directory, name, directory, &self.name)
        });
        match named {
            Ok(()) => sync(directory).map(|()| true),
            Err(Errno::EXIST) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        // Errors are ignored, because a leftover file is not part of any backup.
        let _ = unlinkat(&self.directory, &self.name, AtFlags::empty());
    }
}
