//! Deletes the backups that are no longer needed: first from the manifest, then from the store.

use crate::continuous::clock::Stamp;
use crate::continuous::manifest::{MANIFESTS_KEPT, REGISTRY, manifest_directory, numbered_name};
use crate::continuous::{Archive, ArchiveError, Chain, Manifest};
use std::time::Duration;

/// After this many refused deletions, the later manifests are taken to be locked, too.
const REFUSED_MANIFESTS_MAX: usize = 8;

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
        "{timeline}/{uid}/{term}-{time}-{:08x}",
        rand::random::<u32>()
    )
}

fn is_hex(name: &str, digits: usize) -> bool {
    name.len() == digits
        && name
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl Archive {
    /// Deletes the old manifests before the number `written` that the rounds could not delete.
    /// Refusals are not errors, because a bucket with Object Lock refuses to delete recent objects.
    /// A missing permission is reported when chains are deleted.
    pub(crate) async fn delete_old_manifests(
        &self,
        timeline: &str,
        written: u64,
    ) -> Result<(), ArchiveError> {
        let (directory, mut refusals) = (manifest_directory(timeline), 0);
        let mut listed = self.list_numbered(&directory).await?;
        listed.retain(|(number, _)| *number <= written);
        for (number, _) in &listed[..listed.len().saturating_sub(MANIFESTS_KEPT)] {
            refusals += usize::from(
                self.delete(&numbered_name(&directory, *number))
                    .await
                    .is_err(),
            );
            if refusals == REFUSED_MANIFESTS_MAX {
                break;
            }
        }
        Ok(())
    }

    async fn delete_chain(&self, directory: &str) -> Result<(), ArchiveError> {
        let files = self.list(directory).await?.files;
        for file in files.keys().filter(|file| is_hex(file, 16)) {
            self.delete(&format!("{directory}/{file}")).await?;
        }
        Ok(())
    }

    /// Deletes the chains that began before the retention period, and that a written manifest
    /// lacks. Names that no leader generates stay. A refused deletion does not stop those of other
    /// chains.
    pub(crate) async fn delete_unlisted(
        &self,
        timeline: &str,
        manifest: &Manifest,
        retention: Retention,
    ) -> Result<(), ArchiveError> {
        let (cutoff, mut result) = (manifest.time_before(retention.age), Ok(()));
        let mut uids = self.list(timeline).await?.directories;
        uids.retain(|uid| uid == REGISTRY || is_hex(uid, 32));
        for uid in uids {
            let chains = manifest.histories.get(&uid).map(|history| &history.chains);
            // Chains of a later leader, or after the newest one, may be in the next manifest.
            let newest = chains.map_or(cutoff, |all| all.last().map_or(0, |last| last.first_time));
            for name in self.list(&format!("{timeline}/{uid}")).await?.directories {
                let directory = format!("{timeline}/{uid}/{name}");
                if let [term, time, random] = name.split('-').collect::<Vec<_>>()[..]
                    && let (Ok(term), Ok(time)) = (term.parse::<u64>(), time.parse::<u64>())
                    && is_hex(random, 8)
                    && term <= manifest.term
                    && time < cutoff.min(newest)
                    && !chains
                        .into_iter()
                        .flatten()
                        .any(|chain| chain.directory == directory)
                {
                    result = result.and(self.delete_chain(&directory).await);
                }
            }
        }
        result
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
