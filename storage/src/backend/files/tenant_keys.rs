//! Keeps the keyring in step with the store: a tenant's encryption key is added before its first
//! data is written, and removed at the end of its erasure.

use super::{catalog::CatalogKind, sealed_record::tenant_of, writer::FileWriter};
use crate::RecordKind;
use crate::{
    backend::{anchor::real_path, batch::Batch, errors::PersistError},
    keyring::{Keyring, KeyringError},
    types::TenantId,
};
use std::{collections::BTreeSet, io, sync::Arc};

impl FileWriter {
    pub(super) fn keyring(&self) -> Option<Arc<Keyring>> {
        self.engine.directory.keyring.clone()
    }

    /// Syncs the keys that a batch needs. Returns the tenants whose encrypted data it changes.
    pub(super) fn add_keys(
        &mut self,
        batch: &Batch<'_>,
    ) -> Result<BTreeSet<TenantId>, PersistError> {
        let mut tenants = BTreeSet::new();
        let Some(keyring) = self.keyring() else {
            return Ok(tenants);
        };
        let records = |is_put: bool| {
            let chosen = batch
                .meta
                .iter()
                .filter(move |(_, value)| value.is_some() == is_put);
            chosen.filter_map(|(key, _)| tenant_of(key))
        };
        tenants.extend(
            batch
                .rows
                .chunk_by(|a, b| a.0 == b.0)
                .map(|rows| rows[0].0.owner()),
        );
        tenants.extend(records(true));
        keyring
            .add_tenants(tenants.iter().copied())
            .map_err(|error| self.keyring_failed(error))?;
        tenants.extend(
            batch
                .drops
                .chunk_by(|a, b| a.0 == b.0)
                .map(|rows| rows[0].0.owner()),
        );
        tenants.extend(records(false));
        Ok(tenants)
    }

    /// Removes the encryption keys of the `erased` tenants, whose data must not have changed since
    /// the last checkpoint. Returns `None` if that fails. Otherwise returns the tenants that keep
    /// their key, because a snapshot has brought their data back. The state machine erases those
    /// again.
    pub(super) fn remove_keys(&mut self, erased: &[TenantId]) -> Option<BTreeSet<TenantId>> {
        let (mut in_use, mut unused) = (BTreeSet::new(), BTreeSet::new());
        if !erased.is_empty()
            && let Some(keyring) = self.keyring()
        {
            // After a failure, the next start may use another generation.
            self.check_running().ok()?;
            for &tenant in erased {
                match self
                    .has_data(tenant)
                    .map_err(|error| self.stop(error))
                    .ok()?
                {
                    true => in_use.insert(tenant),
                    false => unused.insert(tenant),
                };
            }
            keyring
                .remove_tenants(&unused)
                .map_err(|error| self.keyring_failed(error))
                .ok()?;
        }
        Some(in_use)
    }

    fn has_data(&self, tenant: TenantId) -> io::Result<bool> {
        let contents = Arc::clone(&self.engine.contents.read());
        let ids = tenant.with_staging();
        let mut found = ids.iter().any(|id| contents.tenants.contains_key(id));
        for kind in RecordKind::ALL {
            let prefix = kind.prefix(tenant);
            found = found
                || !contents
                    .catalog
                    .records(CatalogKind::State, &prefix, &mut |_, _| true)?
                    .is_empty();
        }
        Ok(found)
    }

    fn keyring_failed(&mut self, error: KeyringError) -> PersistError {
        match error.is_disk_full() {
            true => PersistError::NoSpace {
                path: real_path(&self.engine.path),
            },
            false => self.stop(error),
        }
    }
}
