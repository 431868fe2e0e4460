//! Chooses the system user as whom a restore writes its files.

use crate::restore::{Error, failed_at};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};

/// When root restores, the owner of the data directory, so that the server's user can write to the
/// files. It is determined once, because that user may be able to replace the directory.
#[derive(Clone, Copy)]
pub(super) struct DirectoryOwner(Option<(Uid, Gid)>);

impl DirectoryOwner {
    pub(super) fn of(folder: &Path) -> DirectoryOwner {
        let found = folder.metadata().ok();
        let other = found.filter(|found| geteuid().is_root() && found.uid() != 0);
        DirectoryOwner(other.map(|found| (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()))))
    }

    /// Runs `work` on a new thread with the owner's user and group IDs, which its child threads
    /// inherit. The calling thread can still read backups and keys. Errors name `folder`.
    pub(super) fn run<T: Send>(
        self,
        folder: &Path,
        work: impl FnOnce() -> Result<T, Error> + Send,
    ) -> Result<T, Error> {
        let run = || {
            if let Some((user, group)) = self.0 {
                set_thread_groups(&[])
                    .and_then(|()| set_thread_gid(group))
                    .and_then(|()| set_thread_uid(user))
                    .map_err(|error| failed_at(folder, std::io::Error::from(error)))?;
            }
            work()
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, run);
            let thread = thread.map_err(|error| failed_at(folder, error))?;
            thread.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Refuses a folder that root would write to, if another user can point its path elsewhere. Root
    /// would then overwrite and remove files of that user's choice.
    pub(super) fn check_path(self, folder: &Path) -> Result<(), Error> {
        if self.0.is_some() || !geteuid().is_root() {
            return Ok(());
        }
        let whole = std::path::absolute(folder).map_err(|error| failed_at(folder, error))?;
        let check = || match foreign_part(&whole) {
            None => Ok(()),
            Some(part) => Err(Error::from(format!(
                "root does not restore into {}, because {} belongs to another user: create the directory and give it to the server's user, or run this as that user",
                folder.display(),
                part.display()
            ))),
        };
        check()?;
        // In a directory like /tmp, another user could still create it. Its opening reports errors.
        let _ = DirBuilder::new().recursive(true).mode(0o700).create(&whole);
        check()
    }
}

/// A part of this path, or of the target of one of its links, that belongs to another user than root
/// and the one who ran sudo.
fn foreign_part(path: &Path) -> Option<PathBuf> {
    let caller = std::env::var("SUDO_UID").ok();
    let caller = caller.and_then(|id| id.parse().ok()).unwrap_or(0);
    path.ancestors().find_map(|part| {
        let found = part.symlink_metadata().ok()?;
        if ![0, caller].contains(&found.uid()) {
            return Some(part.to_owned());
        }
        // Only a link that can be resolved is followed, so this ends.
        let target = part.canonicalize().and_then(|_| part.read_link()).ok()?;
        foreign_part(&part.parent()?.join(target))
    })
}
