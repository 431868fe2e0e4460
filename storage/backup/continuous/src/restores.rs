//! The members of a restored cluster must agree on its id and revisions, and two restores of one
//! backup must not. Each member is restored alone, so they meet in the archive.

use crate::manifest::numbered_name;
use crate::{ArchiveError, Recovery};
use holdfast_state::TenantUid;
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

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
    /// Joins the newest restore if it has the same `request` and still lacks `member`. Otherwise
    /// records a new one.
    ///
    /// # Errors
    /// [`ArchiveError`], also if `bump` is given and another timeline cannot be read.
    pub async fn begin_restore(
        &self,
        request: &str,
        member: &str,
        bump: i64,
    ) -> Result<Restore, ArchiveError> {
        let archive = &self.archive;
        let request = Sha256::digest(format!("{} {bump} {request}", self.timeline)).to_vec();
        for _ in 0..ATTEMPTS {
            let (number, mut restore) = match archive.numbered(DIRECTORY).await?.pop() {
                Some((number, bytes)) => (
                    number,
                    archive
                        .message(&numbered_name(DIRECTORY, number), bytes)
                        .await?,
                ),
                None => (0, Restore::default()),
            };
            let files = archive.list(DIRECTORY).await?.files;
            if restore.request == request && !files.contains_key(&restore.receipt(member)) {
                return Ok(restore);
            }
            (restore.id, restore.request) = (rand::random(), request.clone());
            if bump > 0 {
                self.raise(&mut restore.revisions, bump).await?;
            }
            if archive
                .create(&numbered_name(DIRECTORY, number + 1), &restore)
                .await?
            {
                return Ok(restore);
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
