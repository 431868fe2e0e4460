//! Deletes the backups that are no longer needed.

use crate::{Archive, ArchiveError, names};
use holdfast_storage::TenantId;
use std::time::Duration;

/// What is kept of each tenant. A chain is deleted only if neither rule needs it.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Every second of this period before now can be restored.
    pub age: Duration,
    /// This many of the newest chains stay; at least 1. Not of a removed tenant.
    pub count: usize,
}

impl Retention {
    pub(crate) fn horizon_ms(self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.age.as_millis() as u64)
    }

    /// The oldest of `times` that are not needed: the next one was there before the period began.
    fn expired(self, times: &[u64], now_ms: u64) -> &[u64] {
        let old = times.partition_point(|time| *time <= self.horizon_ms(now_ms));
        &times[..old
            .saturating_sub(1)
            .min(times.len().saturating_sub(self.count))]
    }
}

impl Archive {
    /// `is_removed`: the tenant was removed before the period of the retention.
    pub(crate) async fn expire_chains(
        &self,
        (cluster, tenant): (u64, TenantId),
        is_removed: bool,
        retention: Retention,
        now_ms: u64,
    ) -> Result<(), ArchiveError> {
        let mut ids = Vec::new();
        for id in self.chain_ids(cluster, tenant).await? {
            // In a file system, the directory of a failed upload stays. It replaces no backup.
            let parts = self.parts(&names::chain(cluster, tenant, id)).await?;
            if parts.iter().any(|part| part.is_full) {
                ids.push(id);
            }
        }
        for id in if is_removed {
            &ids
        } else {
            retention.expired(&ids, now_ms)
        } {
            let directory = names::chain(cluster, tenant, *id);
            let mut parts = self.parts(&directory).await?;
            // The full backup is last, so that an interrupted deletion is found again.
            parts.sort_by_key(|part| (part.is_full, std::cmp::Reverse(part.revision)));
            for part in parts {
                self.delete(&part.name(&directory)).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn expire_registries(
        &self,
        cluster: u64,
        retention: Retention,
        now_ms: u64,
    ) -> Result<(), ArchiveError> {
        let times: Vec<u64> = self
            .registries(cluster)
            .await?
            .iter()
            .map(|(time, _)| *time)
            .collect();
        for time in retention.expired(&times, now_ms) {
            self.delete(&names::registry(cluster, *time)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_stays_while_its_age_or_its_count_needs_it() {
        let expired = |age, count| {
            let age = Duration::from_millis(age);
            Retention { age, count }
                .expired(&[10, 20, 30, 40], 50)
                .to_vec()
        };
        assert_eq!(expired(25, 1), [10]);
        assert!(expired(35, 1).is_empty());
        assert_eq!(expired(0, 1), [10, 20, 30]);
        assert_eq!(expired(0, 3), [10]);
        assert!(expired(0, 9).is_empty());
    }
}
