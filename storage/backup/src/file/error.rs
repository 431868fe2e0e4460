//! Why a backup cannot be read.

use crate::file::bolt::{BoltError, Element};
use crate::file::encryption::KeyError;
use crate::file::wal::WalError;
use holdfast_state::InvalidContents;
use std::fmt::Display;
use std::io;

/// Why a backup cannot be read. The text does not name the file.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The pages are invalid.
    #[error(transparent)]
    Pages(#[from] BoltError),
    /// A key or value of a bucket is invalid.
    #[error("bucket {bucket} is damaged in page {page}: {reason}")]
    Record {
        /// The bucket.
        bucket: &'static str,
        /// The page with the key.
        page: u64,
        /// What is wrong.
        reason: String,
    },
    /// The buckets contradict each other, or exceed a limit of Holdfast.
    #[error("the contents cannot be restored: {0}")]
    Contents(String),
    /// A newer release has written it.
    #[error(transparent)]
    Level(#[from] holdfast_storage::level::LevelError),
    /// The other tenants of the platform cannot be read.
    #[error(transparent)]
    Platform(#[from] PlatformError),
    /// The checksum is wrong.
    #[error("the file is damaged: the SHA-256 checksum at its end does not match")]
    OtherHash,
    /// There is no checksum.
    #[error(
        "the file has no SHA-256 checksum at its end. If it was copied from the data directory of an etcd, name that directory instead, or give --skip-hash-check"
    )]
    NoHash,
    /// A process has locked the database.
    #[error("an etcd is using this data: stop it, or take a snapshot with `etcdctl snapshot save`")]
    InUse,
    /// A directory has no database.
    #[error("not the data directory of an etcd: it has no member/snap/db")]
    NoDatabase,
    /// The log of an etcd cannot be read, or has changes that the database lacks.
    #[error(
        "{0}. Start etcd on a copy of the directory, with its other members if it has any, and take a snapshot with `etcdctl snapshot save`"
    )]
    Wal(#[from] WalError),
}

impl From<InvalidContents> for BackupError {
    fn from(error: InvalidContents) -> BackupError {
        BackupError::Contents(error.to_string())
    }
}

impl BackupError {
    pub(crate) fn record(bucket: &'static str, element: &Element, reason: impl Display) -> Self {
        BackupError::Record {
            bucket,
            page: element.page,
            reason: reason.to_string(),
        }
    }
}

/// Why the other tenants of a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum PlatformError {
    /// The key does not fit.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The file was changed.
    #[error("the tenants in it were changed: bucket {0} is incomplete, or of another snapshot")]
    Changed(&'static str),
    /// A tenant's own data is invalid.
    #[error("tenant {0}: {1}")]
    Tenant(String, Box<BackupError>),
}
