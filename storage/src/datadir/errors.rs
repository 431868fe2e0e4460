//! Reasons to refuse a data directory. Each message says what to do.

use std::{
    io,
    path::{Path, PathBuf},
};

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory, or its file system, is not writable.
    #[error("data directory: {} cannot be written ({source}); a node needs write access", path.display())]
    ReadOnly {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// There is a file where the directory should be.
    #[error("data directory: {} is not a directory", path.display())]
    NotADirectory {
        /// The path.
        path: PathBuf,
    },
    /// The directory belongs to another user.
    #[error("data directory: {} belongs to user {owner}, this process runs as user {user}; {}", path.display(), advice(*owner, *user))]
    WrongOwner {
        /// The directory.
        path: PathBuf,
        /// The owner's user id.
        owner: u32,
        /// The user id of this process.
        user: u32,
    },
    /// Another process uses the directory.
    #[error(
        "data directory {} is used by another process{}: stop that process, or give this node a directory of its own. The directory itself is \
         locked, so that removing the file LOCK does not free it",
        path.display(),
        pid.map(|p| format!(" (pid {p})")).unwrap_or_default()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The other process, if it is known.
        pid: Option<u32>,
    },
    /// The directory was removed or replaced while it was in use.
    #[error(
        "{} was moved or replaced while this node used it. The node ends without writing anything more, which might go to another node's files. \
         Stop a node before you move its data",
        path.display()
    )]
    Moved {
        /// Its original path.
        path: PathBuf,
    },
    /// The directory was written by a newer version.
    #[error("data directory {} has format {found}, this program knows formats up to {supported}; use a newer program, because a newer release has created the cluster or finalized its upgrade. The directory was not changed", path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// The format found.
        found: u32,
        /// The newest format this program knows.
        supported: u32,
    },
    /// The directory has a format level that this program no longer reads.
    #[error("data directory {0} has an old format level, and was not changed. Start this member with its previous program, and finalize the upgrade to Holdfast {1} first. Or stop all members, and convert the directory of each: `holdfastctl upgrade convert {0} NEW_DIR`", path.display(), crate::level::first_release(crate::level::OLDEST_LEVEL))]
    OlderFormat {
        /// The directory.
        path: PathBuf,
    },
    /// The format file is damaged.
    #[error("data directory: {} is damaged; restore it or use another directory", path.display())]
    BadFormat {
        /// The file.
        path: PathBuf,
    },
    /// The directory holds data, but no format file.
    #[error("data directory: {} holds data, but the file FORMAT is missing; restore it or use another directory", path.display())]
    MissingFormat {
        /// The subdirectory that holds data.
        path: PathBuf,
    },
    /// The directory belongs to etcd.
    #[error("data directory: {} was made by etcd, whose files are not read here; give a directory of its own and copy the keys", path.display())]
    Etcd {
        /// The directory.
        path: PathBuf,
    },
    /// A conversion into the directory was interrupted.
    #[error("data directory: the conversion into {} is unfinished; if it no longer runs, delete this directory and convert again", .0.display())]
    FailedConversion(PathBuf),
    /// The directory holds other files.
    #[error("data directory: {} is not empty and was not made by this program (it holds {found:?}); give a directory of its own", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The name of one of them.
        found: String,
    },
    /// The directory is shared by all users, like `/tmp`.
    #[error("data directory: {} is a shared directory; give a directory below it", path.display())]
    Shared {
        /// The directory.
        path: PathBuf,
    },
    /// The raft log was in another directory before.
    #[error("data directory {}: the raft log is in {}, not in {}; give the same --wal-dir as before", path.display(), was.display(), now.display())]
    LogDirChanged {
        /// The directory.
        path: PathBuf,
        /// The log's directory.
        was: PathBuf,
        /// The log's directory as given now.
        now: PathBuf,
    },
}

fn advice(owner: u32, user: u32) -> String {
    if user == 0 {
        // The service could not write the files that root creates there.
        format!("run it as user {owner}, for example with `setpriv --reuid={owner} --clear-groups`")
    } else {
        "run as that user, or choose a subdirectory, which this process then creates itself"
            .to_owned()
    }
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| match source.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            DataDirError::ReadOnly { path, source }
        }
        io::ErrorKind::NotADirectory => DataDirError::NotADirectory { path },
        _ => DataDirError::Io { path, source },
    }
}

/// Why the member of a data directory could not be determined.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The directory is in use, or cannot be read.
    #[error(transparent)]
    Directory(#[from] DataDirError),
    /// The identity file cannot be read.
    #[error(transparent)]
    Identity(#[from] super::IdentityError),
    /// The directory has no identity file.
    #[error("{} is not the data directory of a member", path.display())]
    NoIdentity {
        /// The directory.
        path: PathBuf,
    },
}
