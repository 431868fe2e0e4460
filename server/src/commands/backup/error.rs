//! The errors of the offline commands for snapshots and backups.

use super::downloads;
use holdfast_backup::continuous::ArchiveError;
use holdfast_backup::file::{BackupError, BumpError};
use holdfast_config::ConfigError;
use holdfast_node::bootstrap::keyring::UnlockError;
use holdfast_state::{RestoreError, TenantUid};
use holdfast_storage::backend::{OpenError, PersistError};
use holdfast_storage::datadir::{DataDirError, IdentityError};
use holdfast_storage::log::LogError;
use holdfast_storage::snapshot::InstallError;
use std::path::{Path, PathBuf};

/// Why `holdfast snapshot` or `holdfast backup` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(
        "usage: holdfast snapshot status|verify|restore FILE [flags]; see `holdfastctl snapshot --help`"
    )]
    Usage,
    #[error("{0}")]
    Flag(&'static str),
    #[error(transparent)]
    Bump(#[from] BumpError),
    #[error(transparent)]
    Level(#[from] holdfast_storage::level::LevelError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(
        "the list of tenants: {0}. If it is damaged, give another --at, or --rebuild-tenant-list without --at"
    )]
    Registry(ArchiveError),
    #[error(
        "cannot compare this restore with earlier ones, or record it: {0}. With --ignore-other-restores, it may repeat their cluster id and revisions"
    )]
    OtherRestores(ArchiveError),
    #[error(
        "the backups are intact, but the record of the last restore is not: {0}. Remove it, or restore with --ignore-other-restores"
    )]
    RestoreRecord(ArchiveError),
    #[error(
        "--restore-time {reason}. It keeps the cluster id and the revisions of another restore from repeating. Restore all members with the same new value, such as --restore-time={now}"
    )]
    RestoreTime { reason: &'static str, now: String },
    #[error(
        "the tenant {name:?} was {earlier} in the last upload before --at, but is {last} at the end of the timeline. Give one of these UIDs instead of the name"
    )]
    AmbiguousName {
        name: String,
        earlier: TenantUid,
        last: TenantUid,
    },
    #[error("the backups are incomplete:\n{0}")]
    Incomplete(String),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: BackupError },
    #[error("{} has a member's data: restore into another directory, or move it away", path.display())]
    HasMemberData { path: PathBuf },
    #[error("{} has the raft log of another member: remove it, or move it away", path.display())]
    OldLog { path: PathBuf },
    #[error(
        "root does not restore into {}, because {} belongs to another user: create the directory and give it to the server's user, or run this as that user",
        path.display(), part.display()
    )]
    ForeignPath { path: PathBuf, part: PathBuf },
    #[error(transparent)]
    Key(#[from] holdfast_backup::file::encryption::KeyError),
    #[error(transparent)]
    Downloads(#[from] downloads::DownloadsError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Unlock(#[from] UnlockError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Persist(#[from] PersistError),
    #[error(transparent)]
    Found(#[from] RestoreError),
}

pub(super) fn failed_at(path: &Path, source: impl Into<BackupError>) -> CommandError {
    CommandError::File {
        path: path.to_owned(),
        source: source.into(),
    }
}
