//! Replaces the rows and records of one tenant by another member's copy
//! (`docs/internals/damage.md`).

use super::{
    Damage, IncomingStore, PersistError, ReadError, Store, engine::Engine, persist::Writer,
    replace::IncomingGeneration,
};
use crate::snapshot::{InstallError, Installer};
use crate::types::{Revision, TenantId};
use bytes::Bytes;
use holdfast_runtime::threads::CpuYielder;
use std::{collections::BTreeMap, io, sync::atomic::Ordering};

/// Why a tenant was not replaced. Its rows and records are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The copy was received for other contents.
    #[error("a snapshot has replaced the store meanwhile")]
    Replaced,
    /// The state records of the store or of the copy cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The staged changes cannot be written.
    #[error(transparent)]
    Persist(#[from] PersistError),
    /// The files of the copy cannot be moved.
    #[error("cannot move the received files into the store: {0}")]
    Move(#[from] io::Error),
}

impl Store {
    /// Stops all writes if a read has met damage in the catalog. Only for the persister thread.
    ///
    /// # Errors
    /// [`PersistError::Stopped`] in that case.
    pub fn check_catalog(&self) -> Result<(), PersistError> {
        let Writer::Files(writer) = &mut self.persister.lock().writer else {
            return Ok(());
        };
        let damage = writer.engine.contents.read().catalog_damage.get().cloned();
        damage.map_or(Ok(()), |damage| {
            Err(writer.stop(format!(
                "its catalog is damaged, which the next start repairs: {damage}"
            )))
        })
    }

    /// The damage that the start, reads and writes have found in the segments in use.
    pub fn damage(&self) -> Vec<Damage> {
        match self.staged.engine() {
            Engine::Files(engine) => engine.damage(),
            Engine::External(_) => Vec::new(),
        }
    }

    /// Says whether another member could supply a copy of a tenant. Only then is a failed write to
    /// a segment that tenant's [damage](Store::damage); otherwise it stops the store. A snapshot
    /// resets this to `false`.
    pub fn expect_repairs(&self, can_repair: bool) {
        if let Engine::Files(engine) = self.staged.engine() {
            engine.can_repair.store(can_repair, Ordering::Relaxed);
        }
    }

    /// Reads all rows and headers of a tenant. If they are intact, its damage was a transient error
    /// and is forgotten.
    ///
    /// # Errors
    /// [`ReadError`], also after a failed write: the page cache may show what the disk lacks.
    pub fn scrub(&self, tenant: TenantId) -> Result<(), ReadError> {
        let mut yielder = CpuYielder::default();
        for id in tenant.with_staging() {
            self.row_headers(id)
                .try_for_each(|header| header.map(drop))?;
            self.scan(id, Revision::first(0), i64::MAX)
                .try_for_each(|row| row.map(|_| yielder.tick()))?;
        }
        if let Writer::Files(writer) = &self.persister.lock().writer {
            writer.forget_damage(tenant)?;
        }
        Ok(())
    }

    /// A number that changes whenever a snapshot replaces the contents.
    pub fn generation(&self) -> u64 {
        self.staged.generation()
    }

    /// Like [`Store::incoming`], for [`Store::replace_tenant`].
    ///
    /// # Errors
    /// [`InstallError::Open`] if there is no room for it.
    pub fn incoming_tenant(&self, cluster: u64) -> Result<Installer, InstallError> {
        let mut generation = IncomingGeneration::begin(&self.generation_storage, &self.options)?;
        let incoming = &mut generation.store.persister.get_mut().writer;
        if let (Writer::Files(own), Writer::Files(incoming)) =
            (&mut self.persister.lock().writer, incoming)
        {
            own.reserve_numbers_for(incoming);
        }
        Ok(Installer::begin(generation, Some(cluster)))
    }

    /// Replaces a tenant's rows and state records by those of `copy`, except for the records whose
    /// key `is_kept`. Views and crashes see all of that or nothing; the next checkpoint makes it
    /// durable. Meanwhile, only kept records of this tenant may be staged. `generation` is the
    /// [`Store::generation`] before [`Store::incoming_tenant`].
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn replace_tenant(
        &self,
        tenant: TenantId,
        copy: &IncomingStore,
        generation: u64,
        is_kept: impl Fn(&Bytes) -> bool,
    ) -> Result<(), RepairError> {
        let old = self.view().record_keys_of(tenant)?.into_iter();
        let mut records: BTreeMap<_, _> = old.map(|key| (key, None)).collect();
        let new = copy.view().records_of(tenant)?.into_iter();
        records.extend(new.map(|(key, value)| (key, Some(value))));
        records.retain(|key, _| !is_kept(key));
        let persister = &mut *self.persister.lock();
        if self.generation() != generation {
            return Err(RepairError::Replaced);
        }
        // Staged changes would hide the copy, and the store's position must not be before the
        // copy's.
        persister.persist(&self.staged, &self.cache, &self.options)?;
        match (&mut persister.writer, &copy.writer) {
            (Writer::Files(own), Writer::Files(copy)) => own.adopt(tenant, copy, &records)?,
            (Writer::External(own), Writer::External(copy)) => {
                own.adopt(tenant, copy.snapshot(), records)?
            }
            _ => return Err(RepairError::Replaced),
        }
        self.cache.clear();
        Ok(())
    }
}
