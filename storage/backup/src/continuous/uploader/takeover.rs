//! Decides whether a new leader continues the cluster's timeline, or begins another one.
//!
//! After all members were reverted to old disks, the stream has entries that the log has lost, and
//! the log may have others at the same positions. So a leader continues only with a proof that its
//! log has everything that the stream covers:
//!
//! * Each leader commits a random number, its *claim*, before it writes. A state that has the claim
//!   of the last writer shares that writer's log, and its term was not elected a second time.
//! * The log has the same term as the stream at the last position that the stream covers. So it has
//!   not lost the end of that term.
//!
//! A leader that is stopping commits no claim. Its successor then continues the timeline if the
//! terms agree, but with full backups, so that no tenant's backup mixes two histories.

use super::Uploader;
use crate::continuous::manifest::timeline_name;
use crate::continuous::stream::{OBJECTS_PER_DIRECTORY, ReadableManifest};
use crate::continuous::{ArchiveError, Manifest};
use holdfast_state::Timeline;
use std::sync::atomic::Ordering::Relaxed;

pub(super) const SUPERSEDED: ArchiveError =
    ArchiveError::Conflict("another leader writes the stream");

impl Uploader {
    /// A member that stops may have no quorum left for a claim, but should upload its last changes.
    pub(super) fn can_claim(&self) -> bool {
        !self.is_stopping.load(Relaxed)
    }

    /// The id of the timeline that the leader of `term` writes, and the manifest for its first
    /// object.
    pub(super) async fn take_over(&self, term: u64) -> Result<(String, Manifest), ArchiveError> {
        let stored = Timeline::read(&self.tenants.store().view())?;
        let (mut timeline, writer) = (stored, self.process_id ^ term);
        let continued = self.continued_manifest(stored, term, writer).await?;
        if continued.is_none() {
            timeline = Timeline {
                id: rand::random(),
                ..stored.child()
            };
        }
        let mut manifest = continued.unwrap_or_default();
        if self.can_claim() && !timeline.claims.contains(&writer) {
            // A recent leader may yet write its first object, so its claim stays.
            timeline.claims = [
                writer,
                timeline.claims[0],
                timeline.claims[1],
                manifest.writer,
            ];
        }
        if timeline != stored {
            if self.member.leading_term() != Some(term) {
                return Err(SUPERSEDED);
            }
            let committed = self.member.begin_timeline(term, timeline).await;
            committed.map_err(ArchiveError::Cluster)?;
        }
        let id = timeline_name(timeline.id);
        if timeline.id != stored.id {
            tracing::info!(timeline = id, "began a new timeline of backups");
        }
        (manifest.writer, manifest.term) = (writer, term);
        manifest.old_number = self.archive.last_old_number(&id).await?;
        manifest.interval_ms = self.options.interval.as_millis() as u64;
        manifest.is_claimed = timeline.claims.contains(&writer);
        (manifest.cluster_id, manifest.number) = (self.options.cluster_id, manifest.number + 1);
        let is_first = manifest.periods.is_empty();
        if is_first {
            manifest.began_ms = self.member.time_ms();
            manifest.restored_ms = stored.restored_ms();
        }
        if timeline.parent != 0 {
            manifest.parent = timeline_name(timeline.parent);
            if is_first {
                let last = self.archive.last_objects(&manifest.parent).await?.pop();
                manifest.forked_at = last.map_or(0, |(number, _)| number);
            }
            if manifest.ancestors.is_empty() {
                manifest.ancestors = self.archive.ancestors_of(&manifest.parent).await;
            }
        }
        Ok((id, manifest))
    }

    /// The manifest that this member continues, with the stream's last number. `None` if it cannot
    /// read the timeline, or cannot prove that it has the same log.
    async fn continued_manifest(
        &self,
        timeline: Timeline,
        term: u64,
        writer: u64,
    ) -> Result<Option<Manifest>, ArchiveError> {
        let found = match self
            .archive
            .readable_manifest(&timeline_name(timeline.id))
            .await
        {
            Err(ArchiveError::NotFound(_)) => {
                let number = self
                    .archive
                    .last_objects(&timeline_name(timeline.id))
                    .await?
                    .pop()
                    .map_or(0, |it| it.0);
                return Ok((timeline.id != 0).then(|| Manifest {
                    number,
                    ..Manifest::default()
                }));
            }
            Err(error @ ArchiveError::Object { .. }) => Err(error),
            found => Ok(found?),
        };
        // The previous leader may have applied an entry before this member.
        let confirmed = self.confirm_quorum().await;
        let ReadableManifest {
            mut manifest,
            last_number,
            damage,
        } = match found {
            Ok(found) => found,
            Err(error) => {
                self.record_failure("all", &error);
                return confirmed.map(|()| None);
            }
        };
        damage
            .iter()
            .for_each(|error| self.record_failure("all", error));
        let claims = Timeline::read(&self.tenants.store().view())?.claims;
        let is_own = manifest.writer == writer;
        let follows_writer =
            manifest.term < term && (!manifest.is_claimed || claims.contains(&manifest.writer));
        let has_same_log = (is_own || follows_writer)
            && manifest.log_index <= self.tenants.store().staged_position().index
            && self.member.term_at(manifest.log_index) == Some(manifest.log_term);
        if !is_own && !manifest.is_claimed {
            let histories = manifest.histories.values_mut();
            let newest = histories.filter_map(|history| history.chains.last_mut());
            newest.for_each(|chain| chain.is_unproven = true);
        }
        // Readers try every number of a chain, so a stray object must not make the numbers jump.
        let is_near = last_number.saturating_sub(manifest.number) < OBJECTS_PER_DIRECTORY;
        manifest.number = last_number;
        if is_near && has_same_log {
            return Ok(Some(manifest));
        }
        confirmed.map(|()| None)
    }
}
