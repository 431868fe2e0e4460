//! Last resorts for a damaged archive. Every restore of a cluster needs the backups of the registry
//! and of the tenant `default`. If one is unreadable, a substitute from here still lets the other
//! tenants be restored. Both substitutes lose data, so the operator must ask for them.

use crate::continuous::clock::{Stamp, unix_ms};
use crate::continuous::manifest::REGISTRY;
use crate::continuous::recovery::download_part;
use crate::continuous::{ArchiveError, Chain, Recovered, Recovery, merge};
use crate::file::{Backup, HashCheck, Origin, Progress};
use holdfast_state::{
    CopyPath, Registry, ResetTenant, TenantRecord, TenantRecords, TenantUid, Transfers, Validator,
};
use holdfast_storage::TenantId;
use holdfast_storage::level::OLDEST_LEVEL;
use std::io;
use tempfile::NamedTempFile;

const VALIDATOR: Validator = Validator(CopyPath::Archive);

impl Recovery {
    /// Builds a registry with the manifest's present tenants. Their settings come from the newest
    /// readable backup of the registry, whose time is also returned. Tenants that are missing in
    /// that backup accept no client.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn rebuild_registry(&self) -> Result<(Registry, Option<u64>), ArchiveError> {
        let mut newest = None;
        for chain in self.chains_of(REGISTRY).iter().rev() {
            newest = self.last_readable_registry(chain).await?;
            if newest.is_some() {
                break;
            }
        }
        let present = self.manifest.tenants().filter_map(|(uid, history)| {
            let uid = TenantUid::parse(uid).filter(|uid| *uid != TenantUid(0))?;
            history.removed.is_none().then(|| TenantRecord {
                uid,
                name: history.name.clone(),
                created_at: history.created_at,
                ..TenantRecord::default()
            })
        });
        let (registry, time) = newest.unzip();
        let mut records = registry
            .unwrap_or_default()
            .with_tenants(present)
            .to_records();
        records.sort_unstable();
        Ok((VALIDATOR.registry(&records)?, time.map(unix_ms)))
    }

    async fn last_readable_registry(
        &self,
        chain: &Chain,
    ) -> Result<Option<(Registry, Stamp)>, ArchiveError> {
        let parts = if_readable(self.archive.parts_of(chain).await)?.unwrap_or_default();
        let mut files = Vec::new();
        for part in &parts {
            match if_readable(download_part(&self.archive, chain, part, &self.directory).await)? {
                Some(file) => files.push((part, file)),
                None => break,
            }
        }
        let Some((last, _)) = files.last() else {
            return Ok(None);
        };
        Ok(Some((
            VALIDATOR.registry(&merge::records(&files)?)?,
            last.until,
        )))
    }

    /// A tenant `default` with only the user `root`, far above the revisions of its backups.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn empty_default(&self) -> Result<Recovered, ArchiveError> {
        let chains = self.chains_of(&TenantUid(0).to_string()).iter();
        let revision = chains.map(|chain| chain.last.revision).fold(1, i64::max);
        let reset = ResetTenant::at(revision).map_err(io::Error::other)?;
        let records = TenantRecords::decode(&reset.records(TenantId::DEFAULT), TenantId::DEFAULT)?;
        // The other tenants determine the level of the restored cluster.
        let origin = Origin {
            cluster_id: self.manifest.cluster_id,
            level: OLDEST_LEVEL,
        };
        let (file, path) = NamedTempFile::new_in(&self.directory)?.into_parts();
        crate::file::write_rows(records, origin, &file, |_| Ok(()))?;
        Ok(Recovered {
            backup: Backup::verify(Box::new(file), HashCheck::Skipped, &Progress::default())?,
            path,
            time_ms: None,
            records_time_ms: 0,
            is_importing: false,
            is_interrupted: false,
            serving: Transfers::decode(&[], TenantId::DEFAULT)?.serving_state(),
            other_records: Vec::new(),
        })
    }

    fn chains_of(&self, uid: &str) -> &[Chain] {
        let history = self.manifest.histories.get(uid);
        history.map_or(&[], |history| &history.chains)
    }
}

/// Turns every error but a local one into `None`, because a store also refuses objects that a
/// lifecycle rule has archived. This is safe for transient failures: a member that gets an older
/// registry also gets another cluster id, and cannot join the others.
fn if_readable<T>(result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    match result {
        Err(error @ ArchiveError::Io(_)) => Err(error),
        result => Ok(result.ok()),
    }
}
