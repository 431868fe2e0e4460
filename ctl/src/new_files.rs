//! Creates several files that belong together: if a later step fails, all are removed again.

use std::{
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

pub(crate) use holdfast_certs::Access;
use holdfast_certs::Issued;
use holdfast_runtime::files::{sync_dir, sync_parent};

use crate::{Exit, Failure, output};

/// New files in one directory. Unless [`NewFiles::keep`] is called, they are removed on drop, with
/// the directory if it is new.
#[derive(Debug)]
pub(crate) struct NewFiles {
    dir: PathBuf,
    new_dirs: Vec<PathBuf>,
    new_files: Vec<PathBuf>,
}

impl NewFiles {
    /// Creates the directory `dir` and its parents if they do not exist, for their owner only. The
    /// permissions of an existing directory are kept: it may be one that others use.
    ///
    /// # Errors
    ///
    /// `dir` already has a file with one of these `names`, or cannot be created.
    pub(crate) fn begin(dir: &Path, names: &[&str]) -> Result<NewFiles, Failure> {
        for name in names {
            let path = dir.join(name);
            // Also finds a symbolic link without a target.
            if fs::symlink_metadata(&path).is_ok() {
                return Err(exists(&path));
            }
        }
        let mut files = NewFiles {
            dir: dir.to_owned(),
            new_dirs: Vec::new(),
            new_files: Vec::new(),
        };
        let missing = dir
            .ancestors()
            .take_while(|path| *path != Path::new("") && !path.exists());
        for path in missing.collect::<Vec<_>>().into_iter().rev() {
            match DirBuilder::new().mode(0o700).create(path) {
                Ok(()) => files.new_dirs.push(path.to_owned()),
                // A concurrent command has created it, so this one must not remove it.
                Err(_) if path.is_dir() => {}
                Err(error) => return Err(cannot_create(path, &error)),
            }
            sync_parent(path).map_err(|error| cannot_create(path, &error))?;
        }
        Ok(files)
    }

    /// Creates a file. When this returns, the file survives a power failure.
    ///
    /// # Errors
    ///
    /// The file exists, or cannot be written.
    pub(crate) fn add(
        &mut self,
        name: &str,
        text: impl AsRef<[u8]>,
        access: Access,
    ) -> Result<(), Failure> {
        let path = self.dir.join(name);
        // Another process may have created the file in the meantime. It is never overwritten,
        // because it may be the only copy of a key.
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(access as u32)
            .open(&path)
            .map_err(|error| match error.kind() {
                io::ErrorKind::AlreadyExists => exists(&path),
                _ => cannot_create(&path, &error),
            })?;
        self.new_files.push(path.clone());
        file.write_all(text.as_ref())
            .and_then(|()| file.sync_all())
            .and_then(|()| sync_dir(&self.dir))
            .map_err(|error| cannot_create(&path, &error))
    }

    /// Creates `<name>.key` and `<name>.crt`, like [`NewFiles::add`].
    pub(crate) fn add_pair(&mut self, name: &str, issued: &Issued) -> Result<(), Failure> {
        for (name, text, access) in issued.files(name) {
            self.add(&name, text, access)?;
        }
        Ok(())
    }

    /// Renames the one new file, `from`, so that it replaces `to`.
    ///
    /// # Errors
    ///
    /// The file cannot be renamed.
    pub(crate) fn replace(self, from: &str, to: &str) -> Result<(), Failure> {
        let (dir, target) = (self.dir.clone(), self.dir.join(to));
        fs::rename(dir.join(from), &target).map_err(|error| cannot_create(&target, &error))?;
        self.keep();
        sync_dir(&dir).map_err(|error| cannot_create(&target, &error))
    }

    /// Keeps the files.
    pub(crate) fn keep(mut self) {
        self.new_files.clear();
        self.new_dirs.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        let files = self
            .new_files
            .iter()
            .map(|path| (path, fs::remove_file(path)));
        let dirs = self.new_dirs.iter().rev();
        // The files are removed first, because only an empty directory can be removed.
        for (path, removed) in files.chain(dirs.map(|path| (path, fs::remove_dir(path)))) {
            if let Err(error) = removed {
                let text = format!("warning: cannot remove {}: {error}\n", path.display());
                output::write_stderr(text.as_bytes());
            }
        }
    }
}

fn exists(path: &Path) -> Failure {
    let text = format!(
        "{} already exists; use another directory, or move the file away",
        path.display()
    );
    Failure::new(Exit::Error, text)
}

fn cannot_create(path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        Exit::Error,
        format!("cannot create {}: {error}", path.display()),
    )
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::PermissionsExt, sync::Barrier, thread};

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn new_files_and_directories_are_removed_unless_kept() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b");
        let mut files = NewFiles::begin(&dir, &["key", "cert"]).unwrap();
        files.add("key", "secret", Access::Owner).unwrap();
        files.add("cert", "public", Access::Everyone).unwrap();
        for (path, expected) in [
            (root.path().join("a"), 0o700),
            (dir.clone(), 0o700),
            (dir.join("key"), 0o600),
            (dir.join("cert"), 0o644),
        ] {
            assert_eq!(mode(&path), expected, "{}", path.display());
        }
        drop(files);
        assert_eq!(root.path().read_dir().unwrap().count(), 0);

        let mut files = NewFiles::begin(&dir, &["key"]).unwrap();
        files.add("key", "secret", Access::Owner).unwrap();
        files.keep();
        assert_eq!(fs::read(dir.join("key")).unwrap(), b"secret");
    }

    #[test]
    fn concurrent_commands_share_new_parent_directories() {
        let root = tempfile::tempdir().unwrap();
        let names = ["a", "b", "c", "d"];
        let start = Barrier::new(names.len());
        for round in 0..20 {
            // Each missing parent is a chance for the race.
            let parent = root.path().join(format!("{round}/").repeat(10));
            thread::scope(|scope| {
                for name in names {
                    let (dir, start) = (parent.join(name), &start);
                    scope.spawn(move || {
                        start.wait();
                        NewFiles::begin(&dir, &[]).unwrap().keep();
                    });
                }
            });
            assert_eq!(parent.read_dir().unwrap().count(), names.len());
        }
    }

    #[test]
    fn existing_files_and_directories_stay_as_they_are() {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::write(root.path().join("old"), "old").unwrap();
        std::os::unix::fs::symlink("nowhere", root.path().join("link")).unwrap();
        for name in ["old", "link"] {
            let error = NewFiles::begin(root.path(), &["new", name]).unwrap_err();
            assert!(error.to_string().contains("already exists"), "{error}");
        }
        let mut files = NewFiles::begin(root.path(), &["new"]).unwrap();
        files.add("new", "new", Access::Everyone).unwrap();
        // As if another process had created the file after the check.
        assert!(files.add("old", "new", Access::Everyone).is_err());
        assert!(files.add("link", "new", Access::Everyone).is_err());
        drop(files);
        assert_eq!(fs::read(root.path().join("old")).unwrap(), b"old");
        assert!(!root.path().join("new").exists());
        assert_eq!(mode(root.path()), 0o755);
    }
}
