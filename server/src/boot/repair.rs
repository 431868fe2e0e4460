//! Opens log and state, and begins their repair if one is damaged (`docs/internals/store-repair.md`).

use super::disk::{Directory, FOUNDING_INDEX};
use super::errors::BootError;
use crate::background::store_repair::StoreRepair;
use holdfast_config::Config;
use holdfast_node::Node;
use holdfast_state::{Membership, RestoreError};
use holdfast_storage::backend::Store;
use holdfast_storage::datadir::{DataDir, PeersFile};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::log::{LogError, RaftLog};

/// The damage that a start has found.
pub(super) struct Damage {
    /// The last known members, if the store waits for their snapshot.
    pub(super) members_before_loss: Option<Membership>,
    pub(super) was_log_cut: bool,
}

impl Damage {
    /// Informs a node whose threads do not run yet.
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
}

impl Directory {
    /// Opens the log. Returns whether damage before the store's checkpoint was cut away for that.
    pub(super) fn open_or_cut_log(&self, config: &Config) -> Result<(RaftLog, bool), BootError> {
        let error = match self.open_log(config) {
            Err(BootError::Log(error @ LogError::Damaged { .. }))
                if config.auto_repair && self.known.is_some() =>
            {
                error
            }
            opened => return Ok((opened?, false)),
        };
        let opened = Store::open(&self.data_dir.store_dir(), self.store_options(config)?);
        // A snapshot that the log has not recorded may contradict the entries after it.
        if let Ok((_, opened)) = opened
            && !opened.installed
            && opened.applied.index > FOUNDING_INDEX
            && let Ok(disk) = RealDisk::open(self.data_dir.log_dir())
            && let LogError::Damaged { file, offset, .. } = &error
            && RaftLog::cut_damage(&disk, opened.applied)?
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
            // The member may have lost its vote and acknowledged entries.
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
        if !error.is_store_damage() || self.known.is_none() {
            return Err(error);
        }
        let peers = self.repair_peers(config, log);
        let moved = match peers {
            Err(reason) if !(has_whole_log && config.auto_repair) => Err(reason.to_owned()),
            _ => self
                .data_dir
                .set_store_aside()
                .map_err(|error| format!("it cannot be moved aside: {error}")),
        };
        match moved {
            Ok(path) => {
                let source = if has_whole_log {
                    "the raft log"
                } else {
                    "another member"
                };
                tracing::error!(%error, path = %path.display(), "the store was damaged and moved aside; rebuilding it from {source}");
                Ok(())
            }
            Err(reason) => Err(BootError::StoreDamaged {
                damage: Box::new(error),
                reason,
            }),
        }
    }
}
