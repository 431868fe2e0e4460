//! Errors of the store, one enum per operation.

use super::anchor::shown;
use crate::disk::is_disk_full;
use crate::types::{Revision, TenantId};
use std::{io, path::PathBuf};

/// An error of the engine, whose type stays inside this crate.
pub type EngineError = Box<dyn std::error::Error + Send + Sync>;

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
    /// The store is damaged where no repair is safe, and the options forbid setting it aside.
    /// Nothing was changed.
    #[error("store is damaged: {}: {reason}", path.display())]
    Damaged {
        /// The damaged file or directory.
        path: PathBuf,
        /// What is wrong, with the offset where there is one.
        reason: String,
    },
    /// The engine failed for another reason.
    #[error("store {}: {source}", path.display())]
    Engine {
        /// The store's directory.
        path: PathBuf,
        /// The engine's error.
        source: EngineError,
    },
}

impl OpenError {
    /// Resolves the path now, because it cannot be resolved after the store is closed.
    pub(super) fn shown(mut self) -> OpenError {
        let (OpenError::Io { path, .. }
        | OpenError::Locked { path }
        | OpenError::NewerFormat { path, .. }
        | OpenError::Damaged { path, .. }
        | OpenError::Engine { path, .. }) = &mut self;
        *path = shown(path);
        self
    }

    /// Whether opening failed because the disk is full.
    pub(super) fn is_disk_full(&self) -> bool {
        match self {
            OpenError::Io { source, .. } => is_disk_full(source),
            OpenError::Engine { source, .. } => match source.downcast_ref() {
                Some(fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e))) => {
                    is_disk_full(e)
                }
                _ => matches!(
                    source.downcast_ref(),
                    Some(
                        PersistError::NoSpace { .. } | PersistError::Stopped { no_space: true, .. }
                    )
                ),
            },
            _ => false,
        }
    }

    pub(super) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> OpenError {
        let path = path.into();
        move |source| OpenError::Io { path, source }
    }
}

/// Why a row could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The record is not a valid row.
    #[error("row {}/{} of tenant {tenant} is damaged: {reason}", revision.main, revision.sub)]
    Corrupt {
        /// The row's tenant.
        tenant: TenantId,
        /// The row's revision.
        revision: Revision,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A key in the row keyspace is not a valid row key.
    #[error("store has an invalid row key near tenant {tenant}")]
    CorruptKey {
        /// The tenant being read.
        tenant: TenantId,
    },
    /// The engine could not read (I/O error or a failed block checksum).
    #[error("store could not be read: {0}")]
    Engine(#[source] EngineError),
}

impl ReadError {
    pub(super) fn engine(error: fjall::Error) -> ReadError {
        ReadError::Engine(Box::new(error))
    }
}

/// Why staged rows could not be written to disk. They stay staged and readable.
#[derive(Debug, thiserror::Error)]
pub enum PersistError {
    /// The disk is full, or only its reserve is left. Nothing was written, and a later call can
    /// succeed.
    #[error("no space left for the store in {}", shown(path).display())]
    NoSpace {
        /// The store's directory.
        path: PathBuf,
    },
    /// A write failed, and the engine accepts no writes until the store is reopened. The member
    /// must stop serving writes. Changes applied meanwhile are in the raft log.
    #[error("store in {} stopped writing{}: {reason}", shown(path).display(), if *no_space { " because the disk is, or was, full" } else { "" })]
    Stopped {
        /// The store's directory.
        path: PathBuf,
        /// Whether a full disk is the cause, or may be.
        no_space: bool,
        /// The first failure.
        reason: String,
    },
    /// The mark beside the journal could not be written. The raft log must not be cut. A later call
    /// can succeed.
    #[error("{}: {source}", shown(path).display())]
    Mark {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The journal on disk does not end where the engine reported.
    #[error("journal {} is damaged at offset {offset}: {reason}", shown(path).display())]
    Journal {
        /// The journal file.
        path: PathBuf,
        /// The position in the file, in bytes.
        offset: u64,
        /// What is wrong.
        reason: &'static str,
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
