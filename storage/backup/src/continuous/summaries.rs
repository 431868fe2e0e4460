//! Summaries: copies of what a restore needs from objects that are never written again.
//!
//! A restore reads the other timelines' manifests and the record of the last restore, to find the
//! newest timeline and the revisions that were used. As those objects age, a bucket may archive
//! them, or their key may be retired. Each manifest therefore has a [`Summary`] of them, which a
//! restore uses if it cannot read the original.

use crate::continuous::clock::unix_ms;
use crate::continuous::manifest::{Summary, manifest_directory};
use crate::continuous::{Archive, ArchiveError, Manifest};
use std::collections::BTreeMap;

impl Manifest {
    /// The summary of a manifest that has at least this number.
    fn summary(&self, number: u64) -> Summary {
        let revisions = self
            .tenants()
            .map(|(uid, history)| (uid.clone(), history.highest_revision()));
        Summary {
            number,
            parent: self.parent.clone(),
            cluster_id: self.cluster_id,
            time: self.time(),
            revisions: revisions.collect(),
        }
    }

    /// Stores a summary. It keeps only the revisions above this timeline's own, which a restore
    /// could otherwise repeat.
    pub(crate) fn set_summary(&mut self, name: String, mut summary: Summary) {
        summary.revisions.retain(|uid, revision| {
            self.histories
                .get(uid)
                .is_some_and(|own| own.highest_revision() < *revision)
        });
        self.summaries.insert(name, summary);
    }
}

impl Archive {
    /// The timeline that was written last, and all whose time is unknown because they are damaged
    /// or need another key. A restore of any other timeline goes back to an earlier state.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn newest_timelines(&self) -> Result<Vec<String>, ArchiveError> {
        let (mut newest, mut found) = (None, Vec::new());
        for (id, summary) in self.summaries(None).await? {
            match summary {
                Ok(summary) => newest = newest.max(Some((unix_ms(summary.time), id))),
                Err(ArchiveError::Object { .. } | ArchiveError::NotFound(_)) => found.push(id),
                Err(error) => return Err(error),
            }
        }
        found.extend(newest.map(|(_, id)| id));
        Ok(found)
    }

    /// The summary of each timeline, or the error that prevents it. An unreadable manifest is
    /// replaced by the copies of its summary in other manifests. Such a copy has only the revisions
    /// that matter to the timeline that stores it. So a caller that needs revisions lists in
    /// `copies_of` the timelines whose copies may be used.
    pub(crate) async fn summaries(
        &self,
        copies_of: Option<&[String]>,
    ) -> Result<BTreeMap<String, Result<Summary, ArchiveError>>, ArchiveError> {
        let (mut all, mut unreadable, mut copies) = (BTreeMap::new(), Vec::new(), Vec::new());
        for id in self.timelines().await? {
            let newest = self.list_numbered(&manifest_directory(&id)).await?.pop();
            let number = newest.map_or(0, |(number, _)| number);
            match self.manifest(&id).await {
                Ok(manifest) => {
                    let has_usable_copies = copies_of.is_none_or(|ids| ids.contains(&id));
                    all.insert(id, Ok(manifest.summary(number)));
                    if has_usable_copies {
                        copies.extend(manifest.summaries);
                    }
                }
                Err(error) => unreadable.push((id, number, error)),
            }
        }
        for (id, number, error) in unreadable {
            let current = copies
                .iter()
                .filter(|(of, copy)| *of == id && copy.number >= number);
            let merged = current
                .map(|(_, copy)| copy.clone())
                .reduce(|mut all, copy| {
                    copy.raise(&mut all.revisions);
                    all
                });
            all.insert(id, merged.ok_or(error));
        }
        Ok(all)
    }
}
