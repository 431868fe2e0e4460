//! The storage engine below the staged changes: files in a directory, or memory for the simulator.
//!
//! This is an enum, not a trait object: the engine is known when the store is opened, and every
//! read passes through here.

mod memory;

pub use memory::MemoryStore;
pub(super) use memory::{
    Contents, MemoryBatch, MemoryEngine, OpenToken, display_path as memory_path,
};

use super::{
    errors::ReadError,
    files::{self, FileEngine, SegmentScan, StoreSpace},
};
use crate::types::{Revision, TenantId};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included},
    sync::Arc,
};

/// A handle on one generation of a store's contents.
#[derive(Clone)]
pub(super) enum Engine {
    Files(Arc<FileEngine>),
    Memory(Arc<MemoryEngine>),
}

impl Engine {
    /// The number of these contents. A received snapshot has a higher one than what it replaces.
    pub(super) fn generation(&self) -> u64 {
        match self {
            Engine::Files(engine) => engine.generation,
            Engine::Memory(engine) => engine.generation(),
        }
    }

    /// The record of a row.
    pub(super) fn get(
        &self,
        tenant: TenantId,
        revision: Revision,
    ) -> Result<Option<Bytes>, ReadError> {
        match self {
            Engine::Files(engine) => engine.get(tenant, revision),
            Engine::Memory(engine) => Ok(engine.get(tenant, revision)),
        }
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        match self {
            Engine::Files(engine) => {
                Snapshot::Files(engine.contents.read().clone(), Arc::clone(engine))
            }
            Engine::Memory(engine) => Snapshot::Memory(engine.contents()),
        }
    }

    pub(super) fn space(&self) -> StoreSpace {
        match self {
            Engine::Files(engine) => *engine.space.lock(),
            Engine::Memory(_) => StoreSpace::default(),
        }
    }

    /// The number of handles: this one, writers, readers, iterators.
    pub(super) fn handles(&self) -> usize {
        match self {
            Engine::Files(engine) => Arc::strong_count(engine),
            Engine::Memory(engine) => Arc::strong_count(engine),
        }
    }
}

/// The contents at one moment. Keeps the engine open.
#[derive(Clone)]
pub(super) enum Snapshot {
    Files(Arc<files::Contents>, Arc<FileEngine>),
    Memory(Arc<Contents>),
}

impl Snapshot {
    /// The rows of `tenant` from `from` through `through`; none if `through` is lower.
    pub(super) fn rows(&self, tenant: TenantId, from: Revision, through: Revision) -> RowIter {
        match self {
            Snapshot::Files(contents, engine) => {
                RowIter::Files(SegmentScan::new(engine, contents, tenant, from, through))
            }
            Snapshot::Memory(contents) => RowIter::Memory {
                next: (from <= through).then_some(Included((tenant, from))),
                last: (tenant, through),
                contents: Arc::clone(contents),
            },
        }
    }

    /// The state records whose key begins with `prefix`.
    pub(super) fn meta(&self, prefix: &[u8]) -> Result<BTreeMap<Bytes, Bytes>, ReadError> {
        match self {
            Snapshot::Files(contents, _) => contents.meta(prefix),
            Snapshot::Memory(contents) => Ok(contents.meta(prefix)),
        }
    }

    /// The tenant of the first row whose tenant is not below `from`.
    pub(super) fn next_tenant(&self, from: TenantId) -> Option<TenantId> {
        match self {
            Snapshot::Files(contents, _) => contents.next_tenant(from),
            Snapshot::Memory(contents) => contents.next_tenant(from),
        }
    }
}

/// Rows of one tenant in revision order.
pub(super) enum RowIter {
    Files(SegmentScan),
    Memory {
        contents: Arc<Contents>,
        /// Where to continue; `None` at the end.
        next: Option<std::ops::Bound<(TenantId, Revision)>>,
        last: (TenantId, Revision),
    },
}

impl RowIter {
    /// The next row's record. Unless `with_value`, it may end after the key.
    pub(super) fn next(
        &mut self,
        with_value: bool,
    ) -> Result<Option<(Revision, Bytes)>, ReadError> {
        match self {
            RowIter::Files(scan) if with_value => scan.next_row(),
            RowIter::Files(scan) => scan.next_header(),
            RowIter::Memory {
                contents,
                next,
                last,
            } => {
                let Some(from) = *next else {
                    return Ok(None);
                };
                let found = contents.rows.range((from, Included(*last))).next();
                // A range that begins after its last key would be invalid.
                *next = found
                    .map(|(key, _)| *key)
                    .filter(|key| key < last)
                    .map(Excluded);
                Ok(found.map(|(key, record)| (key.1, record.clone())))
            }
        }
    }
}
