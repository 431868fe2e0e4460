//! The members of a restored cluster must agree on its id and revisions, and two restores of one
//! backup must not. Each member is restored alone, so they meet in the archive.

use crate::manifest::numbered_name;
use crate::{ArchiveError, Recovery};
use holdfast_state::TenantUid;
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

const DIRECTORY: &str = "restores";
/// A member loses the race for a record at most once to each other restore.
const ATTEMPTS: usize = 8;

/// The record of one restore of a cluster.
#[derive(Message)]
pub struct Restore {
    /// Random. The cluster's id depends on it.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The SHA-256 of what all its members have in common.
    #[prost(bytes = "vec", tag = "2")]
    request: Vec<u8>,
    /// By UID: the highest revision in any timeline or earlier restore, plus the bump.
    #[prost(btree_map = "string, int64", tag = "3")]
    revisions: BTreeMap<String, i64>,
    /// When it began, in milliseconds since the epoch.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
    /// The timelines that existed then.
    #[prost(string, repeated, tag = "5")]
    timelines: Vec<String>,
}

impl Restore {
    /// The revision to which a tenant is bumped.
    pub fn revision(&self, tenant: TenantUid) -> i64 {
        self.revisions
            .get(&tenant.to_string())
            .copied()
            .unwrap_or(0)
    }

    /// The file that shows that a member was restored.
    fn receipt(&self, member: &str) -> String {
        let name = &member.as_bytes()[..member.len().min(100)];
        format!("{:016x}-{}", self.id, hex::encode(name))
    }
}

impl Recovery {
    /// The newest restore with its number, or an empty one.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn last_restore(&self) -> Result<(u64, Restore), ArchiveError> {
        let Some((number, bytes)) = self.archive.numbered(DIRECTORY).await?.pop() else {
            return Ok(Default::default());
        };
        let name = numbered_name(DIRECTORY, number);
        Ok((number, self.archive.message(&name, bytes).await?))
    }

    /// Whether `member` is missing in a restore, and cannot found its cluster a second time.
    async fn can_join(
        &self,
        restore: &Restore,
        member: &str,
        members: &[&str],
    ) -> Result<bool, ArchiveError> {
        // Receipts are written before the timeline, so they must be listed after it.
        let timelines = self.archive.timelines().await?;
        let has_started = timelines.iter().any(|id| !restore.timelines.contains(id));
        let files = self.archive.list(DIRECTORY).await?.files;
        let is_restored = |name: &str| files.contains_key(&restore.receipt(name));
        // A majority may start before the last member is restored. Otherwise receipts were lost.
        let is_late = 2 * members.iter().filter(|name| is_restored(name)).count() > members.len();
        Ok(!is_restored(member) && (!has_started || is_late))
    }

    /// Joins the newest restore if it has the same `request` and still lacks `member`, which is one
    /// of `members`. Otherwise records a new one. Also returns whether it has joined.
    ///
    /// # Errors
    /// [`ArchiveError`], also if `bump` is given and another timeline cannot be read.
    pub async fn begin_restore(
        &self,
        request: &str,
        member: &str,
        members: &[&str],
        bump: i64,
    ) -> Result<(Restore, bool), ArchiveError> {
        let archive = &self.archive;
        if let Some(keys) = &archive.key {
            keys.refresh_or_reuse()
                .map_err(|error| ArchiveError::Key(error.into()))?;
        }
        let request = Sha256::digest(format!("{} {bump} {request}", self.timeline)).to_vec();
        for _ in 0..ATTEMPTS {
            let (number, mut restore) = self.last_restore().await?;
            if restore.request == request && self.can_join(&restore, member, members).await? {
                return Ok((restore, true));
            }
            restore.time_ms = UNIX_EPOCH
                .elapsed()
                .map_or(0, |time| time.as_millis() as u64);
            restore.timelines = archive.timelines().await?;
            (restore.id, restore.request) = (rand::random(), request.clone());
            if bump > 0 {
                self.raise(&mut restore.revisions, bump).await?;
            }
            if archive
                .create(&numbered_name(DIRECTORY, number + 1), &restore)
                .await?
            {
                return Ok((restore, false));
            }
        }
        Err(ArchiveError::Conflict("other restores are running"))
    }

    async fn raise(
        &self,
        revisions: &mut BTreeMap<String, i64>,
        bump: i64,
    ) -> Result<(), ArchiveError> {
        for timeline in self.archive.timelines().await? {
            let manifest = match self.archive.manifest(&timeline).await {
                // Its cluster ended before its first backup.
                Err(ArchiveError::NotFound(_)) => continue,
                manifest => manifest?,
            };
            for (uid, history) in manifest.tenants() {
                let highest = revisions.entry(uid.clone()).or_default();
                let all = history.chains.iter().map(|chain| chain.last.revision);
                *highest = all.fold(*highest, i64::max);
            }
        }
        for revision in revisions.values_mut() {
            *revision = revision.saturating_add(bump);
        }
        Ok(())
    }

    /// Records that a member was restored, so that its next restore is another one.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn finish_restore(
        &self,
        restore: &Restore,
        member: &str,
    ) -> Result<(), ArchiveError> {
        let name = format!("{DIRECTORY}/{}", restore.receipt(member));
        match self.archive.create(&name, &()).await? {
            true => Ok(()),
            false => Err(ArchiveError::Conflict(
                "this member was restored twice at the same time",
            )),
        }
    }
}
