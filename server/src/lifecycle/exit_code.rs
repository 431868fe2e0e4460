//! Chooses the exit code for a fatal error (`docs/reference/exit-codes.md`).
//!
//! Every code but `Other` names a cause that a supervisor may treat as permanent, so an error gets
//! one only if it is listed here. A needless restart costs little, but a member that stays down by
//! mistake needs an administrator. After `Wiped`, `Emptied` and `LogDamaged`, the Kubernetes
//! operator replaces the member and may delete its data, so no other error may get these codes.

use crate::boot::errors::BootError;
use crate::security::tls::TlsSetupError;
use holdfast_audit::StartError;
use holdfast_backup::continuous::ArchiveError;
use holdfast_backup::file::encryption::KeyError;
use holdfast_certs::TlsError;
use holdfast_config::ConfigError;
use holdfast_connections::listen::ListenError;
use holdfast_consensus::CoreError;
use holdfast_login::TokensError;
use holdfast_login::seed_file::SeedFileError;
use holdfast_node::bootstrap::keyring::UnlockError;
use holdfast_node::bootstrap::{BootstrapError, ServiceError};
use holdfast_node::cluster::{CorruptionError, PublishError};
use holdfast_node::lifecycle::FatalError;
use holdfast_node::traces::ExporterError;
use holdfast_proto::ServerExit::{
    self, CannotJoin, Data, Emptied, LogDamaged, Other, Settings, Wiped,
};
use holdfast_state::RestoreError;
use holdfast_storage::backend::OpenError;
use holdfast_storage::datadir::{DataDirError, IdentityError};
use holdfast_storage::keyring::KeyringError;
use holdfast_storage::log::LogError;
use std::error::Error;

