//! Errors of the store, one enum per operation.

use super::anchor::real_path;
use crate::keyring::CipherError;
use crate::types::{Revision, TenantId};
use std::{
    io,
    path::{Path, PathBuf},
};

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process has the store open.
    #[error("store {} is in use by another process", path.display())]
    Locked {
        /// The store's directory.
        path: PathBuf,
    },
    /// The store was written by a newer version.
    #[error("store {} has format {found}, this program knows formats up to {supported}; use a newer program", path.display())]
    NewerFormat {
        /// The store's directory.
        path: PathBuf,
        /// The format found.
        found: u32,
        /// The newest format this program knows.
        supported: u32,
    },
    /// The keyring does not match the store. This is not damage, so the store is not moved aside.
    #[error("store {}: {reason}; put back this member's own keyring files, or replace the member", path.display())]
    Key {
        /// The file or directory.
        path: PathBuf,
        /// What does not fit.
        reason: &'static str,
    },
    /// The store is damaged. Nothing was changed.
    #[error("store is damaged: {}: {reason}", path.display())]
    Damaged {
        /// The damaged file or directory.
        path: PathBuf,
        /// What is wrong, with the offset where there is one.
        reason: String,
    },
}

impl OpenError {
    /// Whether the store's files are at fault, and not the process or its keys.
    pub fn is_damage(&self) -> bool {
        match self {
            OpenError::Io { source, .. } => is_damage(source),
            other => matches!(other, OpenError::Damaged { .. }),
        }
    }

    /// Resolves the path now, because it cannot be resolved after the store is closed.
    pub(super) fn with_real_path(mut self) -> OpenError {
        let (OpenError::Io { path, .. }
        | OpenError::Locked { path }
        | OpenError::Key { path, .. }
        | OpenError::NewerFormat { path, .. }
        | OpenError::Damaged { path, .. }) = &mut self;
        *path = real_path(path);
        self
    }

    pub(super) fn damaged(path: &Path, reason: impl Into<String>) -> OpenError {
        OpenError::Damaged {
            path: path.to_owned(),
            reason: reason.into(),
        }
    }

    /// Classifies an I/O error: a missing or invalid file is damage, and any other failure is not.
    pub(super) fn unreadable(path: &Path, error: io::Error) -> OpenError {
        if let Some(cause) = error
            .get_ref()
            .and_then(|cause| cause.downcast_ref::<CipherError>())
        {
            return OpenError::Key {
                path: path.to_owned(),
                reason: cause.reason(),
            };
        }
        match error.kind() {
            io::ErrorKind::NotFound => OpenError::damaged(path, "is missing"),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                OpenError::damaged(path, error.to_string())
            }
            _ => OpenError::io(path)(error),
        }
    }

    pub(super) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> OpenError {
        let path = path.into();
        move |source| OpenError::Io { path, source }
    }
}

/// A part of one tenant's segments is missing, invalid or unreadable. The text has no key, value or
/// folder, because clients may see it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{part} of tenant {tenant} is damaged: {reason}")]
pub struct Damage {
    /// The tenant.
    pub tenant: TenantId,
    /// The row or the file.
    pub part: String,
    /// What is wrong with it.
    pub reason: String,
}

impl Damage {
    pub(super) fn of_row(tenant: TenantId, revision: Revision, reason: &str) -> Damage {
        Damage {
            tenant: tenant.owner(),
            part: format!("row {}/{}", revision.main, revision.sub),
            reason: reason.to_owned(),
        }
    }

    pub(super) fn of_file(tenant: TenantId, path: &Path, reason: impl ToString) -> Damage {
        Damage {
            tenant: tenant.owner(),
            part: format!("file {}", path.file_name().unwrap_or_default().display()),
            reason: reason.to_string(),
        }
    }
}

/// Whether an error is about the file, and not about the process. File systems report their own
/// corruption with `EUCLEAN` and `EBADMSG`.
pub(super) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    use rustix::io::Errno;
    matches!(error.kind(), NotFound | UnexpectedEof | InvalidData)
        || matches!(
            Errno::from_io_error(error),
            Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG)
        )
}

/// Why a row could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Stored rows of one tenant are lost.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The catalog could not be read, or the process lacks a resource or a permission.
    #[error("store could not be read: {}: {source}", path.file_name().unwrap_or_default().display())]
    Io {
        /// The file or directory. The message has only its name, because clients may see it.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

impl ReadError {
    /// Whether the catalog's files are at fault, and not the process or its keys.
    pub fn is_catalog_damage(&self) -> bool {
        matches!(self, ReadError::Io { source, .. } if is_damage(source))
    }
}

/// Why staged rows could not be written to disk. They stay staged and readable.
#[derive(Debug, thiserror::Error)]
pub enum PersistError {
    /// The disk is full, or only its reserve is left. Nothing was written, and a later call can
    /// succeed.
    #[error("no space left for the store in {}", real_path(path).display())]
    NoSpace {
        /// The store's directory.
        path: PathBuf,
    },
    /// A write or sync failed, so the contents of the files are unknown. The process must stop. The
    /// raft log has all changes since the last checkpoint.
    #[error("store in {} stopped writing: {reason}", real_path(path).display())]
    Stopped {
        /// The store's directory.
        path: PathBuf,
        /// The first failure.
        reason: String,
    },
    /// The key of a state record is too long for the engine.
    #[error("key of a state record has {len} bytes, more than the limit of {max}")]
    MetaKeyTooLong {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
}
