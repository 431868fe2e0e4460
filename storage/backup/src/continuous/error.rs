//! Why the archive cannot be read or written.

use crate::continuous::store_failure;
use crate::file::encryption::KeyError;
use holdfast_state::RestoreError;
use holdfast_storage::backend::ReadError;
use std::io;

/// Why the archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A backup has contents that no cluster may have.
    #[error(transparent)]
    Invalid(#[from] holdfast_state::InvalidContents),
    /// The URL has another form.
    #[error(
        "--backup-url must be file:///absolute/path, s3://bucket/prefix, az://container/prefix \
         or gs://bucket/prefix, without credentials"
    )]
    Url,
    /// The environment variables of the store are invalid or incomplete.
    #[error("check the variables {prefix}* of the backup store: {reason}")]
    Variables {
        /// How their names begin.
        prefix: &'static str,
        /// What is wrong.
        reason: String,
    },
    /// The key is not available.
    #[error("{0}")]
    Key(#[from] KeyError),
    /// The object store failed.
    #[error("{}", store_failure::describe(.0))]
    Store(Box<object_store::Error>),
    /// A temporary file failed.
    #[error("temporary file: {0}")]
    Io(#[from] io::Error),
    /// The member's store cannot be read.
    #[error("cannot read the store: {0}")]
    Rows(#[from] ReadError),
    /// The leader has no good copy of the tenant with this name.
    #[error(
        "tenant {0} is in quarantine on the leader, and keeps its last backup until it is served again"
    )]
    NoGoodCopy(String),
    /// State records are invalid.
    #[error("{0}")]
    Records(#[from] RestoreError),
    /// An object is not what was uploaded, or the key does not fit.
    #[error("{name}: {reason}")]
    Object {
        /// Its name below the URL.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// A newer release has written the timeline.
    #[error("{0}")]
    Level(#[from] holdfast_storage::level::LevelError),
    /// Another process wrote first, or the member's state has changed. The operation can be
    /// repeated.
    #[error("{0}")]
    Conflict(&'static str),
    /// The member cannot commit a command, or reach a quorum.
    #[error("{0}")]
    Cluster(String),
    /// The archive has no such timeline, tenant, revision or time.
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