/// The exit code for an error of any type.
pub(crate) fn of(error: &(dyn Error + 'static)) -> ServerExit {
    let known = [
        error.downcast_ref().map(|fatal: &FatalError| fatal.exit),
        error.downcast_ref().map(of_archive),
        error.downcast_ref().map(of_backup_key),
        error.downcast_ref().map(of_boot),
        error.downcast_ref().map(of_config),
        error.downcast_ref().map(of_data_dir),
        error.downcast_ref().map(of_publication),
        error.downcast_ref().map(of_core),
        error.downcast_ref().map(of_tls),
        error.downcast_ref().map(of_unlock),
        matches!(
            error.downcast_ref(),
            Some(CorruptionError::DiffersFromMajority { .. })
        )
        .then_some(Data),
        matches!(
            error.downcast_ref(),
            Some(ListenError::HostName { .. } | ListenError::NotASocket { .. })
        )
        .then_some(Settings),
    ];
    known.into_iter().flatten().next().unwrap_or(Other)
}

/// This member's id, if the start has found that its directory has no data.
pub(super) fn lost_member(error: &(dyn Error + 'static)) -> Option<u64> {
    match error.downcast_ref()? {
        BootError::Bootstrap(
            BootstrapError::Wiped { member } | BootstrapError::Emptied { member },
        ) => Some(*member),
        _ => None,
    }
}

fn of_boot(error: &BootError) -> ServerExit {
    match error {
        BootError::Bootstrap(error) => of_bootstrap(error),
        BootError::Config(error) => of_config(error),
        BootError::Core(error) => of_core(error),
        BootError::DataDir(error) => of_data_dir(error),
        BootError::Log(error) => of_log(error),
        BootError::LogDamaged(_) => LogDamaged,
        BootError::PeerTls(error) => of_tls(error),
        BootError::StoreDamaged { damage, .. } if damage.is_disk_failure() => Other,
        BootError::Unlock(error) => of_unlock(error),
        BootError::Audit(StartError::StrictWithoutSink | StartError::DuplicateSink(_))
        | BootError::Force(_)
        | BootError::Profile { .. }
        | BootError::Restore(RestoreError::Founding(_) | RestoreError::Level(_))
        | BootError::Store(OpenError::NewerFormat { .. })
        | BootError::Tokens(TokensError::Flag(_))
        | BootError::Traces(ExporterError::Address(_)) => Settings,
        BootError::Identity(IdentityError::Damaged { .. })
        | BootError::NoIdentity { .. }
        | BootError::Restoring { .. }
        | BootError::SeedFile(SeedFileError::NotAKey { .. } | SeedFileError::Cipher { .. })
        | BootError::Store(OpenError::Key { .. })
        | BootError::StoreDamaged { .. }
        | BootError::StoreLost { .. } => Data,
        _ => Other,
    }
}

fn of_bootstrap(error: &BootstrapError) -> ServerExit {
    match error {
        // DNS records may be incomplete while machines are created.
        BootstrapError::Discovery(_)
        | BootstrapError::Identity(_)
        | BootstrapError::Service(ServiceError::Runtime(_) | ServiceError::Tls(_)) => Other,
        BootstrapError::Config(_)
        | BootstrapError::OtherProfile { .. }
        | BootstrapError::Service(_) => Settings,
        // An old DNS record may lead to an address that a member of another cluster has now.
        BootstrapError::DifferentClusters(..)
        | BootstrapError::Unreachable(_)
        | BootstrapError::NotAdded { .. } => CannotJoin,
        BootstrapError::Wiped { .. } => Wiped,
        BootstrapError::Emptied { .. } => Emptied,
    }
}

fn of_config(error: &ConfigError) -> ServerExit {
    match error {
        ConfigError::ReadFile { .. } | ConfigError::ReadEnvFile { .. } => Other,
        _ => Settings,
    }
}

/// Invalid TLS files are not permanent, because an agent may be in the middle of replacing them.
fn of_tls(error: &TlsSetupError) -> ServerExit {
    match error {
        TlsSetupError::Load(TlsError::Settings(_))
        | TlsSetupError::MissingCertificate
        | TlsSetupError::MissingPeerCa => Settings,
        _ => Other,
    }
}

/// A refused key is not permanent here, but only after `startup::confirm_refusal`.
fn of_unlock(error: &UnlockError) -> ServerExit {
    match error {
        UnlockError::DataDir(error) => of_data_dir(error),
        UnlockError::NoSetting { .. }
        | UnlockError::KeyInside { .. }
        | UnlockError::Remains(_)
        | UnlockError::Unencrypted(_) => Settings,
        UnlockError::Lost(_) | UnlockError::Keyring(KeyringError::Damaged(_)) => Data,
        _ => Other,
    }
}

fn of_archive(error: &ArchiveError) -> ServerExit {
    match error {
        ArchiveError::Url | ArchiveError::Variables { .. } => Settings,
        ArchiveError::Key(error) => of_backup_key(error),
        _ => Other,
    }
}

fn of_backup_key(error: &KeyError) -> ServerExit {
    match error {
        KeyError::Required | KeyError::Source(_) => Settings,
        _ => Other,
    }
}

fn of_data_dir(error: &DataDirError) -> ServerExit {
    match error {
        DataDirError::Etcd { .. }
        | DataDirError::FailedConversion(_)
        | DataDirError::Foreign { .. }
        | DataDirError::LogDirChanged { .. }
        | DataDirError::NewerFormat { .. }
        | DataDirError::NotADirectory { .. }
        | DataDirError::OlderFormat { .. }
        | DataDirError::Shared { .. } => Settings,
        DataDirError::BadFormat { .. } | DataDirError::MissingFormat { .. } => Data,
        _ => Other,
    }
}

fn of_log(error: &LogError) -> ServerExit {
    match error {
        LogError::Damaged { .. } | LogError::Key { .. } => Data,
        LogError::Newer { .. } => Settings,
        _ => Other,
    }
}

/// Other errors are not permanent: the next start may repair damage that a running member finds in
/// its log or store.
fn of_core(error: &CoreError) -> ServerExit {
    match error {
        CoreError::Ahead { .. }
        | CoreError::Diverged { .. }
        | CoreError::HistoryReplaced { .. }
        | CoreError::LostData { .. } => Data,
        _ => Other,
    }
}

fn of_publication(error: &PublishError) -> ServerExit {
    match error {
        PublishError::Removed => Settings,
        PublishError::Wiped => Wiped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn a_failed_read_of_the_store_is_not_permanent_but_a_missing_file_is() {
        let exit_after = |errno: Errno| {
            let (path, source) = ("store".into(), errno.into());
            of(&BootError::StoreDamaged {
                damage: Box::new(OpenError::Io { path, source }.into()),
                reason: "no other member is known",
            })
        };
        assert_eq!(exit_after(Errno::IO), Other);
        assert_eq!(exit_after(Errno::NOENT), Data);
    }

    #[test]
    fn a_response_from_another_cluster_is_not_permanent_for_a_joining_member() {
        let error = BootError::from(BootstrapError::DifferentClusters(1, 2));
        assert_eq!(of(&error), CannotJoin);
    }
}
