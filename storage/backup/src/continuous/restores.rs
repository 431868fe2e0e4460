//! Coordinates the restores of a cluster's members through the archive.
//!
//! Each member is restored alone, but all must get the same cluster id and revisions. A second
//! restore of the same backup must get different ones, or clients could confuse the two clusters.
//! So the first member writes a [`Restore`] record, and the others *join* it: they use its values.
//! Each member leaves a *receipt* when it is done. A member that finds its own receipt is being
//! restored again, and writes a new record.

use crate::continuous::manifest::{RESTORES, Summary, numbered_name};
use crate::continuous::{Archive, ArchiveError, Recovery};
use aws_lc_rs::digest::{SHA256, digest};
use holdfast_state::TenantUid;
use prost::Message;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

/// How often a member tries to write or join a record. It loses the race at most once to each
/// concurrent restore.
const ATTEMPTS_MAX: usize = 8;

/// The record of one restore of a cluster.
#[derive(Message)]
pub struct Restore {
    /// Random. The cluster's id depends on it.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The SHA-256 of the parameters that all members of this restore share.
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

    pub(crate) fn into_summary(self, number: u64) -> Summary {
        Summary {
            number,
            revisions: self.revisions,
            ..Summary::default()
        }
    }

    /// The file that shows that a member was restored.
    fn receipt_name(&self, member: &str) -> String {
        let name = &member.as_bytes()[..member.len().min(100)];
        format!("{:016x}-{}", self.id, hex::encode(name))
    }
}

impl Archive {
    /// The newest restore with its number. If its record is unreadable, the revisions come from the
    /// manifest's summary `copy`, and no member can join that restore.
    pub(crate) async fn last_restore(
        &self,
        copy: Option<&Summary>,
    ) -> Result<(u64, Restore), ArchiveError> {
        let Some((number, bytes)) = self.list_numbered(RESTORES).await?.pop() else {
            return Ok(Default::default());
        };
        let read = self
            .read_message(&numbered_name(RESTORES, number), bytes)
            .await;
        let restore = match (read, copy) {
            (Err(_), Some(copy)) if copy.number == number => Restore {
                revisions: copy.revisions.clone(),
                ..Restore::default()
            },
            (read, _) => read?,
        };
        Ok((number, restore))
    }
}

impl Recovery {
    /// The newest restore with its number, or an empty one.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn last_restore(&self) -> Result<(u64, Restore), ArchiveError> {
        self.archive
            .last_restore(self.manifest.summaries.get(RESTORES))
            .await
    }

    /// Whether `member` may join `restore`: it has no receipt yet, and joining cannot bootstrap the
    /// same cluster a second time.
    async fn can_join(
        &self,
        restore: &Restore,
        member: &str,
        members: &[&str],
    ) -> Result<bool, ArchiveError> {
        // Receipts are written before the timeline, so they must be listed after it.
        let timelines = self.archive.timelines().await?;
        let has_started = timelines.iter().any(|id| !restore.timelines.contains(id));
        let files = self.archive.list(RESTORES).await?.files;
        let is_restored = |name: &str| files.contains_key(&restore.receipt_name(name));
        // A cluster may start before its last member is restored, but only with a majority. If it
        // has started with fewer receipts, some were lost.
        let is_majority_restored =
            2 * members.iter().filter(|name| is_restored(name)).count() > members.len();
        Ok(!is_restored(member) && (!has_started || is_majority_restored))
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
        let request = format!("{} {bump} {request}", self.timeline);
        let request = digest(&SHA256, request.as_bytes()).as_ref().to_vec();
        for _ in 0..ATTEMPTS_MAX {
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
                self.bump_revisions(&mut restore.revisions, bump).await?;
            }
            if archive
                .create(&numbered_name(RESTORES, number + 1), &restore)
                .await?
            {
                return Ok((restore, false));
            }
        }
        Err(ArchiveError::Conflict("other restores are running"))
    }

    /// Sets each tenant's revision to the highest one in any timeline or in `revisions`, plus
    /// `bump`.
    async fn bump_revisions(
        &self,
        revisions: &mut BTreeMap<String, i64>,
        bump: i64,
    ) -> Result<(), ArchiveError> {
        let lineage = [self.timeline.clone(), self.manifest.parent.clone()];
        for summary in self
            .archive
            .summaries(Some(&lineage[..]))
            .await?
            .into_values()
        {
            match summary {
                // That timeline's cluster ended before its first backup.
                Err(ArchiveError::NotFound(_)) => {}
                summary => summary?.raise(revisions),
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
        let name = format!("{RESTORES}/{}", restore.receipt_name(member));
        match self.archive.create(&name, &()).await? {
            true => Ok(()),
            false => Err(ArchiveError::Conflict(
                "this member was restored twice at the same time",
            )),
        }
    }
}
