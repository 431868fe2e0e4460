//! The interface for an engine that another crate implements, such as the simulator's engine in
//! memory. The programs use only the file engine, whose calls do not pass through these traits.
//!
//! A store on an external engine uses no threads, clocks or random numbers. It reports no space and
//! no damage, and has nothing to reclaim.

use super::{
    Batch, CurrentGeneration, Opened, PersistError, Store, StoreOptions,
    generation_storage::GenerationStorage, persist::Writer,
};
use crate::types::{LogPosition, Revision, TenantId};
use bytes::Bytes;
use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

/// Keeps the generations of one open store, as a directory does for the file engine. A generation
/// is one complete version of the store's contents.
pub trait ExternalStorage: Send + Sync {
    /// The path that messages show.
    fn path(&self) -> PathBuf;

    /// The generation in use.
    fn current(&self) -> CurrentGeneration;

    /// Opens a generation, or creates an empty one. Also returns its applied position.
    fn open(&self, generation: u64) -> (Arc<dyn ExternalEngine>, LogPosition);

    /// Durably makes `current` the generation in use. After an error, nothing has changed.
    fn switch(&self, current: CurrentGeneration) -> io::Result<()>;

    /// Removes a generation that is not in use and has no readers.
    fn discard(&self, generation: u64);
}

/// One open generation. It keeps each row as the record that [`super::encode_record`] returns.
///
/// The store counts the `Arc`s of an engine to know when a replaced generation has no more readers,
/// so the implementation must not keep one.
pub trait ExternalEngine: Send + Sync {
    /// The number under which it was opened.
    fn generation(&self) -> u64;

    /// The record of a row.
    fn get(&self, tenant: TenantId, revision: Revision) -> Option<Bytes>;

    /// The contents at this moment.
    fn snapshot(&self) -> Arc<dyn ExternalSnapshot>;

    /// Writes a batch atomically. It is visible to all later reads, but not yet durable.
    fn write(&self, batch: &Batch<'_>) -> Result<(), PersistError>;

    /// Atomically replaces a tenant's rows by those of `copy`, and changes the state `records`, of
    /// which `None` removes one. The applied position stays the same.
    fn adopt(
        &self,
        tenant: TenantId,
        copy: Arc<dyn ExternalSnapshot>,
        records: BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<(), PersistError>;

    /// Makes all earlier writes durable.
    fn sync(&self) -> Result<(), PersistError>;
}

/// The contents of an [`ExternalEngine`] at one moment.
pub trait ExternalSnapshot: Send + Sync {
    /// The rows of `tenant` from `from` through `through`; none if `through` is lower.
    fn rows(self: Arc<Self>, tenant: TenantId, from: Revision, through: Revision) -> ExternalRows;

    /// The state records whose key begins with `prefix`.
    fn meta(&self, prefix: &[u8]) -> BTreeMap<Bytes, Bytes>;

    /// The tenant of the first row whose tenant is not below `from`.
    fn next_tenant(&self, from: TenantId) -> Option<TenantId>;
}

/// The records of one tenant's rows, in revision order.
pub type ExternalRows = Box<dyn Iterator<Item = (Revision, Bytes)> + Send + Sync>;

impl Store {
    /// Opens the store that `storage` keeps. Of the options, only `cache_bytes` and
    /// `max_batch_bytes` have an effect.
    pub fn open_external(
        storage: Box<dyn ExternalStorage>,
        options: StoreOptions,
    ) -> (Store, Opened) {
        let current = storage.current();
        let (engine, applied) = storage.open(current.generation);
        let generation_storage = GenerationStorage::external(storage, current.generation);
        let opened = Opened {
            applied,
            installed: current.installed,
        };
        let writer = Writer::External(engine);
        let store = Store::assemble(Arc::new(generation_storage), writer, &opened, options);
        (store, opened)
    }

    /// Empties the cache of rows, so that reads see changes that an external engine has made
    /// without the store.
    pub fn clear_cache(&self) {
        self.cache.clear();
    }
}
