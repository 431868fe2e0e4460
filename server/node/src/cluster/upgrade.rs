//! Decides when the cluster's format level rises (`docs/internals/upgrades.md`).
//!
//! The *format level* says which formats the cluster may write. It is the lowest level that the
//! members have published in the log. In profile `strict`, a new release keeps the old level, so
//! that members can still be downgraded. An administrator then *finalizes* the upgrade, which
//! publishes the new level for all members.

use super::state::DirectoryLevel;
use crate::raft::propose::ProposeError;
use crate::{Node, version};
use futures::future::join_all;
use holdfast_login::unix_now;
use holdfast_proto::admin::{MemberRelease, UpgradeStatusResponse};
use holdfast_state::{Member, Tenant};
use holdfast_storage::TenantId;
use holdfast_storage::datadir::{DataDir, DataDirError};
use holdfast_storage::level::{first_release, newest_level};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The timeout for a member to report its release, and again for all members to record a new level.
/// Both together stay below the 5 s that `holdfastctl` waits by default.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Why an upgrade was not finalized, or not on all members.
#[derive(Debug, thiserror::Error)]
pub enum FinalizeError {
    /// Nothing was proposed. Contains a reason for each member that is not ready.
    #[error("cannot finalize the upgrade: {}", .0.join("; "))]
    Members(Vec<String>),
    /// The entry was committed, but lacks a member that was added just before it.
    #[error(
        "a member was added during the finalization: the level rises when it starts with the new release, or is removed"
    )]
    MemberAdded,
    /// The level has risen, but these members have not recorded it yet.
    #[error(
        "the cluster has format level {}, but {} did not confirm it: see `holdfastctl upgrade status`",
        .0, .1.join(", ")
    )]
    Unconfirmed(u32, Vec<String>),
    /// The entry may or may not be committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl Node {
    /// The level that this member publishes in the log. The cluster's level rises to the lowest
    /// published one, so in profile `strict` a member only repeats what others have published.
    pub(super) fn level_to_publish(&self) -> u32 {
        let (tenants, members) = (&self.state.tenants, self.state.tenants.members());
        let is_empty =
            |tenant: &Arc<Tenant>| tenant.revision() == 1 && tenant.auth().revision() == 1;
        match members.version() {
            _ if !self.is_cluster_strict() => newest_level(),
            Some(lowest) => lowest.level.max(members.level()).min(newest_level()),
            // The first member of a new cluster. A restored one has data, and keeps its level.
            None if tenants.all().iter().all(is_empty) => newest_level(),
            None => members.level(),
        }
    }

    /// Records the cluster's level in the data directory, and the start of an upgrade. It uses the
    /// disk only after a change.
    ///
    /// # Errors
    /// A file cannot be written. The next call tries again.
    pub fn record_level(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        let is_ready = self.lifecycle.is_ready();
        let (level, recorded) = (
            self.state.tenants.members().level(),
            &self.cluster.directory_level,
        );
        if recorded.lock().level < level {
            data_dir.raise_level(level)?;
            *recorded.lock() = DirectoryLevel {
                level,
                upgrade_started_at: None,
            };
            tracing::info!(
                format_level = level,
                newest = newest_level(),
                "the data directory has the cluster's format level"
            );
        }
        if is_ready && level < newest_level() && self.upgrade_started_at().is_none() {
            let started_at = data_dir.record_upgrade_start(unix_now())?;
            recorded.lock().upgrade_started_at = Some(started_at);
        }
        Ok(())
    }

    /// When this member first ran a release above the cluster's present level, in Unix seconds.
    pub fn upgrade_started_at(&self) -> Option<u64> {
        self.cluster.directory_level.lock().upgrade_started_at
    }

    /// Asks all members for their releases. It needs no quorum.
    pub async fn upgrade_status(&self) -> UpgradeStatusResponse {
        let membership = self.state.tenants.members();
        let mut members = join_all(membership.iter().map(|member| self.release_of(member))).await;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let highest = |level_of: fn(&MemberRelease) -> u32| {
            members
                .iter()
                .map(level_of)
                .fold(membership.level(), u32::max)
        };
        // This member may lag, but a directory has only levels that were committed.
        let level = highest(|member| member.directory_level).min(newest_level());
        let target_level = highest(|member| member.newest_level);
        let obstacles = members
            .iter()
            .filter_map(|member| obstacle(member, level, target_level));
        UpgradeStatusResponse {
            level,
            oldest_release: first_release(level).to_owned(),
            target_level,
            obstacles: obstacles.collect(),
            members,
        }
    }

    async fn release_of(&self, member: &Member) -> MemberRelease {
        let mut report = MemberRelease {
            id: member.id,
            name: match member.name.as_str() {
                "" => format!("{:x}", member.id),
                name => name.to_owned(),
            },
            ..MemberRelease::default()
        };
        if member.id == self.identity.member {
            report.release = version::HOLDFAST.to_owned();
            report.newest_level = newest_level();
            report.directory_level = self.cluster.directory_level.lock().level;
        } else if !member.has_published() {
            report.error = "it has not started yet".to_owned();
        } else {
            match self.cluster.net.describe(member.id, MEMBER_TIMEOUT).await {
                Ok(peer) => {
                    report.release = peer.release;
                    report.newest_level = peer.version.level;
                    report.directory_level = peer.directory_level;
                }
                Err(error) => report.error = error.to_string(),
            }
        }
        report
    }

    /// Raises the level to the target of `status`, and waits until all members have recorded it.
    /// `status` must have been read after a linearizable read. Repeating the call changes nothing.
    ///
    /// # Errors
    /// [`FinalizeError`].
    pub async fn finalize_upgrade(
        &self,
        status: &UpgradeStatusResponse,
    ) -> Result<(), FinalizeError> {
        let (members, level) = (self.state.tenants.members(), status.target_level);
        let mut obstacles = status.obstacles.clone();
        let was_asked = |member: &Member| status.members.iter().any(|asked| asked.id == member.id);
        if !members.iter().all(was_asked) {
            obstacles.push("a member was just added".to_owned());
        }
        if members.level() < level {
            if !obstacles.is_empty() {
                return Err(FinalizeError::Members(obstacles));
            }
            let commands = members
                .iter()
                .map(|member| (TenantId::DEFAULT, member.publish_level(level)));
            // Success is decided by the level, not by the results: the command for a member that
            // was just removed may fail.
            let results = self.raft.propose_all(&Vec::from_iter(commands)).await?;
            if self.state.tenants.members().level() < level {
                let failure = results.into_iter().find_map(Result::err);
                return Err(failure.map_or(FinalizeError::MemberAdded, FinalizeError::Propose));
            }
            tracing::info!(format_level = level, "finalized the upgrade");
        }
        let started_at = Instant::now();
        loop {
            let mut unconfirmed = self.upgrade_status().await.members;
            unconfirmed.retain(|member| member.directory_level < level);
            if unconfirmed.is_empty() {
                return Ok(());
            }
            if started_at.elapsed() >= MEMBER_TIMEOUT {
                let names = unconfirmed.into_iter().map(|member| member.name);
                return Err(FinalizeError::Unconfirmed(level, names.collect()));
            }
            tokio::time::sleep(CONFIRM_POLL_INTERVAL).await;
        }
    }
}

/// Why a member prevents the finalization, and what to do about it.
fn obstacle(member: &MemberRelease, level: u32, target_level: u32) -> Option<String> {
    let MemberRelease {
        name,
        release,
        newest_level,
        error,
        ..
    } = member;
    if !error.is_empty() {
        return Some(format!(
            "member {name} does not answer ({error}): start it, or remove it"
        ));
    }
    if member.directory_level < level {
        return Some(format!(
            "member {name} has not written format level {level} to its data directory: see its log"
        ));
    }
    (*newest_level < target_level).then(|| {
        format!("member {name} runs Holdfast {release}, which knows format levels up to {newest_level}: upgrade it")
    })
}
