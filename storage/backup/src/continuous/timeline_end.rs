//! What a timeline knows at its end about access to a tenant. An earlier state is often restored
//! because credentials have leaked, so a restore takes CAs, revocations and mode from here.

use crate::continuous::file::Download;
use crate::continuous::manifest::REGISTRY;
use crate::continuous::recovery::download_part;
use crate::continuous::{ArchiveError, Chain, Part, Recovery, merge};
use holdfast_auth::Revocation;
use holdfast_state::{TenantRecord, TenantRecords, TenantUid, registry_record_tenant};
use holdfast_storage::TenantId;
use std::collections::HashMap;

/// The last state that can be read.
pub struct LastReadable<T> {
    /// That state.
    pub value: T,
    /// Whether it is the one at the end of the timeline.
    pub is_at_end: bool,
}

impl Recovery {
    /// The last record of each tenant that the timeline has had since a time in milliseconds since
    /// the epoch, also of removed ones.
    ///
    /// # Errors
    /// [`ArchiveError`], except for damaged or missing objects.
    pub async fn last_records(
        &self,
        since_ms: u64,
    ) -> Result<LastReadable<HashMap<TenantUid, TenantRecord>>, ArchiveError> {
        let mut last = LastReadable {
            value: HashMap::new(),
            is_at_end: false,
        };
        for chain in self.chains_since(REGISTRY, since_ms) {
            let (parts, files) = self.readable_files(chain).await?;
            last.is_at_end = !files.is_empty() && files.len() == parts.len();
            for file in files {
                file.read(|item| {
                    let value = item
                        .value
                        .filter(|_| registry_record_tenant(&item.key).is_some());
                    let record = value.and_then(TenantRecord::from_bytes);
                    last.value.extend(record.map(|record| (record.uid, record)));
                    Ok(())
                })?;
            }
        }
        Ok(last)
    }

    /// The last revocations that a tenant has had since a time in milliseconds since the epoch.
    ///
    /// # Errors
    /// [`ArchiveError`], except for damaged or missing objects.
    pub async fn last_revocations(
        &self,
        tenant: TenantUid,
        since_ms: u64,
    ) -> Result<LastReadable<Vec<Revocation>>, ArchiveError> {
        let chains = self.chains_since(&tenant.to_string(), since_ms);
        for (age, chain) in chains.iter().rev().enumerate() {
            let (parts, files) = self.readable_files(chain).await?;
            let files = Vec::from_iter(parts.iter().zip(files));
            if !files.is_empty() {
                let records = merge::records(&files)?;
                let auth = TenantRecords::decode(&records, TenantId(chain.tenant_id))?.auth;
                return Ok(LastReadable {
                    value: auth.revocations_for_copy().into_iter().cloned().collect(),
                    is_at_end: age == 0 && files.len() == parts.len() && !chain.is_interrupted,
                });
            }
        }
        Ok(LastReadable {
            value: Vec::new(),
            is_at_end: false,
        })
    }

    /// The chain that has this time, and all later ones. A clock that was set back adds earlier
    /// ones, which does no harm.
    fn chains_since(&self, uid: &str, time_ms: u64) -> &[Chain] {
        let history = self.manifest.histories.get(uid);
        let chains = history.map_or(&[][..], |history| &history.chains);
        let is_later = |chain: &Chain| super::unix_ms(chain.first_time) > time_ms;
        let first_later = chains.iter().position(is_later).unwrap_or(chains.len());
        &chains[first_later.saturating_sub(1)..]
    }

    /// The parts of a chain, and their files up to the first one that is damaged.
    async fn readable_files(
        &self,
        chain: &Chain,
    ) -> Result<(Vec<Part>, Vec<Download>), ArchiveError> {
        let parts = unless_damaged(self.archive.parts_of(chain).await)?.unwrap_or_default();
        let mut files = Vec::new();
        for part in &parts {
            match unless_damaged(download_part(&self.archive, chain, part, &self.directory).await)?
            {
                Some(file) => files.push(file),
                None => break,
            }
        }
        Ok((parts, files))
    }
}

fn unless_damaged<T>(result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    match result {
        Err(ArchiveError::Object { .. }) => Ok(None),
        result => result.map(Some),
    }
}
