//! Startup errors.

use crate::security::tls::TlsSetupError;
use holdfast_config::ConfigError;
use holdfast_consensus::CoreError;
use holdfast_login::TokensError;
use holdfast_login::seed_file::SeedFileError;
use holdfast_node::bootstrap::BootstrapError;
use holdfast_node::bootstrap::keyring::UnlockError;
use holdfast_state::RestoreError;
use holdfast_storage::backend::{OpenError, PersistError};
use holdfast_storage::datadir::{DataDirError, IdentityError};
use holdfast_storage::log::LogError;
use std::io;
use std::path::PathBuf;

/// Why the node did not start. Each message says what to check.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("cannot open {}: {source}", path.display())]
    LogDir { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(
        "the data directory {} has a member's data, but its file identity is missing. If `snapshot restore` was \
         interrupted, repeat it. Otherwise restore the file; if it is lost, remove the member from the cluster, delete the directory, and add it \
         again as a new one",
        path.display()
    )]
    NoIdentity { path: PathBuf },
    #[error(
        "the restore of a backup into {} was interrupted. Repeat it, or delete the directory to start without data",
        path.display()
    )]
    Restoring { path: PathBuf },
    #[error(
        "{} is empty, but the raft log has entries of this member: the store was lost or moved. Put it back. If that is impossible, remove the \
         member from the cluster, delete its data directory, and add it again as a new one. If it is the only member, restore a backup",
        path.display()
    )]
    StoreLost { path: PathBuf },
    #[error(
        "{damage}. The store is not repaired, because {reason}. If other members have the data, replace this member. Otherwise restore a backup"
    )]
    StoreDamaged {
        damage: Box<BootError>,
        reason: &'static str,
    },
    #[error(
        "{0}. Remove the member from the cluster, delete its data directory, and add it again as a new one. If it is the only member, restore a backup"
    )]
    LogDamaged(LogError),
    #[error(transparent)]
    Store(#[from] OpenError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Core(#[from] CoreError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot load the audit log's key: {0}")]
    AuditKey(#[from] holdfast_audit::keys::KeyError),
    #[error("cannot load the audit log's rules: {0}")]
    AuditRules(#[from] holdfast_audit::RulesError),
    #[error("cannot create the audit log's directory {}: {source}", path.display())]
    AuditDir { path: PathBuf, source: io::Error },
    #[error("cannot start the audit log: {0}")]
    Audit(#[from] holdfast_audit::StartError),
    #[error(transparent)]
    Tokens(#[from] TokensError),
    #[error(transparent)]
    Unlock(#[from] UnlockError),
    #[error(transparent)]
    SeedFile(#[from] SeedFileError),
    #[error(
        "the data directory {} was created with profile {stored}, which --profile={asked} cannot change. Remove the flag, or create a new cluster and copy \
         the data",
        path.display()
    )]
    Profile {
        path: PathBuf,
        stored: &'static str,
        asked: &'static str,
    },
    #[error(transparent)]
    Traces(#[from] holdfast_node::traces::ExporterError),
    #[error("the member's key cannot be used")]
    MemberKey,
    #[error("cannot start the threads that check passwords: {0}")]
    Threads(io::Error),
    #[error("the default tenant is missing")]
    NoDefaultTenant,
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error("cannot set up TLS between members: {0}")]
    PeerTls(#[from] TlsSetupError),
    #[error("cannot start the thread for connections to other members: {0}")]
    PeerNet(io::Error),
    #[error("cannot store the members of the cluster: {0}")]
    Founding(#[from] PersistError),
    #[error("cannot apply --force-new-cluster: {0}")]
    Force(holdfast_state::Refusal),
}
