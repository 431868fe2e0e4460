//! What a timeline knows at its end about access to a tenant. An earlier state is often restored
//! because credentials have leaked, so a restore takes CAs, revocations and mode from here.

use crate::continuous::manifest::REGISTRY;
use crate::continuous::{ArchiveError, Chain, Downloaded, Recovery, Target, merge};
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
        let chains = self.chains_since(REGISTRY, since_ms);
        let downloaded = self.fetch(chains.iter().collect(), Target::Newest).await?;
        for fetched in chains
            .iter()
            .filter_map(|chain| downloaded.chains.get(&chain.directory))
        {
            last.is_at_end = fetched.gap.is_none() && self.damage.is_none();
            for (_, file) in &fetched.parts {
                file.items(|item| {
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
        downloaded: &Downloaded,
    ) -> Result<LastReadable<Vec<Revocation>>, ArchiveError> {
        let chains = self.chains_since(&tenant.to_string(), since_ms);
        for (age, chain) in chains.iter().rev().enumerate() {
            let mut other = None;
            if !downloaded.chains.contains_key(&chain.directory) {
                other = Some(self.fetch(vec![chain], Target::Newest).await?);
            }
            let fetched = other
                .as_ref()
                .unwrap_or(downloaded)
                .chains
                .get(&chain.directory);
            if let Some(fetched) = fetched.filter(|it| !it.parts.is_empty()) {
                let records = merge::records(&fetched.parts)?;
                let auth = TenantRecords::decode(&records, TenantId(chain.tenant_id))?.auth;
                return Ok(LastReadable {
                    value: auth.revocations_for_copy().into_iter().cloned().collect(),
                    is_at_end: age == 0
                        && fetched.gap.is_none()
                        && self.damage.is_none()
                        && !chain.is_interrupted,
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
        let chains = self.chains_of(uid);
        let is_later = |chain: &Chain| super::unix_ms(chain.first_time) > time_ms;
        let first_later = chains.iter().position(is_later).unwrap_or(chains.len());
        &chains[first_later.saturating_sub(1)..]
    }
}
