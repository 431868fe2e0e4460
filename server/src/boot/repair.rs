//! Opens log and state, and begins their repair if one is damaged
//! (`docs/internals/store-repair.md`).

use super::disk::LockedDirectory;
use super::errors::BootError;
use crate::background::store_repair::StoreRepair;
use holdfast_config::Config;
use holdfast_node::Node;
use holdfast_node::bootstrap::FOUNDING_INDEX;
use holdfast_state::{Membership, RestoreError};
use holdfast_storage::backend::{OpenError, ReadError, Store};
use holdfast_storage::datadir::{DataDir, PeersFile};
use holdfast_storage::log::{LogError, RaftLog};
use rustix::io::Errno;

/// The damage that a start has found.
pub(super) struct StartupDamage {
    /// The last known members, if the store waits for their snapshot.
    pub(super) members_before_loss: Option<Membership>,
    pub(super) was_log_cut: bool,
}

impl StartupDamage {
    /// Passes the findings to a node whose threads do not run yet, and returns the persister's part
    /// of the repair.
    pub(super) fn report(self, node: &Node, data_dir: &DataDir) -> Result<StoreRepair, BootError> {
        if let Some(members) = self.members_before_loss {
            node.cluster
                .members_before_loss
                .get_or_init(|| members.into());
        }
        Ok(StoreRepair::new(
            node,
            data_dir.damaged_stores()?,
            self.was_log_cut,
        ))
    }
}

impl BootError {
    /// Whether the store's contents are at fault, and not the settings, the keys or the release.
    pub(super) fn is_store_damage(&self) -> bool {
        match self {
            BootError::Store(error) => error.is_damage(),
            BootError::Restore(RestoreError::Read(error)) => error.is_catalog_damage(),
            BootError::Restore(error) => {
                !matches!(error, RestoreError::Level(_) | RestoreError::Founding(_))
            }
            BootError::Core(error) => matches!(error, holdfast_consensus::CoreError::Gap { .. }),
            _ => false,
        }
    }

    /// Whether the disk has failed a read of the store. That can pass, as on a network disk.
    pub(crate) fn is_disk_failure(&self) -> bool {
        matches!(self, BootError::Store(OpenError::Io { source, .. })
            | BootError::Restore(RestoreError::Read(ReadError::Io { source, .. }))
            if Errno::from_io_error(source) == Some(Errno::IO))
    }
}

impl LockedDirectory {
    /// Opens the log. Damage before the store's checkpoint is cut away, because the store has those
    /// entries. Also returns whether that happened.
    pub(super) fn open_or_cut_log(&self, config: &Config) -> Result<(RaftLog, bool), BootError> {
        let error = match self.open_log(config) {
            Err(BootError::Log(error @ LogError::Damaged { .. }))
                if config.auto_repair && self.stored_identity.is_some() =>
            {
                error
            }
            opened => return Ok((opened?, false)),
        };
        let opened = match Store::open(&self.data_dir.store_dir(), self.store_options(config)) {
            // The next start may be able to cut the log, so the member must not be given up.
            Err(error) if !error.is_damage() => return Err(error.into()),
            opened => opened,
        };
        // Do not cut after a snapshot that the log has not recorded: it may contradict the log's
        // later entries.
        if let Ok((_, opened)) = opened
            && !opened.installed
            && opened.applied.index > FOUNDING_INDEX
            && let LogError::Damaged { file, offset, .. } = &error
            && RaftLog::cut_damage(&self.log_disk()?, opened.applied)?
        {
            let (file, index) = (file.display(), opened.applied.index);
            tracing::error!(%file, offset, index, "cut away a damaged part of the raft log, whose entries the store has. Check the disk");
            return Ok((self.open_log(config)?, true));
        }
        Err(BootError::LogDamaged(error))
    }

    /// The last known members, if the others can replace this member's store. Otherwise the reason.
    pub(super) fn repair_peers(
        &self,
        config: &Config,
        log: &RaftLog,
    ) -> Result<Membership, &'static str> {
        let file = PeersFile::new(self.data_dir.root(), self.keyring.clone());
        match file
            .read()
            .and_then(|bytes| Membership::decode_list(&bytes))
        {
            _ if !config.auto_repair => Err("--auto-repair is off"),
            _ if config.force_new_cluster => Err("--force-new-cluster is given"),
            // With an empty log, the member may also have lost its vote, and entries that it has
            // acknowledged.
            _ if log.last_index() == 0 => Err("the raft log is empty"),
            Some(members) if members.len() > 1 => Ok(members),
            _ => Err("no other member is known"),
        }
    }

    /// Moves the closed store aside if `error` is damage that other members or the log can repair.
    /// `has_whole_log`: this member has founded its cluster alone, and has never cut its log.
    pub(super) fn set_aside_if_repairable(
        &self,
        config: &Config,
        log: &RaftLog,
        has_whole_log: bool,
        error: BootError,
    ) -> Result<(), BootError> {
        if !error.is_store_damage() || self.stored_identity.is_none() {
            return Err(error);
        }
        if let Err(reason) = self.repair_peers(config, log)
            && !(has_whole_log && config.auto_repair)
        {
            let damage = Box::new(error);
            return Err(BootError::StoreDamaged { damage, reason });
        }
        let path = self.data_dir.set_store_aside().inspect_err(|_| {
            tracing::error!(%error, "the store is damaged, and cannot be moved aside");
        })?;
        let source = if has_whole_log {
            "the raft log"
        } else {
            "another member"
        };
        tracing::error!(%error, path = %path.display(), "the store was damaged and moved aside; rebuilding it from {source}");
        Ok(())
    }
}
