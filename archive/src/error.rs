//! Why the archive cannot be read or written.

use holdfast_backup::encryption::KeyError;
use holdfast_backup::{BackupError, ExportError, MergeError};
use std::io;

/// Why the archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The URL has another form.
    #[error(
        "--backup-url must be file:///absolute/path or s3://bucket/prefix, without credentials"
    )]
    Url,
    /// The key file is unreadable or invalid.
    #[error("{0}")]
    Key(#[from] KeyError),
    /// The object store failed.
    #[error("{0}")]
    Store(Box<object_store::Error>),
    /// A temporary file failed.
    #[error("temporary file: {0}")]
    Io(#[from] io::Error),
    /// A backup cannot be made.
    #[error("cannot write a backup: {0}")]
    Export(#[from] ExportError),
    /// An object is not what was uploaded, or the key does not fit.
    #[error("{name}: {reason}")]
    Object {
        /// Its name below the URL.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// The files of a chain do not fit together.
    #[error("{0}")]
    Merge(#[from] MergeError),
    /// Their rows do not.
    #[error("{0}")]
    Contents(#[from] BackupError),
    /// The archive has a later state than this cluster.
    #[error(
        "the backups have {0} than this cluster, which may have lost its data. Restore it, or give it another --backup-url"
    )]
    Ahead(&'static str),
    /// Files that were uploaded are gone.
    #[error("files of the newest backup have disappeared, so another one is made")]
    Disappeared,
    /// The archive has no such cluster, tenant, revision or time.
    #[error("{0}")]
    NotFound(String),
}

impl From<object_store::Error> for ArchiveError {
    fn from(error: object_store::Error) -> ArchiveError {
        ArchiveError::Store(Box::new(error))
    }
}

impl ArchiveError {
    pub(crate) fn object(name: &str, reason: impl ToString) -> ArchiveError {
        ArchiveError::Object {
            name: name.to_owned(),
            reason: reason.to_string(),
        }
    }
}
