//! What a timeline knows at its end about the settings of tenants. An earlier state is often
//! restored because credentials have leaked, so a restore takes CAs and mode from here.

use crate::continuous::manifest::REGISTRY;
use crate::continuous::{ArchiveError, Recovery, Target};
use bytes::Bytes;
use holdfast_state::{TenantRecord, TenantUid, registry_record_tenant};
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
                    let is_marked = item.change.is_some();
                    let own = (item.key, item.value);
                    let (key, value) = item.change.map_or(own, |it| (it.key, it.value));
                    let value = value.filter(|_| registry_record_tenant(&key).is_some());
                    // Only marks have a tenant that was created and removed between two parts.
                    let value = value.map(|value| Bytes::copy_from_slice(&value));
                    if let Some(record) = value.and_then(TenantRecord::from_bytes)
                        && (!is_marked || self.is_removed(record.uid))
                    {
                        last.value.insert(record.uid, record);
                    }
                    Ok(())
                })?;
            }
        }
        Ok(last)
    }
}
