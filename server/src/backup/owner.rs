//! With whose permissions a restore writes.

use super::{CommandError, failed_at};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::os::unix::fs::MetadataExt;
use std::panic::resume_unwind;
use std::path::Path;

/// When root restores, the owner of the data directory, so that the server's user can write to the
/// files. It is determined once, because that user may be able to replace the directory.
#[derive(Clone, Copy)]
pub(super) struct Owner(Option<(Uid, Gid)>);

impl Owner {
    pub(super) fn of(folder: &Path) -> Owner {
        let found = folder.metadata().ok();
        let other = found.filter(|found| geteuid().is_root() && found.uid() != 0);
        Owner(other.map(|found| (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()))))
    }

    /// Runs `work` on another thread, which has the owner's IDs, as have those that it starts. The
    /// calling thread can still read backups and keys. Errors name `folder`.
    pub(super) fn run<T: Send>(
        self,
        folder: &Path,
        work: impl FnOnce() -> Result<T, CommandError> + Send,
    ) -> Result<T, CommandError> {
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

    /// Root removes nothing by a path that another user can point elsewhere.
    pub(super) fn may_remove_in(self, folder: &Path) -> bool {
        let is_root = self.0.is_none() && geteuid().is_root();
        !is_root || std::path::absolute(folder).is_ok_and(|path| is_only_roots(&path))
    }
}

/// Whether only root can change the parts of this path that exist, and the targets of its links.
fn is_only_roots(path: &Path) -> bool {
    const STICKY: u32 = 0o1000;
    const WRITABLE_BY_OTHERS: u32 = 0o022;
    let existing = |part| Some((part, Path::symlink_metadata(part).ok()?));
    path.ancestors().filter_map(existing).all(|(part, found)| {
        let is_protected = match found.is_symlink() {
            true => part.canonicalize().is_ok_and(|real| is_only_roots(&real)),
            false => found.mode() & WRITABLE_BY_OTHERS == 0 || found.mode() & STICKY != 0,
        };
        found.uid() == 0 && is_protected
    })
}
