//! Deletes the backups that are no longer needed: first from the manifest, then from the store.

use crate::continuous::clock::Stamp;
use crate::continuous::fetch::merged;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::stream::{OBJECTS_PER_DIRECTORY, PREFIX, object_name, stream_directory};
use crate::continuous::{Archive, ArchiveError, Chain, Manifest};
use futures::TryStreamExt;
use std::time::Duration;

/// After this many refused deletions, a cleanup takes the other objects to be locked, too.
const REFUSALS_MAX: usize = 64;

/// What is kept of each tenant. A chain is deleted only if neither rule needs it.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Every second of this period before now can be restored.
    pub age: Duration,
    /// This many of the newest intact chains stay; at least 1. This rule does not apply to removed
    /// tenants.
    pub count: usize,
}

impl Retention {
    pub(crate) fn expire(self, manifest: &mut Manifest) {
        let cutoff = manifest.time_before(self.age);
        let expired = manifest.milestones.iter().rposition(|it| it.time < cutoff);
        manifest.milestones.drain(..expired.unwrap_or(0));
        manifest.histories.retain(|_, history| {
            history
                .chains
                .drain(..self.expired_count(&history.chains, cutoff));
            history.removed.is_none_or(|removed| removed >= cutoff)
        });
    }

    /// How many of the oldest chains are not needed.
    fn expired_count(self, chains: &[Chain], cutoff: Stamp) -> usize {
        let by_age = chains.iter().rposition(|chain| chain.first_time <= cutoff);
        let mut intact = (0..chains.len()).filter(|at| !chains[*at].is_damaged);
        by_age
            .min(intact.nth_back(self.count.saturating_sub(1)))
            .unwrap_or(0)
    }
}

/// The directory of a chain that the leader of `term` begins.
pub(crate) fn chain_directory(timeline: &str, uid: &str, term: u64, time: Stamp) -> String {
    format!(
        "{PREFIX}/{timeline}/files/{uid}/{term}-{time}-{:08x}",
        rand::random::<u32>()
    )
}

fn is_hex(name: &str, digits: usize) -> bool {
    name.len() == digits
        && name
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The deletions of one cleanup. A refused one does not stop the others.
struct Deletions<'a> {
    archive: &'a Archive,
    refusals: Vec<ArchiveError>,
}

impl Deletions<'_> {
    async fn delete(&mut self, name: &str) -> Result<(), ArchiveError> {
        self.refusals.extend(self.archive.delete(name).await.err());
        if self.refusals.len() < REFUSALS_MAX {
            return Ok(());
        }
        Err(self.refusals.swap_remove(0))
    }
}

impl Manifest {
    /// Whether a file belongs to a chain that began before `cutoff`, and that this manifest lacks.
    /// Names that no leader generates stay.
    fn has_dropped(&self, name: &str, cutoff: Stamp) -> Option<bool> {
        let (directory, file) = name.rsplit_once('/')?;
        let [_, _, _, uid, chain] = directory.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [term, time, random] = chain.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let chains = self.histories.get(uid).map(|history| &history.chains);
        // Chains of a later leader, or after the newest one, may be in the next manifest.
        let newest = chains.map_or(cutoff, |all| all.last().map_or(0, |last| last.first_time));
        Some(
            (uid == REGISTRY || is_hex(uid, 32))
                && is_hex(file, 16)
                && is_hex(random, 8)
                && term.parse::<u64>().ok()? <= self.term
                && time.parse::<u64>().ok()? < cutoff.min(newest)
                && !chains
                    .into_iter()
                    .flatten()
                    .any(|it| it.directory == directory),
        )
    }
}

impl Archive {
    /// Deletes the objects from before the retention period that a written manifest does not need.
    pub(crate) async fn delete_expired(
        &self,
        timeline: &str,
        manifest: &Manifest,
        retention: Retention,
    ) -> Result<(), ArchiveError> {
        let cutoff = manifest.time_before(retention.age);
        let mut deletions = Deletions {
            archive: self,
            refusals: Vec::new(),
        };
        let leftovers = self.delete_leftovers(&format!("{PREFIX}/{timeline}")).await;
        deletions.refusals.extend(leftovers.err());
        let mut files = self.list_all(&format!("{PREFIX}/{timeline}/files"))?;
        while let Some(name) = files.try_next().await? {
            if manifest.has_dropped(&name, cutoff) == Some(true) {
                deletions.delete(&name).await?;
            }
        }
        let oldest = manifest.milestones.first().filter(|it| it.time < cutoff);
        let (end, stream) = (oldest.map_or(0, |it| it.number), stream_directory(timeline));
        let chains = manifest
            .histories
            .values()
            .flat_map(|history| &history.chains);
        let needed = merged(chains.map(Chain::stream));
        for group in self.list(&stream).await?.directories {
            if !group
                .parse()
                .is_ok_and(|group: u64| group <= end / OBJECTS_PER_DIRECTORY)
            {
                continue;
            }
            for (number, _) in self.list_numbered(&format!("{stream}/{group}")).await? {
                if number < end && !needed.iter().any(|range| range.contains(&number)) {
                    deletions.delete(&object_name(timeline, number)).await?;
                }
            }
        }
        deletions.refusals.into_iter().next().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_stays_while_its_age_or_its_count_needs_it() {
        let mut chains = [10, 20, 30, 40].map(|first_time| Chain {
            first_time,
            ..Chain::default()
        });
        let keep = |count| Retention {
            age: Duration::ZERO,
            count,
        };
        for (cutoff, count, expired_count) in
            [(25, 1, 1), (15, 1, 0), (50, 1, 3), (50, 3, 1), (50, 9, 0)]
        {
            assert_eq!(keep(count).expired_count(&chains, cutoff), expired_count);
        }
        chains[3].is_damaged = true;
        assert_eq!(keep(1).expired_count(&chains, 50), 2);
    }
}
