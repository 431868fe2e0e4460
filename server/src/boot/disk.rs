//! Opens a member's files: the data directory, the raft log and the store.

use super::errors::BootError;
use holdfast_config::{ClusterState, Config, Profile};
use holdfast_login::seed_file::{SeedFile, SeedKind};
use holdfast_node::bootstrap;
use holdfast_node::bootstrap::keyring::{KeyringKey, open_keyring};
use holdfast_node::bootstrap::{FOUNDING_INDEX, Identity};
use holdfast_storage::backend::{Opened, Store, StoreOptions};
use holdfast_storage::datadir::{self, DataDir};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::keyring::Keyring;
use holdfast_storage::log::{LogOptions, RaftLog};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

/// Length of a log segment: a few seconds of heavy writes. The first start zeroes one in well under
/// a second.
const SEGMENT_BYTES: u64 = 32 << 20;
/// Size of the log's in-memory cache, which serves followers that lag slightly.
const LOG_CACHE_BYTES: usize = 2 << 20;

/// A data directory that this process has locked.
pub(super) struct LockedDirectory {
    pub(super) data_dir: DataDir,
    /// The member's identity; `None` on its first start.
    pub(super) stored_identity: Option<datadir::Identity>,
    /// The cluster's profile, which was fixed when the cluster was created.
    pub(super) profile: Profile,
    /// `None` if the directory is not encrypted.
    pub(super) keyring: Option<Arc<Keyring>>,
}

pub(super) fn open_directory(
    config: &Config,
    key: Option<KeyringKey>,
) -> Result<LockedDirectory, BootError> {
    if !DataDir::has_member(&config.data_dir) {
        // Validate the configuration before creating any file.
        config.check_founding(config.profile)?;
    }
    let wal_dir = config.wal_dir.as_deref();
    let data_dir = match config.initial_cluster_state {
        ClusterState::New => DataDir::open(&config.data_dir, wal_dir)?,
        ClusterState::Existing => DataDir::open_among_files(&config.data_dir, wal_dir)?,
    };
    for warning in data_dir.warnings() {
        tracing::warn!("{warning}");
    }
    undo_group_access(&config.data_dir);
    let stored_identity = data_dir.identity()?;
    if stored_identity.is_none() && data_dir.is_restoring() {
        return Err(BootError::Restoring {
            path: config.data_dir.clone(),
        });
    }
    let profile = stored_identity
        .as_ref()
        .map_or(config.profile, |stored_identity| {
            match stored_identity.profile {
                datadir::Profile::Strict => Profile::Strict,
                datadir::Profile::Etcd => Profile::Etcd,
            }
        });
    if config.profile_is_given && profile != config.profile {
        return Err(BootError::Profile {
            path: config.data_dir.clone(),
            stored: bootstrap::profile_name(profile),
            asked: bootstrap::profile_name(config.profile),
        });
    }
    config.check_profile(profile)?;
    Ok(LockedDirectory {
        keyring: open_keyring(&config.encryption, &data_dir, key)?,
        data_dir,
        stored_identity,
        profile,
    })
}

impl LockedDirectory {
    pub(super) fn seed_file(&self, kind: SeedKind) -> SeedFile {
        SeedFile::new(self.data_dir.root(), kind, self.keyring.clone())
    }

    pub(super) fn log_disk(&self) -> Result<RealDisk, BootError> {
        let log_dir = self.data_dir.log_dir();
        RealDisk::open(log_dir).map_err(|source| BootError::LogDir {
            path: log_dir.to_owned(),
            source,
        })
    }

    pub(super) fn open_log(&self, config: &Config) -> Result<RaftLog<RealDisk>, BootError> {
        let (log, recovered) = RaftLog::open(
            self.log_disk()?,
            LogOptions {
                segment_bytes: SEGMENT_BYTES,
                sync: !config.unsafe_no_fsync,
                cache_bytes: LOG_CACHE_BYTES,
                keyring: self.keyring.clone(),
                ..LogOptions::default()
            },
        )?;
        // When the quorum is lost, operators compare these values to choose the most recent member.
        let (last_index, last_term) = (log.last_index(), log.term(log.last_index())?);
        tracing::info!(last_term, last_index, "opened the raft log");
        if let Some(cut) = &recovered.tail_cut {
            tracing::warn!(
                file = %cut.file.display(),
                offset = cut.offset,
                bytes = cut.bytes,
                reason = cut.reason,
                "removed an incomplete, unsynced write from the end of the raft log"
            );
        }
        if self.stored_identity.is_none() && (log.last_index() > 0 || log.hard_state().term > 0) {
            // The identity is written before the first log entry or vote, so it was lost.
            return Err(self.missing_identity_error());
        }
        Ok(log)
    }

    pub(super) fn store_options(&self, config: &Config) -> StoreOptions {
        StoreOptions {
            cache_bytes: config.value_cache_bytes,
            grown_cache_bytes: config.value_cache_max_bytes,
            refuses_damaged_segments: false,
            keyring: self.keyring.clone(),
            ..StoreOptions::default()
        }
    }

    /// Opens the store. For `has_whole_log`, see [`LockedDirectory::set_aside_if_repairable`].
    pub(super) fn open_store(
        &self,
        config: &Config,
        identity: &Identity,
        log: &RaftLog<RealDisk>,
        has_whole_log: bool,
    ) -> Result<(Store, Opened), BootError> {
        let options = StoreOptions {
            // With the whole log, refuse a store with damaged segments: replaying the log rebuilds
            // it, even without another member.
            refuses_damaged_segments: has_whole_log && config.auto_repair,
            ..self.store_options(config)
        };
        let store_dir = self.data_dir.store_dir();
        let (store, opened) = Store::open(&store_dir, options)?;
        // The member has started before, but has not yet taken part in an election.
        let is_new = log.hard_state().vote == 0 && log.last_index() <= FOUNDING_INDEX;
        if self.stored_identity.is_some() && is_new && opened.applied.index <= FOUNDING_INDEX {
            bootstrap::warn_if_initial_cluster_changed(config, identity);
        }
        if self.stored_identity.is_none() && opened.applied.index > FOUNDING_INDEX {
            // For example after an interrupted restore.
            return Err(self.missing_identity_error());
        }
        Ok((store, opened))
    }

    fn missing_identity_error(&self) -> BootError {
        BootError::NoIdentity {
            path: self.data_dir.root().to_owned(),
        }
    }
}

/// At each start of a pod with `fsGroup`, Kubernetes gives that group access to the files of its
/// volume, so keys get mode 0660. This takes it back. Keys with other open modes are refused when
/// they are read, and so are those that cannot be repaired here.
fn undo_group_access(data_dir: &Path) {
    let mut own_groups = rustix::process::getgroups().unwrap_or_default();
    own_groups.push(rustix::process::getegid());
    for file in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let has_group_access = file.metadata().is_ok_and(|metadata| {
            let is_own_group = own_groups.iter().any(|gid| gid.as_raw() == metadata.gid());
            metadata.is_file() && metadata.mode() & 0o777 == 0o660 && is_own_group
        });
        let path = file.path();
        if has_group_access && fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).is_ok()
        {
            tracing::warn!(
                "permissions of {} were 0660 and are now 0600",
                path.display()
            );
        }
    }
}
